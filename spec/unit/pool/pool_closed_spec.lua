-- Connections that are being handed over, opened or returned when the pool is closed.
-- Tags: #waits
local dqlite = require "dqlite"
local flaky = require "spec.support.fake.flaky"
local virtual_loop = require "spec.support.virtual_loop"

local world, server

-- Runs a function with a pool of one connection in a coroutine.
local function run(opts, rates, fn)
  world = virtual_loop.new(1)
  server = flaky.new(world, rates)
  opts.loop, opts.max_size, opts.min_size = world.loop, 1, 0
  world:complete(function() fn(assert(dqlite.create_pool(server.ADDRESS, opts))) end)
  assert.equal(0, server.open)
end

-- Starts `fn` in another coroutine. Returns a function that waits for its results.
local function beside(fn)
  local done, answer, err = world.loop.cond(), nil, nil
  world.loop.start(function()
    answer, err = fn()
    done:signal()
  end)
  world.loop.sleep(0.1)
  return function()
    assert.is_true(done:wait(world.loop.now() + 100))
    return answer, err
  end
end

describe("a pool that is closed", function()
  it("refuses a coroutine that was given a connection but has not run yet", function()
    run({}, {}, function(pool)
      local conn = assert(pool:acquire())
      local wait = beside(function() return pool:acquire() end)
      assert.equal(1, pool:stats().waiting)
      conn:release()
      assert.is_true(pool:close(0))
      assert.equal(0, server.sessions)
      local answer, err = wait()
      assert.is_nil(answer)
      assert.equal("pool", err.kind)
      assert.equal(0, pool:stats().size)
      assert.equal(1, server.dials)
    end)
  end)

  it("does not call init for a connection that was opened meanwhile", function()
    local begun = false
    run({ init = function() begun = true end }, {}, function(pool)
      server.latency = 1
      local wait = beside(function() return pool:acquire() end)
      assert.same({ 1, 0 }, { server.dials, server.sessions })
      assert.is_true(pool:close(0))
      assert.equal("pool", select(2, wait()).kind)
      assert.is_false(begun)
      assert.equal(0, server.sessions)
    end)
  end)

  it("closes a connection during init", function()
    local first, second
    local function init(conn)
      first = conn:fetchval "SELECT 1"
      world.loop.sleep(1)
      local _
      _, second = conn:fetchval "SELECT 1"
    end
    run({ init = init }, {}, function(pool)
      local wait = beside(function() return pool:acquire() end)
      assert.is_true(pool:close(0))
      assert.equal(0, server.sessions)
      local answer, err = wait()
      assert.is_nil(answer)
      assert.equal("pool", err.kind)
      assert.equal(1, first)
      assert.equal("closed", second.kind)
    end)
  end)

  it("waits for a connection during init, as long as there is time", function()
    local second
    local function init(conn)
      world.loop.sleep(1)
      second = conn:fetchval "SELECT 1"
    end
    run({ init = init }, {}, function(pool)
      local wait = beside(function() return pool:acquire() end)
      assert.is_true(pool:close(10))
      assert.equal(1, second)
      assert.equal("pool", select(2, wait()).kind)
    end)
  end)

  -- The server may never release the lock of a connection that is closed at this moment.
  it("leaves a connection to the loop while its ROLLBACK is not answered", function()
    run({ timeout = 30 }, { rollback_never = 1 }, function(pool)
      local conn = assert(pool:acquire())
      assert(conn:execute "BEGIN")
      local began = world.loop.now()
      local wait = beside(function() return conn:release() end)
      assert.is_true(pool:close(1))
      assert.is_true(wait())
      assert.is_true(world.loop.now() < began + 2)
      assert.equal(1, server.sessions)
      world.loop.sleep(20) -- of silence
      assert.equal(0, server.sessions)
    end)
  end)
end)
