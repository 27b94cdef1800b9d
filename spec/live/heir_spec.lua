-- Nodes that stand for election as soon as the leader's process has gone. The timeouts of raft are
-- at their defaults: without this, nobody begins an election before 3 seconds have passed.
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local uv = require "luv"

describe("three nodes", function()
  after_each(cluster.stop_all)

  it("have a new leader at once when its process has ended", function()
    local three = cluster.start { nodes = 3, latency = false }
    local pool = assert(dqlite.create_pool(three:addresses(), { database = "test", timeout = 30 }))
    assert(pool:execute "CREATE TABLE t (a)")
    for _ = 1, 3 do
      local leader = three:leader()
      leader:kill()
      local began = core.now()
      local next_one = three:wait_for_leader(leader)
      assert.is_true(core.now() - began < 2)
      assert(pool:execute "INSERT INTO t VALUES (1)")
      leader:restart()
      assert.not_equal(leader, next_one)
    end
    pool:close()
  end)

  -- That voter is the first to stand for election, and does not get the other one's vote.
  it("have a new leader soon if the voter with the lowest id lags behind", function()
    local three = cluster.start { nodes = 3, latency = false }
    local leader, lagging = three:leader(), three:followers()[1]
    local conn = leader:connect { database = "test" }
    assert(conn:execute "CREATE TABLE t (a)")
    lagging:freeze()
    for _ = 1, 20 do assert(conn:execute "INSERT INTO t VALUES (randomblob(1000000))") end
    conn:close()
    leader:freeze()
    lagging:thaw()
    core.sleep(0.5) -- it stores what the kernel has kept for it
    leader:kill()
    local began = core.now()
    three:wait_for_leader(leader)
    assert.is_true(core.now() - began < 2)
  end)

  -- If the next one stood for election meanwhile, each would vote for itself.
  it("have a new leader soon if the voter with the lowest id has a slow disk", function()
    local three = cluster.start { nodes = 3, latency = false, faulty = true }
    local leader = three:leader()
    core.sleep(1) -- both have heard of all entries
    three:followers()[1]:set_fault("vote", 300)
    leader:kill()
    local began = core.now()
    three:wait_for_leader(leader)
    assert.is_true(core.now() - began < 2.5)
  end)

  it("wait for the timeout of raft with DQLITE_HEIR=0", function()
    finally(function() uv.os_unsetenv "DQLITE_HEIR" end)
    uv.os_setenv("DQLITE_HEIR", "0")
    local three = cluster.start { nodes = 3, latency = false }
    local leader, began = three:leader(), core.now()
    leader:kill()
    three:wait_for_leader(leader)
    assert.is_true(core.now() - began > 2)
  end)

  it("keep a leader that is stopped for a while", function()
    local three = cluster.start { nodes = 3, latency = false }
    local leader = three:leader()
    leader:freeze()
    core.sleep(2)
    leader:thaw()
    core.sleep(1)
    assert.equal(leader, three:leader())
  end)
end)
