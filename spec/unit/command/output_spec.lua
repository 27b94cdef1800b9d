-- How the command prints the values of a result.
local client_rows = require "dqlite.client.rows"
local fake = require "spec.support.fake"
local row_formats = require "dqlite.command.formats"
local json = require "dqlite.command.json"
local output = require "dqlite.command.output"
local statement = require "dqlite.command.statement"
local values = require "dqlite.command.values"

-- Returns the command's connection to a server that answers with these rows.
local function connect(rows)
  local cluster = {}
  function cluster.connect(_, opts)
    local formats = { int64 = opts.int64, blobs = opts.blobs }
    return (fake.open_scripted({ QUERY_SQL = { rows } }, formats))
  end
  return statement.connect({ cluster = function() return cluster end }, "db")
end

-- Returns a value of the server as the command receives it.
local function received(value, kind)
  return connect(fake.rows { columns = { "a" }, { value, types = { kind } } }):fetchval "SELECT a"
end

describe("the command", function()
  it("prints large integers as numbers, with all digits", function()
    for _, digits in ipairs { "9223372036854775807", "-9223372036854775808", "9007199254740993",
      "9007199254740992", "-9007199254740992" } do
      local value = received(digits, "INTEGER")
      assert.equal(digits, values.text(value))
      assert.equal(digits, json.encode(value))
    end
  end)

  it("does not print texts and blobs of digits as numbers", function()
    assert.equal('"9223372036854775807"', json.encode(received("9223372036854775807", "TEXT")))
    assert.equal([["x'3132333435363738'"]], json.encode(received("12345678", "BLOB")))
  end)
end)

describe("a number", function()
  it("is printed with the digits that %.15g gives, or 17 if those do not read back", function()
    math.randomseed(1)
    for _ = 1, 20000 do
      local digits = {}
      for i = 1, math.random(15) do digits[i] = math.random(9) end
      local short = tonumber(("%s%se%d"):format(math.random(2) == 1 and "-" or "",
        table.concat(digits), math.random(-22, -1)))
      if short % 1 ~= 0 then assert.equal(("%.15g"):format(short), values.text(short)) end
      assert.equal(short / 3, tonumber(values.text(short / 3)))
    end
  end)

  it("is printed exactly at the limits of the formats", function()
    for _, text in ipairs { "0", "-1", "10", "0.0001", "9.999e-05", "-0.5", "99999999999999.9",
      "0.30000000000000004", "1e+100", "9e999", "-9e999", "-9007199254740992" } do
      assert.equal(text, values.text(tonumber(text)))
    end
    if math.type then
      assert.same({ "-9223372036854775808", "100.0", "-0.0", "100000000000000.0", "1e+15" },
        { values.text(math.mininteger), values.text(100.0), values.text(-0.0), values.text(1e14),
          values.text(1e15) })
    end
  end)
end)

