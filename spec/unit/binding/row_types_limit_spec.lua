-- With row_types, an empty frame after exactly max_rows rows was once counted as one row too many.
local dqlite = require "dqlite"
local fake = require "spec.support.fake"

describe("a result of exactly max_rows rows", function()
  local frames = {
    fake.rows { columns = { "a" }, { 1 }, { "x" }, more = true },
    fake.rows { columns = { "a" } },
  }

  local function query(max)
    local conn = fake.open_scripted { QUERY_SQL = frames }
    return conn:query("SELECT a", dqlite.options { max_rows = max, row_types = true })
  end

  it("is complete with its row types", function()
    local result = assert(query(2))
    assert.same({ { "INTEGER" }, { "TEXT" } }, result.row_types)
    assert.equal(2, #result)
  end)

  it("is refused if it has one row more", function()
    assert.equal("policy", select(2, query(1)).kind)
  end)
end)
