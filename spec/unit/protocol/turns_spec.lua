-- Turns for TLS handshakes. All times are virtual.
local loops = require "dqlite.loop"
local selection = require "spec.support.selection"
local turns = require "dqlite.protocol.turns"
local virtual_loop = require "spec.support.virtual_loop"

local CONNECT_TIMEOUT = 2

describe("connections that open at once", function()
  if not selection.waits then return pending "in Lua 5.1 coroutines cannot wait" end
  local world, loop, outcomes, active, most

  before_each(function()
    world, outcomes, active, most = virtual_loop.new(1), {}, 0, 0
    loop = loops.select(world.loop)
  end)

  -- Starts callers, whose handshakes take `seconds` or time out.
  local function crowd(count, given)
    local function connect(_, deadline)
      active = active + 1
      most = math.max(most, active)
      if given.vanishes then error("the caller is gone", 0) end
      local is_in_time = loop.now() + given.seconds < deadline
      loop.sleep(math.min(given.seconds, deadline - loop.now()))
      active = active - 1
      return is_in_time or nil, not is_in_time and "timeout" or nil
    end
    local channel = { loop = loop, tls = not given.is_plain, address = given.address or "a:1",
      fail = function(_, kind) return kind end }
    for _ = 1, count do
      world:spawn(function()
        local began = loop.now()
        local function run()
          return turns.run(channel, CONNECT_TIMEOUT, began + (given.timeout or 60), connect)
        end
        if given.vanishes then return pcall(run) end
        local _, err = run()
        local outcome = outcomes[err or "ok"] or { count = 0 }
        outcome.count, outcome.last = outcome.count + 1, loop.now() - began
        outcomes[err or "ok"] = outcome
      end)
    end
  end

  local function expect(name, count, last)
    assert.equal(count, outcomes[name].count)
    assert.near(last, outcomes[name].last, 0.1) -- the loop wakes a little early or late
  end

  it("take turns, for longer than connect_timeout", function()
    world:complete(function() crowd(320, { seconds = 0.3 }) end)
    expect("ok", 320, 3)
    assert.equal(32, most)
  end)

  it("keep their turns while the queue moves", function()
    world:complete(function()
      crowd(31, { seconds = 1.9 })
      loop.sleep(0.1)
      crowd(100, { seconds = 0.1 })
    end)
    assert.equal(131, outcomes.ok.count)
    assert.equal(32, most)
  end)

  it("do not without TLS", function()
    world:complete(function() crowd(320, { seconds = 0.3, is_plain = true }) end)
    expect("ok", 320, 0.3)
  end)

  it("wait no longer than their timeout", function()
    world:complete(function() crowd(320, { seconds = 0.3, timeout = 0.7 }) end)
    expect("ok", 64, 0.6)
    expect("timeout", 256, 0.7)
  end)

  it("all give up a silent node after connect_timeout, and delay no other node", function()
    world:complete(function()
      crowd(320, { seconds = math.huge })
      loop.sleep(0.1)
      crowd(1, { seconds = 0.3, address = "b:1" })
    end)
    expect("timeout", 320, CONNECT_TIMEOUT)
    expect("ok", 1, 0.3)
  end)

  it("get the turns of callers that have vanished", function()
    collectgarbage "stop" -- which would also free them
    finally(function() collectgarbage "restart" end)
    world:complete(function()
      crowd(32, { vanishes = true })
      loop.sleep(0.1)
      crowd(32, { seconds = 0.3 })
    end)
    expect("ok", 32, 1.3)
  end)

  it("get those turns after connect_timeout if the queue keeps moving", function()
    collectgarbage "stop"
    finally(function() collectgarbage "restart" end)
    world:complete(function()
      crowd(31, { vanishes = true })
      loop.sleep(0.1)
      crowd(320, { seconds = 0.3, timeout = 10 })
    end)
    assert.equal(320, outcomes.ok.count)
  end)
end)