describe("CSV and JSON", function()
  local CELLS = { -- a value, its type, its CSV, and its JSON if that differs
    { 7, "INTEGER", "7" }, { "-9223372036854775808", "INTEGER", "-9223372036854775808" },
    { 5, "UNIXTIME", "5" }, { -0.25, "FLOAT", "-0.25" }, { 1 / 0, "FLOAT", "9e999" },
    { 0 / 0, "FLOAT", "", "null" }, { 0, "NULL", "", "null" }, { "", "ISO8601", "", "null" },
    { 0, "BOOLEAN", "false" }, { 1, "BOOLEAN", "true" }, { 2, "BOOLEAN", "2" },
    { "\0\255", "BLOB", "x'00ff'", [["x'00ff'"]] }, { "", "BLOB", "x''", [["x''"]] },
    { "2024-01-02", "ISO8601", "2024-01-02", '"2024-01-02"' }, { "007", "TEXT", "007", '"007"' },
    { "", "TEXT", '""' }, { "true", "TEXT", '"true"' }, { "false", "TEXT", '"false"' },
    { "-1.5", "TEXT", '"-1.5"' }, { "1e+100", "TEXT", '"1e+100"' },
    { "x'ab'", "TEXT", [["x'ab'"]] },
    { 'a"b', "TEXT", '"a""b"', [["a\"b"]] }, { "é\n", "TEXT", '"é\n"', [["é\n"]] },
  }

  -- Returns the output for a result with these cells, and the number of calls of the writer.
  local function print_cells(format, form)
    local result = { columns = { "a", "b" } }
    for i, cell in ipairs(CELLS) do result[i] = { i, cell[1], types = { "INTEGER", cell[2] } } end
    local next_row = statement.execute(connect(fake.rows(result)), "SELECT a, b", {}).next_row
    local saved, parts, calls = io.write, {}, 0
    rawset(io, "write", function(...) return table.insert(parts, table.concat { ... }) or true end)
    local ok, err = pcall(function()
      local writer = row_formats.writer(format, result.columns)
      for row in next_row, form do
        writer:row(row)
        calls = calls + 1
      end
      writer:finish()
    end)
    rawset(io, "write", saved)
    assert(ok, err)
    return table.concat(parts), calls
  end

  it("are the same for encoded rows as for lists", function()
    local lines, objects = {}, {}
    for i, cell in ipairs(CELLS) do
      lines[i] = ("%d,%s\n"):format(i, cell[3])
      objects[i] = ('{"a":%d,"b":%s}'):format(i, cell[4] or cell[3])
    end
    for format, text in pairs { csv = "a,b\n" .. table.concat(lines),
      json = "[" .. table.concat(objects, ",\n") .. "]\n" } do
      assert.same({ text, #CELLS }, { print_cells(format) })
      assert.same({ text, 3 }, { print_cells(format, client_rows.ENCODED) }) -- split at the date
    end
  end)
end)

describe("a table in a file", function()
  it("has the same form after the rows that determine its widths", function()
    local ROWS = { { 1.5, "é", "a\nb" }, { require "dqlite.core".null, "\255", 7 }, { "", 12, "" } }
    local saved, parts = { output.is_terminal, io.write }, {}
    function output.is_terminal() return false end
    rawset(io, "write", function(...) return table.insert(parts, table.concat { ... }) or true end)
    local ok, err = pcall(function()
      local writer = row_formats.writer("table", { "a", "b", "c" })
      for i = 0, 299 do writer:row(ROWS[i % 3 + 1]) end
      writer:row { "too wide", 1, 2 }
    end)
    output.is_terminal = saved[1]
    rawset(io, "write", saved[2])
    assert(ok, err)
    assert.equal("a     b     c\n"
      .. ("1.5   é     a\\x0ab\nNULL  \\xff  7\n      12    \n"):rep(100) .. "too wide  1     2\n",
      table.concat(parts))
  end)
end)

describe("long values on a terminal", function()
  local VALUES = { -- each with the beginning of its cell
    ["x'ffff"] = require "dqlite.core".blob(("\255"):rep(20000)), aaaaaa = ("a"):rep(20000),
    ["éééééé"] = ("é"):rep(10000), ["\\xff\\x"] = ("\255"):rep(20000),
  }

  -- Returns the output for some rows on 40 columns, and the size of the longest measured text.
  local function show(format, rows)
    local saved = { output.is_terminal, output.terminal_width, output.width, io.write }
    local parts, longest = {}, 0
    function output.is_terminal() return true end
    function output.terminal_width() return 40 end
    function output.width(text)
      longest = math.max(longest, #text)
      return saved[3](text)
    end
    rawset(io, "write", function(...) return table.insert(parts, table.concat { ... }) or true end)
    local ok, err = pcall(function()
      local writer = row_formats.writer(format, { "a", rows[1][2] and "b" })
      for _, row in ipairs(rows) do writer:row(row) end
      writer:finish()
    end)
    output.is_terminal, output.terminal_width, output.width = saved[1], saved[2], saved[3]
    rawset(io, "write", saved[4])
    assert(ok, err)
    return table.concat(parts), longest
  end

  it("are cut before they are formatted, wherever they are in a table", function()
    for start, value in pairs(VALUES) do
      local late = { [300] = { value } }
      for i = 1, 299 do late[i] = { i } end
      for _, rows in ipairs { { { value } }, { { value, value } }, late } do
        local text, longest = show("table", rows)
        local line = text:match "([^\n]*)\n$"
        assert.is_true(longest < 1000, start)
        assert.same({ start, "…", 40 }, { line:sub(1, #start), line:sub(-3), output.width(line) })
      end
    end
  end)

  it("are whole if they fit exactly", function()
    local text = ("é"):rep(40)
    assert.equal("a\n" .. text .. "\n", (show("table", { { text } })))
  end)

  it("are whole in the vertical format", function()
    assert.equal(#"a = x''\n" + 40000, #show("vertical", { { VALUES["x'ffff"] } }))
    assert.equal(#"a = \n" + 8000, #show("vertical", { { ("\128"):rep(2000) } }))
  end)
end)

describe("a size", function()
  it("has a unit in which it is not rounded to zero", function()
    for bytes, text in pairs { [0] = "0 bytes", [999] = "999 bytes", [1000] = "1.0 kB",
      [8192] = "8.2 kB", [99960] = "100 kB", [999600] = "1.0 MB", [30.1e6] = "30.1 MB",
      [2 ^ 31] = "2147 MB" } do
      assert.equal(text, require "dqlite.core".format_size(bytes))
    end
  end)
end)
