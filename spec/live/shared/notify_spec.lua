-- Watches and locks are woken by commits (src/node/server/notify.h).
-- Tags: #luv (it advances the clock under waiting coroutines)
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local patient = require "spec.support.patient"
local probe = require "dqlite.cluster.probe"
local session = require "dqlite.session"
local watchdog = require "spec.support.watchdog"

local TAG, LONG = 0x57A7C * 2 ^ 34, 1e6 -- the latter is an interval in which no poll happens

describe("a commit", function()
  local nodes, address, opened, writer

  local function keep(closable, err)
    opened[#opened + 1] = assert(closable, err)
    return closable
  end

  local function open_pool(database)
    return keep(dqlite.create_pool(nodes:addresses(), patient { database = database or "shop" }))
  end

  local function statements()
    return assert(probe.show(address, patient(), "NODE"))[1].statements
  end

  setup(function()
    nodes = cluster.start { nodes = 1 }
    address = nodes:addresses()[1]
  end)
  teardown(function() nodes:stop() end)
  before_each(function()
    opened = {}
    writer = open_pool()
    assert(writer:script "DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT 0 AS a")
  end)
  after_each(function()
    for _, closable in ipairs(opened) do closable:close(0) end
    live.reset_clock()
  end)

  it("is counted only if it changes that database", function()
    local raw = keep(session.connect(address, patient()))
    local function count(seen, ms)
      local id = ("%.0f"):format(TAG + (ms or 0) * 2 ^ 24 + (seen or 0))
      return tonumber(assert(raw:request("CLIENT", { id = id })).heartbeat) - TAG
    end
    assert.is_true(count() < 0) -- without a database
    assert(raw:request("OPEN", { database = "shop" }))
    local before = count()
    assert(open_pool "other":execute "CREATE TABLE IF NOT EXISTS t (a)")
    assert(writer:script "UPDATE t SET a = 1 WHERE 0; BEGIN; UPDATE t SET a = 1; ROLLBACK")
    local seconds, same = live.timed(function() return count(before, 50) end)
    assert.same({ before, true }, { same, seconds >= 0.04 })
    for i, sql in ipairs { "UPDATE t SET a = 1", "CREATE INDEX i ON t (a)",
      "PRAGMA user_version = 7",
      "BEGIN; DELETE FROM t; COMMIT", "INSERT INTO t VALUES (2) RETURNING a" } do
      assert((sql:find "RETURNING" and writer.fetch or writer.script)(writer, sql))
      assert.equal(before + i, count(before, 1000))
    end
    before = count()
    assert(writer:atomic { { "SELECT 1" }, { "UPDATE t SET a = 3" }, { "UPDATE t SET a = 4" } })
    assert.equal(before + 1, count(before, 1000))
  end)

  it("wakes all watches of a pool, long before their next poll", function()
    local pool, tasks = open_pool(), {}
    for i = 1, 5 do
      local next_rows = pool:watch("SELECT a + ? AS a FROM t", { i }, { interval = LONG })
      assert.equal(i, next_rows()[1].a)
      tasks[i] = dqlite.spawn(next_rows)
    end
    live.advance_clock(LONG)
    eventually("the pool listens", function() return pool.listener.count end)
    assert(writer:execute "UPDATE t SET a = 10")
    for i, task in ipairs(tasks) do assert.equal(10 + i, task:wait()[1].a) end
  end)

  it("makes no query run again before its interval has passed", function()
    local pool = open_pool()
    local next_rows = pool:watch("SELECT a FROM t", {}, { interval = LONG })
    assert(next_rows())
    local task, before = dqlite.spawn(next_rows), statements()
    for i = 1, 20 do assert(writer:execute("UPDATE t SET a = ?", i)) end
    assert.equal(before + 20, statements())
    live.advance_clock(LONG)
    assert.equal(20, task:wait()[1].a)
  end)

  it("wakes the callers that wait for a lock one at a time, in their order", function()
    local pool, tasks, order = open_pool(), {}, {}
    local held = assert(writer:lock "a")
    for i = 1, 20 do
      tasks[i] = dqlite.spawn(function()
        local lock = assert(pool:lock("a", { timeout = watchdog.SECONDS }))
        order[#order + 1] = { i, lock.tries }
        assert(lock:unlock())
      end)
      eventually("it waits", function() return #(pool.listener.lock_queues.a or {}) == i end)
    end
    eventually("the pool listens", function() return pool.listener.count end)
    assert(held:unlock())
    for _, task in ipairs(tasks) do task:wait() end
    local tries = {}
    for i, each in ipairs(order) do tries[i] = each[2] end
    table.sort(tries)
    assert.is_true(tries[10] <= 4, "the median of the tries is " .. tries[10])
    assert.same({ 20, {} }, { #order, pool.listener.lock_queues })
  end)

  it("is not needed for a caller whose predecessor in the queue has vanished", function()
    local pool = open_pool()
    local held = assert(writer:lock "a")
    pool.listener.lock_queues.a = { { alive_at = pool.loop.now() } }
    local task = dqlite.spawn(pool.lock, pool, "a", { timeout = watchdog.SECONDS })
    eventually("it has the turn", function() return writer:dict "dqlite.turns":get "a" end)
    assert(held:unlock())
    assert(task:wait():unlock())
  end)

  it("of a new column shows in SELECT *, which is one statement", function()
    local conn = keep(dqlite.connect(address, patient { database = "shop" }))
    assert.same({ a = 0 }, conn:fetchone "SELECT * FROM t")
    assert(writer:execute "ALTER TABLE t ADD b DEFAULT 1")
    local before = statements()
    assert.same({ a = 0, b = 1 }, conn:fetchone "SELECT * FROM t")
    assert.equal(before + 1, statements())
  end)
end)
