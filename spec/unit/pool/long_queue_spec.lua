-- What a call costs in a long queue. It is counted on a virtual loop, whose steps take time too.
-- Tags: #waits
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local guarded = require "spec.support.fake.guarded"
local loops = require "dqlite.loop"
local network = require "spec.support.fake.network"
local virtual_loop = require "spec.support.virtual_loop"

local FEW, MANY, PAUSE_SECONDS, HOUR = 100, 10000, 2, 3600

local function nothing() end

local CALLS = {
  read = function(pool) return pool:fetchval "SELECT 1" end,
  write = function(pool) return pool:execute "DELETE FROM t" end,
  transaction = function(pool) return pool:transaction(nothing) end,
}

describe("in a long queue,", function()
  local world, paused_until

  local function with_pool(scenario)
    world, paused_until = virtual_loop.new(1), 0
    local net = network.new(world)
    function net.any() return guarded(fake.server()) end
    function net.arrival() return math.max(world.time + 0.001, paused_until) end
    world:spawn(function()
      scenario(assert(dqlite.create_pool(fake.ADDRESS,
        { loop = world.loop, max_size = 4, min_size = 4, timeout = HOUR })))
    end)
    assert(world:run(30 * MANY) or world.stopped, "the queue does not drain")
    assert.same({}, world.errors)
  end

  -- The calls arrive together, while the node pauses.
  local function wake_ups_per_call(call, callers)
    local served, wake_ups = 0, 0
    with_pool(function(pool)
      assert(call(pool))
      paused_until = world.time + PAUSE_SECONDS
      function world.watcher.resumed() wake_ups = wake_ups + 1 end
      for _ = 1, callers do
        world:spawn(function()
          assert(call(pool))
          served = served + 1
        end)
      end
    end)
    assert.equal(callers, served)
    return wake_ups / callers
  end

  for name, call in pairs(CALLS) do
    for count, label in pairs { [MANY / 5] = "2,000 than among 100",
      [MANY] = "10,000 than among 100 #gate" } do
      it(("a %s wakes up hardly more often among %s"):format(name, label), function()
        local few, many = wake_ups_per_call(call, FEW), wake_ups_per_call(call, count)
        assert.is_true(many < 1.5 * few and many < 12, ("%.1f; %.1f with 100"):format(many, few))
      end)
    end
  end

  it("a call still ends at its timeout", function()
    local latest, failures = 0, 0
    with_pool(function(pool)
      paused_until = world.time + HOUR
      for i = 1, 2000 do
        world:spawn(function()
          local began, text = world.time, i % 2 == 0 and "SELECT 1" or "DELETE FROM t"
          if not pool:execute(text, {},
            dqlite.options { timeout = 3 }) then failures = failures + 1 end
          latest = math.max(latest, world.time - began)
        end)
      end
    end)
    assert.equal(2000, failures)
    assert.near(3, latest, 0.2)
  end)

  it("a read checks again after at most half of its wait so far", function()
    local began, longest_share = {}, 0
    with_pool(function(pool)
      paused_until = world.time + 1
      function world.watcher.parked(thread, wait)
        if not (began[thread] and wait.entry and wait.entry.at < HOUR) then return end
        local pause = wait.entry.at - world.time
        if pause < 0.1 or pool.queue.length < 1000 then return end
        longest_share = math.max(longest_share, pause / (world.time - began[thread]))
      end
      for _ = 1, 2000 do
        began[world:spawn(function() assert(CALLS.read(pool)) end)] = world.time
      end
    end)
    assert.near(0.45, longest_share, 0.05)
  end)

  it("the extra connection goes to the next read whose caller is still there", function()
    local gone, served = nil, {}
    with_pool(function(pool)
      local function start(name, mode, seconds)
        local thread = world:spawn(function()
          pool:transaction(function()
            served[#served + 1] = name
            world.loop.sleep(seconds)
          end, { mode = mode })
        end)
        world.loop.sleep(0.1)
        return thread
      end
      for _ = 1, 5 do start(nil, "immediate", 5) end
      start("first", "read", 1)
      gone = start("gone", "read", 0)
      start("last", "read", 0)
      function world.loop.is_lost(thread) return thread == gone end
      world.loop.sleep(1)
      world.stopped = true
    end)
    assert.same({ "first", "last" }, served)
  end)

  it("a read does not inspect the transactions that wait for a connection", function()
    local is_waiter_gone, inspections, waiting = loops.is_waiter_gone, 0, nil
    finally(function() loops.is_waiter_gone = is_waiter_gone end)
    with_pool(function(pool)
      local function hold() world.loop.sleep(HOUR) end
      for _ = 1, 1004 do world:spawn(function() pool:transaction(hold) end) end
      while pool:stats().waiting < 1000 do world.loop.sleep(0.1) end
      function loops.is_waiter_gone(...)
        inspections = inspections + 1
        return is_waiter_gone(...)
      end
      for _ = 1, 10 do assert(pool:transaction(CALLS.read, { mode = "read" })) end
      waiting, world.stopped = pool:stats().waiting, true
    end)
    assert.equal(1000, waiting)
    assert.is_true(inspections < 100, inspections .. " inspections")
  end)
end)
