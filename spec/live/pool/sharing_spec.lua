-- Reads of many coroutines that share a connection of a pool (dqlite.pool.multiplex).
-- Tags: #concurrent
local attempts = require "spec.support.attempts"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local proxy = require "spec.support.proxy"
local state_of = require "dqlite.util.class".state_of
local watchdog = require "spec.support.watchdog"

local MANY = 40 -- coroutines
live.each("reads that share a connection", function(server)
  local pool

  before_each(function()
    assert(server:connect():script [[CREATE TABLE t (a INTEGER PRIMARY KEY, b TEXT);
      INSERT INTO t VALUES (1, 'one'), (2, 'two')]])
  end)

  local function open(opts, address)
    pool = assert(dqlite.create_pool(address or server.address, server:options(opts)))
  end

  -- A late answer stops sharing for a while, so on a busy machine it may take several pools.
  local function until_shared(opts, fn)
    return eventually("reads were shared", function()
      if pool then pool:close() end
      open(opts)
      return fn()
    end)
  end

  -- Waits for the first answer of a pool with a short timeout.
  local function await_answer()
    eventually("the pool answers", function() return pool:fetchval "SELECT b FROM t" == "one" end)
  end

  local function hold(n)
    local held = {}
    for i = 1, n do held[i] = assert(pool:acquire { timeout = watchdog.SECONDS }) end
    return function()
      for _, conn in ipairs(held) do conn:release() end
    end
  end

  after_each(function() pool:close() end)

  -- Calls `fn` in so many coroutines at once, and raises its errors.
  local function at_once(n, fn)
    local tasks = {}
    for i = 1, n do tasks[i] = dqlite.spawn(fn, i) end
    for i = 1, n do tasks[i]:wait() end
  end

  it("get their own answers, each in its own form", function()
    local function check(i)
      for k = 1, 20 do
        assert.equal(i * k, pool:fetchval("\n  SELECT ? ", i * k))
        assert.same({ { a = 1, b = "one" } }, pool:fetch("SELECT * FROM t WHERE a = ?", { 1 }))
        assert.same({ { 2, "two" } }, pool:fetchall("SELECT a, b FROM t WHERE a = :a", { a = 2 }))
        assert.is_nil(pool:fetchone("SELECT a FROM t WHERE a = ?", 3))
        assert.same({ 1, 2 }, pool:fetchcol("SELECT a FROM t WHERE a IN (?)", dqlite.list { 1, 2 }))
      end
    end
    until_shared({ max_size = 8 }, function()
      check(1) -- now the text is known to be harmless
      local before = pool:stats()
      at_once(MANY, check)
      local stats = pool:stats()
      assert.is_true(stats.queries - before.queries >= MANY * 100)
      assert.equal(0, stats.query_errors)
      return stats.acquires - before.acquires < MANY * 100
    end)
  end)

  it("do so only where that is faster", function()
    local function shared(callers)
      local before = pool:stats().acquires
      at_once(callers, function()
        for _ = 1, 50 do assert(pool:fetchval "SELECT b FROM t") end
      end)
      return 1 - (pool:stats().acquires - before) / (callers * 50)
    end
    until_shared({}, function()
      assert.equal(0, shared(8))
      local has_threads = pool:with(function(conn)
        return conn:features().statement_tail and not state_of(conn).core:is_guarded()
      end)
      local share = shared(MANY)
      assert.is_true(share < 0.1 or not has_threads, share)
      return share > 0
    end)
  end)

  it("get their own errors", function()
    open { max_size = 8 }
    assert(pool:fetchval("SELECT json(?)", "1"))
    at_once(MANY, function(i)
      for _ = 1, 5 do
        if i % 4 == 0 then
          live.fails("sql", pool:fetchval("SELECT json(?)", "{"))
        else
          assert.equal(tostring(i), pool:fetchval("SELECT json(?)", tostring(i)))
        end
        live.fails("value", pool:fetchval "SELECT json(?)")
      end
    end)
  end)

  it("let a write use the only connection", function()
    open { max_size = 1 }
    assert(pool:fetchval "SELECT b FROM t")
    local written = false
    at_once(MANY, function(i)
      if i == MANY then
        for k = 10, 20 do assert(pool:execute("INSERT INTO t VALUES (?, 'more')", k)) end
        written = true
      end
      while not written do assert(pool:fetchval "SELECT b FROM t") end
    end)
    assert.equal(13, pool:fetchval "SELECT count(*) FROM t")
  end)

  it("do not wait for a slow one", function()
    local between = proxy.start(server.address)
    finally(function() between:stop() end)
    open({ min_size = 11, max_size = 12, timeout = live.FOREVER,
      translate = function() return between.address end }, between.address)
    assert(pool:fetchval "SELECT b FROM t")
    function pool.cluster.failover.begin() end -- which would give up the silent connection
    local release = hold(10) -- from so many on, reads are shared
    between:forget()
    live.hide_pause() -- otherwise all reads might wait for a ping of the silent connection
    local slow = dqlite.spawn(pool.fetchval, pool, "SELECT b FROM t")
    at_once(MANY, function() assert.equal("one", pool:fetchval "SELECT b FROM t") end)
    between:pass()
    assert.equal("one", slow:wait())
    release()
  end)

  it("stop running on the node once they have been sent again", function()
    open()
    if not live.is_guarded(server:connect()) then return pending "the node is not guarded" end
    if require "dqlite.node_core".version_number() < 11803 then
      return pending "before 1.18.3, no read can overtake a running statement"
    end
    local COUNT = live.NUMBERS .. "SELECT count(*) FROM c"
    local function read(rows) return pool:fetchval(COUNT, rows) end
    eventually("a read was given up behind a slow one", function()
      pool:close()
      open { min_size = 0, max_size = 2, timeout = live.FOREVER }
      pool:bind()
      pool.multiplex_from, pool.reads.min_in_use = 0, 0
      local first, second = dqlite.spawn(read, 1000000), dqlite.spawn(read, 1)
      dqlite.sleep(0)
      local exchange = pool.reads.exchange
      assert.equal(1, second:wait())
      local was_given_up = exchange.sent == 2 and exchange.finished == 0
      local channel = exchange.conn and exchange.conn.channel
      assert.equal(1000000, first:wait())
      if was_given_up then assert.is_false(channel:is_open()) end
      return was_given_up
    end)
  end)

  it("fail in time if the server does not answer", function()
    local between = proxy.start(server.address)
    finally(function() between:stop() end)
    open({ min_size = 0, max_size = 8, timeout = 0.1,
      translate = function() return between.address end }, between.address)
    -- After 0.2 s, which a pause can add up to, the pool reports an outage instead.
    attempts.until_undisturbed(function()
      between:pass()
      await_answer()
      local failures = {}
      at_once(MANY, function(i)
        if i == MANY then
          dqlite.sleep(0.05)
          return between:black_hole()
        end
        local value
        repeat value, failures[i] = pool:fetchval "SELECT b FROM t" until not value
      end)
      for i = 1, MANY - 1 do
        local err = failures[i]
        assert.is_true(err.kind == "timeout" or err.kind == "pool", tostring(err))
      end
    end, { margin = 0.05 })
    between:pass()
    await_answer()
  end)

  it("may give up before they have a connection", function()
    open { min_size = 0, max_size = 8, timeout = 0.2 }
    await_answer()
    local release, failed = hold(8), 0
    at_once(MANY, function()
      live.fails("pool", pool:fetchval "SELECT b FROM t")
      failed = failed + 1
      if failed == MANY then release() end
      await_answer()
    end)
  end)

  it("count among the calls that may wait", function()
    open { max_size = 4, backlog = 2 }
    assert(pool:fetchval "SELECT b FROM t")
    local release, refused = hold(4), 0
    at_once(10, function()
      local value, err = pool:fetchval "SELECT b FROM t"
      if value then return end
      assert.matches("calls are already waiting for one", live.fails("pool", value, err).message)
      refused = refused + 1
      if refused == 8 then release() end
    end)
    assert.equal(8, refused)
  end)

  it("do not wait for connections that their own coroutine holds", function()
    open { max_size = 4, timeout = live.FOREVER }
    assert(pool:fetchval "SELECT b FROM t")
    local function nest(depth)
      if depth == 0 then return pool:fetchval "SELECT 7" end
      return pool:with(function() return nest(depth - 1) end)
    end
    assert.equal(7, nest(4))
  end)

  it("are repeated if their connection is lost", function()
    open { max_size = 8 }
    assert(pool:fetchval "SELECT b FROM t")
    local cut = 0
    at_once(MANY, function(i)
      for k = 1, 30 do
        assert.equal("one", pool:fetchval "SELECT b FROM t")
        if i == 1 and k % 10 == 0 then
          for slot in pairs(pool.slots.all) do
            if slot.channel and slot.channel.stream then
              slot.channel.stream:interrupt "the spec has cut it"
              cut = cut + 1
            end
          end
        end
      end
    end)
    assert.is_true(cut > 0)
  end)
end)
