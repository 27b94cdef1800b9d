-- Which errors a watch waits out, and for how long, on a pool with a virtual clock.
local errors = require "dqlite.error"
local watch = require "dqlite.shared.watch"

local MISSING = errors.new { kind = "sql", message = "no such table: t" }

-- Returns a watch and its loop. `rows_at(time)` returns the rows, or nil while the read fails.
local function start(rows_at, err)
  local time = 0
  local loop = { now = function() return time end, sleep = function(s) time = time + s end }
  require "dqlite.loop".select(loop)
  local pool = { loop = loop, bind = function() end, is_open = function() return true end }
  pool.settings, pool.renewals = { timeout = 30 }, { send_due = function() return math.huge end }
  pool.listener = { generation = 0, wait = function(_, _, deadline) time = deadline end }
  function pool.fetchval() end
  function pool.fetch() return rows_at(time), err or MISSING end
  return watch.rows(pool, "SELECT a FROM t"), loop
end

describe("a watch whose table is missing", function()
  it("raises at once if it has never worked", function()
    local next_rows, loop = start(function() return nil end)
    assert.same({ false, MISSING }, { pcall(next_rows) })
    assert.equal(0, loop.now())
  end)

  it("raises 5 minutes after the first of a series of failures", function()
    local next_rows, loop = start(function(time)
      return (time == 0 or time == 299) and {} or nil
    end)
    assert.same({}, next_rows())
    assert.same({ false, MISSING }, { pcall(next_rows) })
    assert.equal(299.5 + 300, loop.now())
  end)
end)

describe("a watch whose read a node has aborted to empty its WAL", function()
  it("reads again", function()
    local aborted = errors.from_failure(516, "the query was aborted", {})
    local next_rows = start(function(time) return time > 1 and { { a = 1 } } or nil end, aborted)
    assert.same({ { a = 1 } }, next_rows())
  end)
end)
