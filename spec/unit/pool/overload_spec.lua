-- A pool that gets more calls than it can serve (docs/pools.md, "Overload"), on a virtual loop.
-- Tags: #waits
local Congestion = require "dqlite.pool.congestion"
local dqlite = require "dqlite"
local execute_urgent = require "dqlite.pool.calls".execute_urgent
local fake = require "spec.support.fake"
local guarded = require "spec.support.fake.guarded"
local Meter = require "dqlite.pool.overload"
local network = require "spec.support.fake.network"
local virtual_loop = require "spec.support.virtual_loop"

local TIMEOUT, SIZE, WRITE = 2, 4, "DELETE FROM t"
local REFUSAL = "the pool is overloaded, so the call could not have finished in time"

describe("a pool", function()
  local world, pool, response_seconds, busy_until

  -- The node sends one response at a time.
  local function with_pool(scenario, size)
    size = size or SIZE
    world, response_seconds, busy_until = virtual_loop.new(1), 0, 0
    local net = network.new(world)
    net.latency = 0.0001
    function net.any() return guarded(fake.server(), true) end
    function net.arrival()
      busy_until = math.max(busy_until, world.time) + response_seconds
      return busy_until
    end
    world:spawn(function()
      pool = assert(dqlite.create_pool(fake.ADDRESS,
        { loop = world.loop, max_size = size, min_size = size, timeout = TIMEOUT }))
      scenario()
      world.stopped = true
    end)
    assert(world:run(1e7) or world.stopped, "the scenario does not end")
    assert.same({}, world.errors)
  end

  local function read() return pool:fetchval "SELECT 1" end
  local function write() return pool:execute(WRITE) end

  local function transaction(seconds, mode)
    local function work(conn)
      world.loop.sleep(seconds)
      return conn:fetchval "SELECT 1"
    end
    return function() return pool:transaction(work, { mode = mode }) end
  end

  -- Each trial repeats the earlier statements, so this takes eight responses.
  local function optimistic()
    return pool:transaction(function(tx)
      tx:execute(WRITE)
      for _ = 1, 2 do tx:fetchval "SELECT 1" end
    end, { mode = "optimistic" })
  end

  -- Starts calls at a steady rate. Returns the counts of their outcomes, which keep changing.
  local function offer(call, rate, seconds)
    local counts = { served = 0, refused = 0, failed = 0 }
    local function count()
      local began = world.time
      local done, err = call()
      local is_refused = not done and err.message == REFUSAL and world.time - began < 0.01
      local outcome = done and "served" or is_refused and "refused" or "failed"
      counts[outcome] = counts[outcome] + 1
    end
    for _ = 1, rate * seconds do
      world:spawn(count)
      world.loop.sleep(1 / rate)
    end
    return counts
  end

  local function assert_all_served(counts)
    world.loop.sleep(TIMEOUT)
    assert.same({ 0, 0 }, { counts.refused, counts.failed })
  end

  -- The name, the call, the node's time for a response, and the calls per second that fit.
  local LOADS = {
    { "reads", read, 0.002, 500 },
    { "writes", write, 0.002, 500 },
    { "transactions", transaction(0.04, "deferred"), 0, 100 },
    { "read transactions", transaction(0.05, "read"), 0, 100 },
    { "optimistic transactions", optimistic, 0.00125, 100 },
  }

  for _, each in ipairs(LOADS) do
    local name, call, seconds, capacity = each[1], each[2], each[3], each[4]

    local function with_load(scenario)
      with_pool(function()
        assert(call())
        response_seconds = seconds
        scenario()
      end)
    end

    for factor, tag in pairs { [1.5] = "", [4] = " #gate" } do
      it(("keeps its rate under %g times too many %s"):format(factor, name .. tag), function()
        with_load(function()
          offer(call, factor * capacity, 2 * TIMEOUT)
          local counts = offer(call, factor * capacity, 2 * TIMEOUT)
          world.loop.sleep(TIMEOUT)
          assert.is_true(counts.served >= 0.8 * capacity * 2 * TIMEOUT, counts.served)
          assert.is_true(counts.failed < counts.refused / 5, counts.failed)
          assert_all_served(offer(call, capacity / 2, TIMEOUT))
        end)
      end)
    end

    it(("serves a burst of %s that fits, also after a slow overload"):format(name)
      .. (capacity > 100 and " #gate" or ""), function()
      with_load(function()
        response_seconds = seconds + 0.002
        assert.is_true(offer(call, 2 * capacity, 3 * TIMEOUT).refused > 0)
        world.loop.sleep(3 * TIMEOUT)
        response_seconds = seconds
        assert_all_served(offer(call, 10 * capacity, 0.08 * TIMEOUT))
      end)
    end)

    it(("refuses no %s during a pause of the node, or after it"):format(name), function()
      with_load(function()
        local is_batched = call == write or call == optimistic -- that needs more of its time
        local pause = (is_batched and 0.6 or 0.75) * TIMEOUT
        world:after(TIMEOUT, function() busy_until = world.time + pause end)
        assert_all_served(offer(call, 0.6 * capacity, 4 * TIMEOUT))
      end)
    end)

    it(("refuses no %s after an outage that outlasts them"):format(name), function()
      with_load(function()
        busy_until = world.time + 3 * TIMEOUT
        offer(call, capacity / 5, 3.5 * TIMEOUT)
        assert_all_served(offer(call, capacity / 2, TIMEOUT))
      end)
    end)
  end

  it("keeps its rate if a full batch of writes would outlast their timeout", function()
    with_pool(function()
      assert(write())
      response_seconds = 0.01
      offer(write, 200, 2 * TIMEOUT)
      local counts = offer(write, 200, 2 * TIMEOUT)
      world.loop.sleep(TIMEOUT)
      assert.is_true(counts.served >= 0.8 * 100 * 2 * TIMEOUT, counts.served)
    end)
  end)

  for rate, tag in pairs { [900] = "", [3000] = " #gate" } do
    it("skips late reads instead of losing its connection to their timeouts" .. tag, function()
      with_pool(function()
        response_seconds = 0.002
        local messages = {}
        offer(function()
          local done, err = read()
          if err then messages[err.message] = true end
          return done, err
        end, rate, 2 * TIMEOUT)
        assert.same({ [REFUSAL] = true }, messages)
      end)
    end)
  end

  it("keeps its rate if each call needs half of its timeout", function()
    with_pool(function()
      local call = transaction(TIMEOUT / 2, "deferred")
      offer(call, 3 * SIZE, 4 * TIMEOUT)
      local served = offer(call, 3 * SIZE, 10).served
      assert.is_true(served >= 0.8 * SIZE * 10, served)
    end)
  end)

  it("serves quick calls that have queued behind several rounds of slow ones", function()
    with_pool(function()
      for _ = 1, 4 * SIZE do world:spawn(transaction(0.15 * TIMEOUT, "deferred")) end
      assert_all_served(offer(transaction(0.001, "deferred"), 100, TIMEOUT))
    end)
  end)

  -- A quick call waits for a quarter to a half of that time.
  for _, hold in ipairs { 0.9 * TIMEOUT, 1.5 * TIMEOUT } do
    it(("serves quick calls among those that keep a connection for %g s"):format(hold), function()
      with_pool(function()
        local function work() world.loop.sleep(hold) end
        for _ = 1, SIZE + 1 do
          world:spawn(function() for _ = 1, 50 do pool:with(work) end end)
          world.loop.sleep(hold / SIZE)
        end
        assert_all_served(offer(transaction(0.001, "deferred"), 0.25, 80))
      end)
    end)
  end

  it("does not take the rate of a light load for its limit", function()
    with_pool(function()
      response_seconds = 0.002
      world:after(1, function() busy_until = world.time + 0.6 * TIMEOUT end)
      function pool.reads.pays_off() return true end
      local is_over = false
      for _ = 1, 2 do world:spawn(function() repeat read() until is_over end) end
      offer(read, 50, 2 * TIMEOUT)
      response_seconds = 0.0002
      assert_all_served(offer(read, 50000, 0.05))
      is_over = true
    end)
  end)

  describe("that has too many optimistic transactions", function()
    local function while_overloaded(scenario)
      with_pool(function()
        assert(optimistic())
        response_seconds = 0.005
        offer(optimistic, 250, TIMEOUT)
        scenario()
      end)
    end

    it("serves them again within two timeouts, at ten times its rate", function()
      while_overloaded(function()
        offer(optimistic, 250, 2 * TIMEOUT)
        local served = offer(optimistic, 250, 2 * TIMEOUT).served
        assert.is_true(served >= 0.6 * 25 * 2 * TIMEOUT, served)
        assert.is_true(pool.optimistic.congestion.rate > 0)
      end)
    end)

    it("does not refuse that of a caller that has a connection", function()
      while_overloaded(function()
        function pool.optimistic.congestion.try_admit() return false end
        local function run() return pool:transaction(function() end, { mode = "optimistic" }) end
        assert.equal(REFUSAL, select(2, run()).message)
        assert(pool:with(run, { timeout = 2 * TIMEOUT }))
      end)
    end)
  end)

  if rawget(coroutine, "close") then
    it("stops counting an optimistic transaction whose coroutine is closed", function()
      with_pool(function()
        assert(optimistic())
        response_seconds = 0.1
        local thread = world:spawn(optimistic)
        world.loop.sleep(0.05)
        assert.equal(1, pool.optimistic.congestion.pending)
        assert(rawget(coroutine, "close")(thread))
        assert.equal(0, pool.optimistic.congestion.pending)
      end)
    end)
  end

  for size, tag in pairs { [1] = "", [10] = " #gate" } do
    it(("shares %d connections between its senders and an overload%s"):format(size, tag), function()
      with_pool(function()
        local slow, rate = transaction(0.04, "deferred"), 50 * size
        response_seconds = 0.001
        local writes
        world:spawn(function() offer(optimistic, 100, 5 * TIMEOUT) end)
        world:spawn(function()
          offer(write, 400, 3 * TIMEOUT)
          writes = offer(write, 400, TIMEOUT)
          offer(write, 400, TIMEOUT)
        end)
        offer(slow, rate, 3 * TIMEOUT)
        local transactions = offer(slow, rate, TIMEOUT)
        offer(slow, rate, TIMEOUT)
        assert.same({ 0, 0 }, { writes.refused, writes.failed })
        assert.is_true(transactions.served >= 2 * size, transactions.served)
      end, size)
    end)
  end

  it("serves writes beside transactions that hold the write lock in turn", function()
    with_pool(function()
      local free_at, rate = 0, 40
      local function slow()
        return pool:with(function()
          free_at = math.max(free_at, world.time) + 2 / rate
          world.loop.sleep(free_at - world.time)
          return true
        end)
      end
      assert(write())
      world:spawn(function() offer(slow, rate, 8 * TIMEOUT) end)
      offer(write, rate, 3 * TIMEOUT)
      local waited, count = 0, 0
      assert_all_served(offer(function()
        local began = world.time
        local done, err = write()
        waited, count = waited + world.time - began, count + 1
        return done, err
      end, rate, 2 * TIMEOUT))
      local round_seconds = 10 * 2 / rate -- on the virtual clock
      assert.is_true(waited / count < round_seconds / 3, waited / count)
    end, 10)
  end)

  describe("that is overloaded", function()
    local slow = transaction(0.04, "deferred")

    local function while_overloaded(scenario)
      with_pool(function()
        world:spawn(function() offer(slow, 300, 10 * TIMEOUT) end)
        world.loop.sleep(2 * TIMEOUT)
        scenario()
      end)
    end

    it("refuses with a retryable error, and lets others run if the caller repeats it", function()
      while_overloaded(function()
        local before = pool:stats().timeouts
        local err
        repeat err = select(2, slow()) until err
        assert.same({ "pool", REFUSAL, true }, { err.kind, err.message, err.retryable })
        assert.is_true(pool:stats().timeouts > before)
        local began = world.time
        assert.is_nil(pool:transaction(error, { timeout = 0.5 }))
        assert.is_true(world.time > began)
      end)
    end)

    it("serves urgent calls first, and reads, and calls with a longer timeout", function()
      while_overloaded(function()
        for _ = 1, 10 do
          assert(execute_urgent(pool, 0.2, WRITE, {}))
          assert(read())
        end
        assert(pool:transaction(function() end, { timeout = 2 * TIMEOUT }))
      end)
    end)

    for rate, tag in pairs { [200] = "", [1000] = " #gate" } do
      it("serves the optimistic transactions and shared writes that fit" .. tag, function()
        while_overloaded(function()
          response_seconds = 0.0002
          assert_all_served(offer(optimistic, 50, 2 * TIMEOUT))
          assert_all_served(offer(write, rate, 2 * TIMEOUT))
        end)
      end)
    end

    it("keeps committing optimistic transactions if these are too many as well", function()
      while_overloaded(function()
        response_seconds = 0.001 -- enough for 125 of them per second
        offer(optimistic, 250, 3 * TIMEOUT)
        local served = offer(optimistic, 250, 2 * TIMEOUT).served
        assert.is_true(served >= 0.5 * 125 * 2 * TIMEOUT, served)
      end)
    end)

    it("does not refuse the nested call of a caller that has a connection", function()
      while_overloaded(function()
        local function nested()
          return pool:with(function() return true end, { timeout = 0.9 * TIMEOUT })
        end
        assert(pool:with(nested, { timeout = 2 * TIMEOUT }))
      end)
    end)
  end)
end)

