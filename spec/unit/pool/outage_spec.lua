-- The calls of a pool while there is no leader (dqlite.pool.outage), on a virtual clock.
-- Tags: #waits
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local flaky = require "spec.support.fake.flaky"
local scale = require "spec.support.scale"
local virtual_loop = require "spec.support.virtual_loop"

local NODES = { flaky.ADDRESS, "127.0.0.1:9002", "127.0.0.1:9003" }
local AT_ONCE = 0.01 -- virtual seconds, like all times here

local world, server, streams

-- The ways in which a cluster can be down. All but a hang end the existing connections.
local FAULTS = {
  ["refuse connections"] = { refuse = 1 },
  ["drop packets"] = { hang = 1, open_never = 1, query_never = 1, keeps_connections = true },
  ["hang"] = { open_never = 1, query_never = 1, keeps_connections = true },
  ["have no quorum"] = { no_leader = 1 },
}
local REFUSE, HANG = FAULTS["refuse connections"], FAULTS.hang

local function go_down(fault)
  server.rates = fault
  for _, stream in ipairs(fault.keeps_connections and {} or streams) do stream:cut() end
end

local function come_back()
  server.rates = {}
end

-- What the loops that matter here have beyond the virtual one.
local LOOPS = {
  script = function(loop) loop.is_blocking = true end,
  luv = function(loop) loop.sleep_detached = loop.sleep end,
  nginx = function(loop)
    loop.sleep_detached, loop.max_waiting, loop.has_io_threads = loop.sleep, 100, true
  end,
  other = function() end,
}

local function sleep(seconds) world.loop.sleep(seconds) end

local function timed(fn, ...)
  local began = world.time
  local result, err = fn(...)
  return world.time - began, result, err
end

local function assert_between(low, high, seconds)
  assert.is_true(seconds >= low and seconds <= high, ("%.3f s"):format(seconds))
end

