-- Commits in many databases of a small node, while its disk lets none of them finish.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local probe = require "dqlite.cluster.probe"
local selection = require "spec.support.selection"

if not selection.waits then return pending "in Lua 5.1 coroutines cannot wait" end

local DATABASES, WRITE = 60, "INSERT INTO t VALUES (zeroblob(?))"

describe("databases that commit at once #quota", function()
  local node, committing

  local function count_active()
    local n = 0
    for _, client in ipairs(assert(probe.show(node.address, patient(), "CLIENTS"))) do
      if client.state == "active" and client.statement == committing then n = n + 1 end
    end
    return n
  end

  -- Calls `observe` while the writes are under way. None may fail, even without a busy_timeout.
  local function run(write, observe)
    dqlite.run(function()
      local conns, tasks = {}, {}
      for i = 1, DATABASES do
        conns[i] = assert(dqlite.connect(node.address,
          patient { database = "db" .. i, busy_timeout = 0 }))
        assert(conns[i]:execute "CREATE TABLE t (a)")
      end
      node:set_fault("plan", "hang 0 0 append *")
      for i, conn in ipairs(conns) do
        tasks[i] = dqlite.spawn(function() assert(write(conn)) end)
      end
      local ok, err = pcall(observe)
      node:set_fault("plan", nil)
      for _, task in ipairs(tasks) do task:wait() end
      for _, conn in ipairs(conns) do conn:close() end
      assert(ok, err)
    end)
  end

  local function await_active(least)
    eventually("the writes have begun", function()
      dqlite.sleep(0.01)
      return count_active() >= least
    end)
  end

  local function some_wait()
    await_active(5)
    dqlite.sleep(1.5) -- longer than a running statement keeps its turn
    assert.is_true(count_active() < DATABASES)
  end

  before_each(function()
    committing = WRITE
    node = cluster.start { nodes = 1, faulty = true, latency = cluster.NO_ELECTIONS,
      memory_limit = "200000000" }.nodes[1]
  end)
  after_each(cluster.stop_all)

  it("take turns with large writes", function()
    run(function(conn) return conn:execute(WRITE, 200000) end, some_wait)
  end)

  it("take turns with large transactions", function()
    committing = "COMMIT"
    run(function(conn)
      assert(conn:execute "BEGIN DEFERRED" and conn:execute(WRITE, 200000))
      dqlite.sleep(0.3) -- so that all have written before the first commits
      return conn:execute "COMMIT"
    end, some_wait)
  end)

  it("do not wait with small writes", function()
    run(function(conn) return conn:execute(WRITE, 10) end, function() await_active(DATABASES) end)
  end)
end)