describe("the meter of a pool", function()
  local meter, slots, now
  local loop = { now = function() return now end }

  before_each(function()
    now, slots = 0, { size = 1, idle_count = 0, acquires = 0 }
    meter = Meter.new { slots = slots, settings = { timeout = 1 } }
    for _ = 1, 100 do meter:add(now) end
  end)

  -- Serves a call every `gap` seconds, after it has waited for `wait` seconds.
  local function serve(gap, wait, has_slot, checkouts)
    for _ = 1, 50 do
      now, slots.acquires = now + gap, slots.acquires + checkouts
      meter:add(now):remove({ loop = loop, began = now - wait, slot = has_slot,
        call = { began = now - wait, deadline = now - wait + 1 } }, true)
    end
  end

  it("measures a sender only while it is behind", function()
    serve(0.05, 0.6, false, 0)
    assert.near(20, meter.rate, 0.1)
    serve(0.05, 0.01, false, 0)
    assert.equal(math.huge, meter.rate)
  end)

  it("sizes a batch for one connection only while other calls overload the pool", function()
    local others = { is_overloaded = true, pending = 1 }
    local entry = { call = { began = 0, deadline = 1 } }
    meter.pool.queue, meter.rate, slots.size = { meters = { slot = others } }, 1000, 10
    assert.near(100, meter:batch_size(entry), 0.1)
    others.pending = 0 -- the flag stays until another call waits
    assert.near(10, meter:batch_size(entry), 0.1)
  end)

  it("measures nothing while no connection works", function()
    serve(0.05, 0.6, true, 0)
    assert.equal(math.huge, meter.rate)
  end)

  it("refuses no new call that needs much of its time", function()
    serve(0.05, 0.6, true, 1)
    assert.is_true(meter:refuses({ deadline = now + 1 }, now))
    serve(0.4, 0.6, true, 1)
    assert.is_false(meter:refuses({ deadline = now + 1 }, now))
  end)
end)

