-- How `luadqlite sql` finds the statements in its lines of input.
local core = require "dqlite.core"
local new_random = require "spec.support.random"
local new_splitter = require "dqlite.command.splitter"
local scale = require "spec.support.scale"

-- Returns each statement with the number of its last line. One without a semicolon has none.
local function split(lines)
  local splitter, found, number = new_splitter(), {}, nil
  local function run(text) found[#found + 1] = { core.scan(text, 1).text, number } end
  for i, line in ipairs(lines) do
    number = i
    splitter:add(line, run)
  end
  number = nil
  splitter:finish(run)
  return found
end

-- The same, by asking the scanner about all pending text after each line.
local function split_slowly(lines)
  local pending, found = "", {}
  for i, line in ipairs(lines) do
    pending = pending .. line .. "\n"
    local first = core.scan(pending .. "*/x", 1)
    while first.more do
      found[#found + 1], pending = { first.text, i }, pending:sub(first.next)
      first = core.scan(pending .. "*/x", 1)
    end
  end
  local last = core.scan(pending, 1)
  if last.kind ~= "empty" then found[#found + 1] = { last.text } end
  return found
end

local PIECES = { "SELECT 1", ";", ";", ";", "'", "''", '"', "`", "[", "]", "/*", "*/", "/", "*",
  "--", " ", "x", "(", ")", " END ", "; END;", "CREATE TRIGGER t BEGIN ",
  "CREATE VIRTUAL TABLE v USING m(" }

describe("the splitter", function()
  it("ends each statement where the scanner does, and at the same line", function()
    local random = new_random(tonumber(os.getenv "SEED" or 1))
    for _ = 1, scale.count(2000) do
      local lines = {}
      for i = 1, random:upto(8) do
        lines[i] = ""
        for _ = 2, random:upto(5) do lines[i] = lines[i] .. random:pick(PIECES) end
      end
      local text, found = table.concat(lines, "\n"), split(lines)
      assert.same(split_slowly(lines), found, text)
      for i, each in ipairs(split { text }) do assert.equal(each[1], found[i][1], text) end
    end
  end)

  it("keeps the line feed that makes a vertical tab white space", function()
    assert.same({ { "SELECT 1", 1 } }, split { "SELECT 1;", "\v" })
  end)

  it("is blank unless a statement, a quote or a comment has begun", function()
    local splitter, states = new_splitter(), {}
    for i, line in ipairs { "-- a", "/* b", "*/", "SELECT", "1; ;", "'", "'; -- c" } do
      splitter:add(line, function() end)
      states[i] = splitter:is_blank()
    end
    assert.same({ true, false, true, false, true, false, true }, states)
  end)

  it("leaves a statement to the scanner if its first semicolon ends it", function()
    local tokens = spy.on(core, "tokens")
    finally(function() tokens:revert() end)
    assert.equal(4, split({ "INSERT INTO t VALUES", "(1),", "(2),", "(3);" })[1][2])
    assert.spy(tokens).was_called(1)
  end)

  for name, parts in pairs {
    rows = { "INSERT INTO t VALUES", "(1, 'salt &amp; pepper'),", "(2, '');" },
    ["lines of a string"] = { "SELECT '", "a; b;", "';" },
    ["lines of a comment"] = { "SELECT /*", "a; b;", "*/ 1;" },
    comments = { "", "-- a; b;", "SELECT 1;" },
    ["blank lines"] = { "", "", "SELECT 1;" },
    ["empty statements"] = { "", ";", "SELECT 1;" },
    ["statements of a trigger"] = { "CREATE TRIGGER t BEGIN", "SELECT CASE 1 WHEN 1 THEN 1 END;",
      "END;" },
  } do
    it("reads a thousand " .. name .. " only a few times", function()
      local lines, scan, tokens, bytes = { parts[1] }, core.scan, core.tokens, 0
      for i = 2, 1001 do lines[i] = parts[2] end
      lines[1002] = parts[3]
      local function counted(fn)
        return function(text, ...)
          bytes = bytes + #text
          return fn(text, ...)
        end
      end
      finally(function() core.scan, core.tokens = scan, tokens end)
      core.scan, core.tokens = counted(scan), counted(tokens)
      local found = split(lines)
      assert.same({ 1, 1002 }, { #found, found[1][2] })
      assert.is_true(bytes < 10 * #table.concat(lines, "\n"), bytes .. " bytes")
    end)
  end
end)
