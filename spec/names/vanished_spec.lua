-- A call without a deadline waits for a slow node, but not for a machine that has vanished.
-- Tags: #slow (it waits for the kernel's retransmissions)
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local liveness = require "dqlite.protocol.liveness"
local network = require "spec.support.network"
local scratch = require "spec.support.scratch"

local ADDRESS, SECONDS = "10.9.0.250:9001", liveness.UNREACHABLE_SECONDS
local LARGE = dqlite.blob(("x"):rep(16 * 1024 * 1024)) -- more than the sockets can buffer

describe("a node that does not respond", function()
  local place, machine

  setup(function()
    place, machine = scratch.new(), network.add("vanished", 250)
    machine:start(place:fresh "log", "DQLITE_INSECURE=1", "--dir", place:fresh "node",
      "--address", ADDRESS)
    liveness.UNREACHABLE_SECONDS = 1
  end)
  after_each(function()
    machine:signal "CONT"
    machine:drop_packets_from {}
  end)
  teardown(function()
    liveness.UNREACHABLE_SECONDS = SECONDS
    machine:kill()
    place:close()
  end)

  -- Calls `stop` on a working connection, and returns the error of the next statement.
  local function error_after(stop, direct, timeout, value)
    local conn = eventually("the node serves", function()
      return dqlite.connect(ADDRESS, { direct = direct })
    end)
    finally(function() conn:close() end)
    assert(conn:fetchval "SELECT 1")
    stop()
    return select(2, conn:fetchval("SELECT length(?)", { value },
      dqlite.options { timeout = timeout }))
  end

  for name, direct in pairs { directly = true, ["through a cluster"] = false } do
    it("is given up on if its machine has vanished: " .. name, function()
      for _, value in ipairs { "small", LARGE } do
        local err = error_after(function() machine:drop_packets_from { { host = 1 } } end, direct,
          math.huge, value)
        assert.equal("closed", err.kind)
        assert.matches("machine is unreachable", err.message)
        machine:drop_packets_from {}
      end
    end)

    it("gets the whole timeout if it only does not read: " .. name, function()
      local err = error_after(function() machine:signal "STOP" end, direct, 4, LARGE)
      assert.equal("timeout", err.kind, err.message)
    end)
  end
end)