describe("the congestion of a pool", function()
  local congestion, contact

  before_each(function()
    contact = 0
    congestion = Congestion.new({ slots = { size = 1 }, settings = { timeout = 1 },
      outage = { last_contact = function() return contact end } }, 0)
    for _ = 1, 10 do congestion:add() end
  end)

  it("begins with a long wait, but not with one that began in an outage", function()
    congestion:remove({ began = 0, waited = 0.4 }, 0.6, true)
    congestion:remove({ began = -0.1, waited = 0.6 }, 0.6, true)
    assert.is_true(congestion:try_admit(0.6))
    congestion:remove({ began = 0, waited = 0.6 }, 0.6, true)
    assert.is_false(congestion:try_admit(0.6))
  end)

  it("admits what finishes in a period, and at least one for each connection", function()
    for _ = 1, 20 do congestion:note_finished() end
    congestion:remove({ began = 0, waited = 0.5 }, 0.5, true)
    assert.is_true(congestion:add():try_admit(0.5))
    assert.is_false(congestion:add():try_admit(0.5))
    for _ = 1, 10 do congestion:remove({ began = 0, waited = 0.8 }, 0.8, true) end
    assert.is_true(congestion:try_admit(0.8))
    assert.is_false(congestion:add():try_admit(0.8))
  end)

  it("ends a timeout after the last refusal", function()
    congestion:remove({ began = 0, waited = 0.6 }, 0.6, true)
    assert.is_false(congestion:try_admit(1.5))
    assert.is_false(congestion:try_admit(2.4))
    assert.is_true(congestion:try_admit(3.5))
  end)

  it("is stale soon after the last transaction of an overload", function()
    for _ = 1, 10 do congestion:remove({ began = 0, waited = 0.6 }, 0.6, true) end
    assert.is_false(congestion:is_stale(0.61))
    assert.is_true(congestion:is_stale(0.65))
  end)

  it("is stale once the leader is silent", function()
    assert.is_true(congestion:is_stale(0.3))
    contact = 0.2
    assert.is_false(congestion:is_stale(0.3))
    congestion:remove({ began = 0, waited = 0.4 }, 0.4, true)
    assert.is_false(congestion:is_stale(0.6))
  end)

  it("is stale in an overload only after a timeout without a response", function()
    congestion:remove({ began = 0, waited = 0.6 }, 0.6, false)
    assert.is_false(congestion:try_admit(1.5))
    assert.is_false(congestion:is_stale(1.5))
    assert.is_true(congestion:is_stale(1.7))
  end)
end)
