-- Reads of many coroutines that share a connection of a pool (dqlite.pool.sharing).
local dqlite = require "dqlite"
local live = require "spec.support.live"
local proxy = require "spec.support.proxy"
local state_of = require "dqlite.util.class".state_of

local MANY = 40 -- coroutines
local SLOW = [[WITH RECURSIVE c(x) AS (VALUES(1) UNION ALL SELECT x + 1 FROM c WHERE x < ?)
  SELECT count(*) FROM c]]

live.each("reads that share a connection", function(server)
  local pool

  local function open(opts, address)
    opts.database, opts.timeout = server.database, opts.timeout or 10
    pool = assert(dqlite.create_pool(address or server.address, opts))
    assert(pool:execute "CREATE TABLE t (a INTEGER PRIMARY KEY, b TEXT)")
    assert(pool:execute "INSERT INTO t VALUES (1, 'one'), (2, 'two')")
  end
  after_each(function() pool:close() end)

  -- Calls `fn` in so many coroutines at once, and raises its errors.
  local function at_once(n, fn)
    local tasks = {}
    for i = 1, n do tasks[i] = dqlite.spawn(fn, i) end
    for i = 1, n do tasks[i]:wait() end
  end

  it("get their own answers, each in its own form", function()
    open { max_size = 8 }
    local function check(i)
      for k = 1, 20 do
        assert.equal(i * k, pool:fetchval("\n  SELECT ? ", i * k))
        assert.same({ { a = 1, b = "one" } }, pool:fetch("SELECT * FROM t WHERE a = ?", { 1 }))
        assert.same({ { 2, "two" } }, pool:fetchall("SELECT a, b FROM t WHERE a = :a", { a = 2 }))
        assert.is_nil(pool:fetchone("SELECT a FROM t WHERE a = ?", 3))
        assert.same({ 1, 2 }, pool:fetchcol "SELECT a FROM t")
      end
    end
    check(1) -- now the text is known to be harmless
    local before = pool:stats()
    at_once(MANY, check)
    local stats = pool:stats()
    assert.is_true(stats.queries - before.queries >= MANY * 100)
    assert.equal(0, stats.query_errors)
    -- On a busy machine an answer may take so long that others do not wait behind it. But some do.
    assert.is_true(stats.acquires - before.acquires < MANY * 100)
  end)

  it("do so only where that is faster", function()
    open {}
    local function shared(callers)
      local before = pool:stats().acquires
      at_once(callers, function()
        for _ = 1, 50 do assert(pool:fetchval "SELECT b FROM t") end
      end)
      return 1 - (pool:stats().acquires - before) / (callers * 50)
    end
    assert.equal(0, shared(8))
    local has_threads = pool:with(function(conn)
      return conn:features().statement_tail and not state_of(conn).core:guard()
    end)
    local share = shared(MANY) -- on a busy machine, sharing may end early with any server
    assert.is_true(share > 0 and (share < 0.1 or not has_threads), share)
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

  -- A server before 1.18.3 does not answer anybody during a slow query.
  it("do not wait for a slow one", function()
    open { max_size = 8 }
    local answers_others = pool:with(function(conn) return conn:features().returning end)
    assert.equal(10, pool:fetchval(SLOW, 10))
    local longest, slow = 0, nil
    at_once(MANY, function(i)
      if i == MANY then
        local rows = answers_others and 1500000 or 150000
        slow = live.timed(function() assert.equal(rows, pool:fetchval(SLOW, rows)) end)
      end
      while not slow do
        local seconds, value = live.timed(function() return pool:fetchval "SELECT b FROM t" end)
        assert.equal("one", value)
        longest = math.max(longest, seconds)
      end
    end)
    assert.is_true(not answers_others or longest < slow / 2, longest)
  end)

  it("fail in time if the server does not answer", function()
    local between = proxy.start(server.address)
    finally(function() between:stop() end)
    open({ max_size = 8, timeout = 2, translate = function() return between.address end },
      between.address)
    assert(pool:fetchval "SELECT b FROM t")
    local failed = 0
    at_once(MANY, function(i)
      if i == MANY then
        dqlite.sleep(0.1)
        return between:black_hole()
      end
      local value, err, seconds
      repeat
        seconds = live.timed(function() value, err = pool:fetchval "SELECT b FROM t" end)
      until not value
      assert.is_true(err.kind == "timeout" or err.kind == "pool", tostring(err))
      assert.is_true(seconds < 3.5, seconds)
      failed = failed + 1
    end)
    assert.equal(MANY - 1, failed)
    between:pass()
    assert.equal("one", pool:fetchval "SELECT b FROM t")
  end)

  it("may give up before they have a connection", function()
    open { max_size = 8, timeout = 1 }
    assert(pool:fetchval "SELECT b FROM t")
    local held = {}
    for i = 1, 8 do held[i] = assert(pool:acquire()) end
    local reader = dqlite.spawn(at_once, MANY, function()
      live.fails("pool", pool:fetchval "SELECT b FROM t")
      assert.equal("one", pool:fetchval "SELECT b FROM t")
    end)
    dqlite.sleep(1.2)
    for i = 1, 8 do held[i]:release() end
    reader:wait()
  end)

  it("count among the calls that may wait", function()
    open { max_size = 4, backlog = 2, timeout = 2 }
    assert(pool:fetchval "SELECT b FROM t")
    local held, refused = {}, 0
    for i = 1, 4 do held[i] = assert(pool:acquire()) end
    at_once(10, function()
      local err = live.fails("pool", pool:fetchval "SELECT b FROM t")
      if err.message:find "calls wait for one already" then refused = refused + 1 end
    end)
    for i = 1, 4 do held[i]:release() end
    assert.equal(8, refused)
  end)

  it("do not wait for connections that their own coroutine holds", function()
    open { max_size = 4 }
    assert(pool:fetchval "SELECT b FROM t")
    local function nest(depth)
      if depth == 0 then return live.fails("pool", pool:fetchval "SELECT b FROM t") end
      return pool:with(function() return nest(depth - 1) end)
    end
    assert.matches("none can come back", nest(4).message)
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
