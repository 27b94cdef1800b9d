-- The log and the statistics of an embedded node (docs/monitoring.md, In a program).
local apps = require "dqlite.app"
local attempts = require "spec.support.attempts"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local node_core = require "dqlite.node_core"
local patient = require "spec.support.patient"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"

describe("dqlite.app", function()
  it("reports the log through on_event, and its statistics as a table and as text", function()
    local place, events = scratch.new(), {}
    local app = assert(apps.new { dir = place:fresh "app", address = "127.0.0.1:" .. ports.free(),
      idle_in_transaction_timeout = 0.1,
        on_event = function(event) events[event.name] = event end })
    finally(function()
      app:close(0)
      place:close()
    end)
    assert(app:ready())
    assert.equal("info", events.ready.level)
    assert.is_true(math.abs(events.start.time - os.time()) < 3600)
    local conn = assert(dqlite.connect(app.address, patient { database = "shop" }))
    assert(conn:execute "CREATE TABLE t (a)")
    assert(conn:execute "BEGIN IMMEDIATE")
    eventually("the limit is logged", function() return app:status() and events.limit_exceeded end)
    assert.same({ "shop", "BEGIN IMMEDIATE" }, { events.limit_exceeded.database,
      events.limit_exceeded.sql })
    events.limit_exceeded = nil
    local pool = assert(app:pool "shop")
    conn:execute "ROLLBACK"
    assert(conn:execute "BEGIN IMMEDIATE")
    eventually("a pool delivers it too",
      function() return pool:fetchval "SELECT 1" and events.limit_exceeded end)
    conn:close()
    attempts.until_undisturbed(function() -- the node has a second to accept a connection
      local stats = app:stats()
      assert.same({ true, true, "voter", 1, "shop" },
        { stats.ready, stats.is_leader, stats.role, stats.writes, stats.databases[1].name })
      assert.matches('\ndqlite_ready{site="a"} 1\n', app:metrics { site = "a" }, 1, true)
    end)
  end)

  it("keeps the latest 256 pending events", function()
    local child = assert(node_core.child { "/bin/sh", "-c",
      "printf 'event\\t%s\\n' $(seq 300); echo ready; read line" })
    finally(function() child:stop(0) end)
    eventually("all have arrived", function() return child:state() == "ready" end)
    for i = 300 - 255, 300 do assert.equal("event\t" .. i, child:event()) end
    assert.is_nil(child:event())
  end)
end)
