-- SQLITE_FULL can roll back a transaction. The writes that follow must not commit by themselves.
local live = require "spec.support.live"
local state_of = require "dqlite.util.class".state_of

local LIMIT = "PRAGMA max_page_count = 10"
local INSERT = "INSERT INTO t (id, a) VALUES (? + 0, ?)" -- never combined into one statement

live.each("after SQLITE_FULL", function(server)
  local conn, other

  before_each(function()
    conn, other = server:connect(), server:connect { busy_timeout = 0 }
    assert(conn:execute "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a)")
    live.fill_free_pages(conn)
  end)

  local function applies_nothing(result, err)
    assert.equal("SQLITE_FULL", live.fails("sql", result, err).name)
    live.left(conn, other, {})
    assert(conn:execute "DELETE FROM t")
  end

  local function pipeline(sets, list)
    for _, set in ipairs(sets) do list[#list + 1] = { INSERT, params = set } end
    return conn:transaction(function() return conn:pipeline(list) end)
  end

  local function check(sets)
    applies_nothing(conn:executemany(INSERT, sets))
    applies_nothing(conn:transaction(function() return conn:executemany(INSERT, sets) end))
    applies_nothing(pipeline(sets, {}))
  end

  local TOO_LARGE = { { 1, 1 }, { 2, ("x"):rep(200000) }, { 3, 3 }, { 4, 4 } }

  it("from max_page_count, executemany and pipelines apply nothing", function()
    assert(conn:script(LIMIT))
    check(TOO_LARGE)
  end)

  it("a pipeline that has set the limit itself applies nothing", function()
    applies_nothing(pipeline(TOO_LARGE, { { LIMIT } }))
  end)

  it("from any other cause, a guarded node refuses writes until ROLLBACK", function()
    local sets = { { "9223372036854775807", 1 }, { nil, 2, n = 2 } }
    if state_of(conn).core:confirms_leadership() then sets[3] = { 3, 3 } end
    check(sets)
  end)
end)