local function run_world(kind, fn)
  world, streams = virtual_loop.new(1), {}
  server = flaky.new(world)
  server.latency = 0.001
  LOOPS[kind](world.loop)
  local accept = server.accept
  function server:accept(stream)
    streams[#streams + 1] = stream
    return accept(self, stream)
  end
  world:complete(fn)
  assert.equal(0, server.open)
end

local function run(kind, opts, fn)
  run_world(kind, function()
    opts.loop = world.loop
    local pool = assert(dqlite.create_pool(NODES, opts))
    fn(pool)
    pool:close(0)
  end)
end

local function read(pool, opts)
  return pool:fetchval("SELECT 1", opts and dqlite.options(opts))
end
local function plain_read(pool) return pool:fetchval "SELECT 1" end
local function one() return 1 end

local CALLS = {
  plain_read,
  function(pool) return pool:execute "DELETE FROM t" end,
  function(pool) return read(pool, { max_age = 0.001 }) end,
  function(pool) return pool:transaction(one) end,
  function(pool) return pool:with(plain_read) end,
  function(pool) return pool:pipeline { { "SELECT 1" } } end,
  function(pool) return pool:script "SELECT 1" end,
  function(pool) return pool:executemany("DELETE FROM t WHERE a = ?", { { 1 } }) end,
  function(pool) return pool:ping() end,
}

-- Starts calls at a steady rate. Returns a list of `began`, `took` and `err`, once all have ended.
local function steady_load(pool, seconds, per_second)
  local list, start, running = {}, world.time, 0
  for i = 1, seconds * per_second do
    local call = { began = world.time - start }
    list[i], running = call, running + 1
    world:spawn(function()
      local _
      call.took, _, call.err = timed(CALLS[i % #CALLS + 1], pool)
      running = running - 1
    end)
    sleep(start + i / per_second - world.time)
  end
  while running > 0 do sleep(0.1) end
  return list
end

for name, fault in pairs(FAULTS) do
  describe("a pool whose nodes " .. name, function()
    for _, kind in ipairs { "luv", "nginx", "other" } do
      it("fails fast after 10 s, and is back soon after the cluster, loop: " .. kind, function()
        run(kind, {}, function(pool)
          world:after(1, function() go_down(fault) end)
          world:after(31, come_back)
          for _, call in ipairs(steady_load(pool, 35, scale.count(2))) do
            if call.began > 11.2 and call.began < 30.9 then
              assert_between(0, 0.03, call.took)
              assert.same({ "no_leader", true }, { call.err.kind, call.err.retryable })
            elseif call.began > 32.4 then
              assert.is_nil(call.err)
            end
          end
        end)
      end)
    end

    it("lets an occasional call search in a plain script", function()
      run("script", {}, function(pool)
        go_down(fault)
        assert_between(10, 15.1, (timed(plain_read, pool)))
        local slow = 0
        for i = 1, 100 do
          local took, _, err = timed(CALLS[i % #CALLS + 1], pool)
          assert.equal("no_leader", err.kind)
          if took > AT_ONCE then slow = slow + 1 end
          sleep(0.02)
        end
        assert.is_true(slow <= 5, slow)
        come_back()
        sleep(0.5)
        assert.equal(1, plain_read(pool))
      end)
    end)

    it("fails a call whose timeout is shorter than the search so far", function()
      run("luv", { timeout = 2 }, function(pool)
        go_down(fault)
        assert_between(1.9, 2.1, (timed(plain_read, pool)))
        assert_between(0, AT_ONCE, (timed(plain_read, pool)))
        assert_between(4.9, 5.1, (timed(read, pool, { timeout = 5 })))
      end)
    end)

    it("waits out a timeout above the default", function()
      run("nginx", {}, function(pool)
        go_down(fault)
        plain_read(pool)
        assert_between(15.9, 16.1, (timed(read, pool, { timeout = 16 })))
        world:after(50, come_back)
        assert.equal(1, pool:transaction(one, { timeout = 60 }))
      end)
    end)

    it("names the cause, also to calls that wait for a connection", function()
      run("nginx", { timeout = 1, max_size = 2, backlog = 5 }, function(pool)
        go_down(fault)
        for _, call in ipairs(steady_load(pool, 4, 20)) do
          if call.began > 0.7 then assert.equal("no_leader", call.err.kind, call.err.message) end
        end
        assert.matches("in [34]%.%d s %(.*127.0.0.1:9002: ", select(2, plain_read(pool)).message)
      end)
    end)

    it("names the cause to first calls that time out together with the search", function()
      for _, call in ipairs(CALLS) do
        run("nginx", { timeout = 1.5, min_size = 0, max_size = 1 }, function(pool)
          go_down(fault)
          local errors = {}
          for i = 1, 3 do
            world:spawn(function() errors[i] = select(2, call(pool)) end)
          end
          sleep(2)
          for i = 1, 3 do assert.matches("127.0.0.1:9002: ", errors[i].message) end
        end)
      end
    end)

    for _, kind in ipairs { "script", "nginx" } do
      it("returns a stale result within a second, loop: " .. kind, function()
        run(kind, { timeout = 60 }, function(pool)
          local opts = { max_age = 0.2, stale = 30 }
          assert.equal(1, read(pool, opts))
          go_down(fault)
          local total = 0
          for _ = 1, 50 do
            sleep(0.25)
            local took, value = timed(read, pool, opts)
            assert.equal(1, value)
            assert_between(0, 1.1, took)
            total = total + took
          end
          assert_between(0.9, kind == "script" and 15 or 1.3, total)
          sleep(30)
          opts.timeout = 1
          assert.is_nil(read(pool, opts))
        end)
      end)
    end
  end)
end

describe("a pool without a leader", function()
  it("returns a stale result whose statement is due, while the last check still holds", function()
    run("luv", {}, function(pool)
      local opts = { max_age = 60, stale = 3600 }
      assert.equal(1, read(pool, opts))
      go_down {}
      pool.cache:invalidate()
      sleep(0.1)
      assert.equal(1, pool:fetchval("SELECT 2", dqlite.options(opts))) -- a new version
      go_down(HANG)
      local took, value = timed(read, pool, opts)
      assert.equal(1, value)
      assert_between(0.9, 1.1, took)
    end)
  end)

  it("keeps one connection for its cache, however many callers have waited", function()
    run("luv", { max_size = 1 }, function(pool)
      collectgarbage "stop"
      finally(function() collectgarbage "restart" end)
      go_down(REFUSE)
      for _ = 1, 4 do
        world:spawn(function() assert(read(pool, { max_age = 0.1 })) end)
        sleep(1.1)
      end
      come_back()
      sleep(2)
      assert.equal(2, server.open)
    end)
  end)

  it("names a single address that hangs", function()
    run_world("script", function()
      local pool = assert(dqlite.create_pool(server.ADDRESS, { loop = world.loop, timeout = 1 }))
      go_down(HANG)
      for _ = 1, 2 do plain_read(pool) end
      for _ = 1, 10 do
        local _, err = plain_read(pool)
        assert.matches("^no_leader: .*127.0.0.1:9001 is not responding", tostring(err))
        sleep(0.2)
      end
      pool:close()
    end)
  end)

  it("lets calls wait through a failover of 9 s", function()
    run("luv", {}, function(pool)
      go_down(FAULTS["have no quorum"])
      world:after(9, come_back)
      for _, call in ipairs(steady_load(pool, 10, 30)) do assert.is_nil(call.err) end
    end)
  end)

  it("lets 100 calls wait after 2 s under nginx", function()
    for _, fault in ipairs { REFUSE, HANG } do
      run("nginx", {}, function(pool)
        go_down(fault)
        local waiting = 0
        for _, call in ipairs(steady_load(pool, 4, 150)) do
          if call.began + call.took > 4.1 then waiting = waiting + 1 end
        end
        assert.is_true(waiting >= 90 and waiting <= 100, waiting)
      end)
    end
  end)

  it("serves 200 calls that connect slowly, although nginx's timers fire early", function()
    run_world("nginx", function()
      local connect, free_at, held, failures = world.loop.connect, 0, {}, 0
      function world.loop.connect(address, deadline, hold) -- one at a time, as with TLS
        local at = math.max(free_at, world.time) + 0.02
        if at < deadline - 0.015 then free_at = at end
        sleep(math.min(at, deadline - 0.015) - world.time)
        if at >= deadline - 0.015 then return nil, "timeout", "no response in time" end
        return connect(address, deadline, hold)
      end
      local pool = assert(dqlite.create_pool(server.ADDRESS,
        { loop = world.loop, max_size = 200, connect_timeout = 10 }))
      for _ = 1, 200 do
        world:spawn(function()
          local conn = pool:acquire()
          held[#held + 1], failures = conn, failures + (conn and 0 or 1)
          sleep(12)
          if conn then conn:release() end
        end)
      end
      sleep(30)
      pool:close(0)
      assert.same({ 200, 0 }, { #held, failures })
    end)
  end)

  it("waits for a cluster that starts 14 s after the program", function()
    for min_size = 0, 1 do
      run_world("script", function()
        go_down(REFUSE)
        world:after(14, come_back)
        local pool = assert(dqlite.create_pool(NODES, { loop = world.loop, min_size = min_size }))
        assert.equal(1, plain_read(pool))
        pool:close()
      end)
    end
  end)

  it("starts the count over if a script has not searched for long", function()
    run("script", {}, function(pool)
      go_down(REFUSE)
      assert.is_nil(plain_read(pool))
      sleep(60)
      world:after(5, come_back)
      assert.equal(1, plain_read(pool))
    end)
  end)

  it("keeps searching between rare calls, until it has been idle for idle_timeout", function()
    run("luv", { idle_timeout = 100 }, function(pool)
      go_down(REFUSE)
      assert.is_nil(plain_read(pool))
      sleep(60)
      assert_between(0, AT_ONCE, (timed(plain_read, pool)))
      sleep(102)
      local dials = server.dials
      sleep(60)
      assert.equal(dials, server.dials)
    end)
  end)

  it("stops searching soon where that would keep the program from ending", function()
    local ended
    run_world("other", function()
      local pool = assert(dqlite.create_pool(NODES, { loop = world.loop }))
      go_down(REFUSE)
      assert.is_nil(plain_read(pool))
      ended = world.time
    end)
    assert_between(0, 1.5, world.time - ended)
  end)

  it("lets other coroutines run while a caller retries in a loop", function()
    run("luv", {}, function(pool)
      go_down(REFUSE)
      world:after(11, come_back)
      assert_between(11, 12, (timed(function() repeat until pool:ping() end)))
    end)
  end)

  it("finds a cluster whose handshake takes longer than a probe", function()
    run("script", { connect_timeout = 5 }, function(pool)
      go_down(REFUSE)
      assert.is_nil(plain_read(pool))
      come_back()
      server.latency = 2
      assert_between(1, 40, (timed(function() repeat sleep(0.1) until pool:ping() end)))
    end)
  end)

  it("lets a lock wait for its whole timeout", function()
    run("luv", {}, function(pool)
      go_down(REFUSE)
      assert.is_nil(plain_read(pool))
      assert_between(4.9, 5.2, (timed(pool.lock, pool, "a")))
      world:after(12, come_back)
      assert(pool:lock("a", { timeout = 14 }))
    end)
  end)

  it("lets `once` use its whole timeout to learn whether a COMMIT was applied", function()
    run("luv", {}, function(pool)
      local accept, is_committed = server.accept, false
      local function answer(stream)
        stream.source:on("SELECT value, is_boolean FROM dqlite_once WHERE id = ?", function()
          return { fake.rows { columns = { "value" }, is_committed and { 7 } or nil } }
        end)
        stream.source:on("COMMIT", function()
          if stream ~= streams[1] then return { fake.result(0, 0) } end
          server.rates = REFUSE
          return { "close" }
        end)
      end
      answer(streams[1])
      function server:accept(stream)
        local inner = accept(self, stream)
        answer(stream)
        return inner
      end
      world:after(13, come_back)
      local result = assert(pool:once("a", function() is_committed = true end))
      assert.same({ value = 7, repeated = true }, result)
    end)
  end)
end)

describe("a pool with one address", function()
  local function run_single(kind, fn)
    run_world(kind, function()
      local pool = assert(dqlite.create_pool(server.ADDRESS, { loop = world.loop }))
      local held = assert(pool:acquire()) -- so that other calls have to connect
      fn(pool)
      held:release()
      pool:close(0)
    end)
  end

  local function assert_fails_after(expected, kind, ...)
    local seconds, _, err = timed(...)
    assert.equal(kind, err.kind)
    assert.near(expected, seconds, 0.1)
  end

  for _, name in ipairs { "hang", "drop packets" } do
    it("waits for a busy node, whose connections " .. name, function()
      run_single("luv", function(pool)
        go_down(FAULTS[name])
        world:after(7, come_back)
        for _, call in ipairs(steady_load(pool, 4, 10)) do assert.is_nil(call.err) end
      end)
    end)
  end

  it("waits for 10 s, and then fails fast", function()
    run_single("script", function(pool)
      go_down(HANG)
      assert_fails_after(10, "no_leader", pool.acquire, pool)
      assert_fails_after(0, "no_leader", pool.acquire, pool)
    end)
  end)

  it("stops waiting once a connection is refused", function()
    run_single("script", function(pool)
      go_down(HANG)
      world:after(3, function() server.rates = REFUSE end)
      assert_fails_after(4, "connect", pool.acquire, pool)
    end)
  end)

  it("stops waiting once it is closed", function()
    run_single("luv", function(pool)
      go_down(HANG)
      world:after(1, function() pool:close(0) end)
      assert.near(2, timed(pool.acquire, pool), 0.1)
    end)
  end)

  it("does not spin if its connections time out at once", function()
    run_single("script", function(pool)
      local dials = 0
      function world.loop.connect()
        dials = dials + 1
        assert.is_true(dials < 1000)
        return nil, "timeout", "no response in time"
      end
      assert.is_nil((pool:acquire()))
    end)
  end)

  it("does not make dqlite.connect or another pool's first connection wait", function()
    run_single("script", function()
      go_down(HANG)
      for _, open in ipairs { dqlite.connect, dqlite.create_pool } do
        assert_fails_after(2, "timeout", open, server.ADDRESS, { loop = world.loop })
      end
    end)
  end)
end)

describe("a pool with a leader", function()
  it("keeps using its connections while it cannot make new ones", function()
    run("nginx", { max_size = 2 }, function(pool)
      server.rates = { hang = 1 }
      assert.is_nil(pool:with(function() return plain_read(pool) end))
      for _ = 1, 20 do
        assert(pool:execute "DELETE FROM t")
        sleep(1.5)
      end
    end)
  end)

  it("does not take a dial that was broken off for an outage", function()
    run_world("luv", function()
      local pool = assert(dqlite.create_pool(server.ADDRESS, { loop = world.loop, min_size = 0 }))
      local connect = world.loop.connect
      world.loop.connect = function() error "broken off" end
      assert.error_matches(function() plain_read(pool) end, "broken off")
      world.loop.connect = connect
      sleep(3)
      assert.equal(1, read(pool, { timeout = 1 }))
      pool:close()
    end)
  end)

  for _, case in ipairs { { timeout = 1, stall = 1.5 }, { timeout = 15, stall = 11 } } do
    it(("does not take a loop that stalls for %g s for an outage"):format(case.stall), function()
      run("luv", { timeout = case.timeout, min_size = 0 }, function(pool)
        local first = "has not ended"
        world:spawn(function() first = select(2, plain_read(pool)) end)
        repeat sleep(0) until server.dials > 0
        world.time = world.time + case.stall
        for _, call in ipairs(steady_load(pool, 1, 100)) do assert.is_nil(call.err) end
        if case.stall < case.timeout then assert.is_nil(first) end
      end)
    end)
  end

  it("starts the count over if its loop has stopped during an outage", function()
    run("luv", {}, function(pool)
      go_down(HANG)
      assert.is_nil(plain_read(pool))
      sleep(0.5)
      come_back()
      world.time = world.time + 15
      assert.equal(1, plain_read(pool))
    end)
  end)

  it("does not return a stale result because the statement is slow", function()
    run("luv", {}, function(pool)
      local opts, accept, answers = { max_age = 0.2, stale = 3600 }, server.accept, 0
      assert.equal(1, read(pool, opts))
      function server:accept(stream)
        local inner = accept(self, stream)
        stream.source:on("SELECT 1", function()
          answers, stream.last_due = answers + 1, world.time + 3
          return { fake.rows { columns = { "a" }, { 2 } } }
        end)
        return inner
      end
      go_down {}
      sleep(0.5)
      assert.equal(2, read(pool, opts))
      assert.equal(1, answers)
    end)
  end)

  it("does not take a slow statement for an outage", function()
    run("nginx", { max_size = 1 }, function(pool)
      server.rates = { query_never = 1 }
      world:spawn(function() read(pool, { timeout = 12 }) end)
      sleep(11)
      server.rates = {}
      assert.equal("pool", select(2, read(pool, { timeout = 0.5 })).kind)
      assert.equal(1, plain_read(pool))
    end)
  end)

  it("does not return a stale result because all connections are busy", function()
    run("luv", { max_size = 1 }, function(pool)
      local opts = { max_age = 0.2, stale = 30 }
      assert.equal(1, read(pool, opts))
      world:spawn(function()
        local conn = assert(pool:acquire())
        sleep(3)
        conn:release()
      end)
      for _, stream in ipairs(streams) do
        for _, text in ipairs { "PRAGMA data_version", "SELECT 1" } do
          stream.source:on(text, { fake.rows { columns = { "a" }, { 2 } } })
        end
      end
      sleep(0.5)
      assert.equal(2, read(pool, opts))
    end)
  end)
end)

describe("a cached read, while the leader accepts connections but serves no query,", function()
  local function fail_for(seconds, fault)
    server.rates = fault
    world.loop.start(function()
      sleep(seconds)
      come_back()
    end)
  end

  for _, is_cached in ipairs { false, true } do
    it("is retried " .. (is_cached and "if its result is too old" or "the first time"), function()
      run("luv", {}, function(pool)
        if is_cached then assert(read(pool, { max_age = 0.1 })) end
        sleep(0.2)
        fail_for(2, { query_close = 1 })
        assert.same({ 1 }, { read(pool, { max_age = 0.1 }) })
      end)
    end)
  end

  it("ends at its timeout, or returns a stale result if it may", function()
    run("luv", {}, function(pool)
      assert(read(pool, { max_age = 0.1 }))
      sleep(0.2)
      server.rates = { query_close = 1 }
      local seconds, value = timed(read, pool, { max_age = 0.1, stale = 60 })
      assert.equal(1, value)
      assert_between(0, 1, seconds)
      seconds, value = timed(read, pool, { max_age = 0.1, timeout = 3 })
      assert.is_nil(value)
      assert_between(2.8, 3.1, seconds)
    end)
  end)
end)
