-- How the command prints the values of a result.
local fake = require "spec.support.fake"
local output = require "dqlite.command.output"
local statement = require "dqlite.command.statement"

-- Returns a value of the server as the command receives it.
local function received(value, kind)
  local rows = fake.rows { columns = { "a" }, { value, types = { kind } } }
  local cluster = {}
  function cluster.connect(_, opts)
    local formats = { int64 = opts.int64, blobs = opts.blobs }
    return (fake.open_scripted({ QUERY_SQL = { rows } }, formats))
  end
  local conn = statement.connect({ cluster = function() return cluster end }, "db")
  return conn:fetchval "SELECT a"
end

describe("the command", function()
  it("prints large integers as numbers, with all digits", function()
    for _, digits in ipairs { "9223372036854775807", "-9223372036854775808", "9007199254740993",
      "9007199254740992", "-9007199254740992" } do
      local value = received(digits, "INTEGER")
      assert.equal(digits, output.text(value))
      assert.equal(digits, output.json(value))
    end
  end)

  it("does not print texts and blobs of digits as numbers", function()
    assert.equal('"9223372036854775807"', output.json(received("9223372036854775807", "TEXT")))
    assert.equal([["x'3132333435363738'"]], output.json(received("12345678", "BLOB")))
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
