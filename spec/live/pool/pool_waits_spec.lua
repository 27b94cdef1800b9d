-- Waiting for a connection of a pool: in order, and out of the queue in every case.
-- Tags: #concurrent
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local finalizers = require "spec.support.finalizers"
local live = require "spec.support.live"
local proxy = require "spec.support.proxy"
local state_of = require "dqlite.util.class".state_of
local watchdog = require "spec.support.watchdog"

live.each("waiting for a connection of a pool", function(server)
  local pool, between

  local function open(opts)
    opts = server:options(opts)
    if between then opts.translate = function() return between.address end end
    pool = assert(dqlite.create_pool(between and between.address or server.address, opts))
    return pool
  end

  after_each(function()
    if pool then pool:close(0) end
    if between then between:stop() end
    pool, between = nil, nil
  end)

  local function waiting(n)
    eventually(n .. " wait", function() return pool:stats().waiting == n end)
  end

  it("serves coroutines in order", function()
    open { max_size = 2 }
    local held = { assert(pool:acquire()), assert(pool:acquire()) }
    local order, tasks = {}, {}
    for i = 1, 6 do
      tasks[i] = dqlite.spawn(function()
        local conn = assert(pool:acquire())
        order[#order + 1] = i
        dqlite.sleep(0)
        conn:release()
      end)
      waiting(i)
    end
    held[1]:release()
    held[2]:release()
    for i = 1, 6 do tasks[i]:wait() end
    assert.same({ 1, 2, 3, 4, 5, 6 }, order)
    assert.same({ 2, 0, 0 }, { pool:stats().size, pool:stats().waiting, pool:stats().in_use })
    assert.equal(6, pool:stats().waits)
  end)

  it("cannot be overtaken by a later coroutine when a connection is released", function()
    open { max_size = 1 }
    local held, order = assert(pool:acquire()), {}
    local first = dqlite.spawn(function()
      local conn = assert(pool:acquire())
      order[#order + 1] = "first"
      conn:release()
    end)
    waiting(1)
    held:release()
    local conn = assert(pool:acquire())
    order[#order + 1] = "second"
    conn:release()
    first:wait()
    assert.same({ "first", "second" }, order)
  end)

  it("ends at its deadline, and takes no slot", function()
    open { min_size = 0, max_size = 1, acquire_timeout = 0.05, timeout = live.FOREVER }
    local held = assert(pool:acquire { timeout = watchdog.SECONDS })
    local err = live.fails("pool", pool:acquire())
    assert.is_true(err.retryable)
    assert.matches("1 of 1 are in use", err.message, 1, true)
    live.fails("pool", pool:execute("SELECT 1", dqlite.options { timeout = 0.02 }))
    assert.same({ 0, 2 }, { pool:stats().waiting, pool:stats().timeouts })
    held:release()
    held = assert(pool:acquire { timeout = watchdog.SECONDS })
    assert.is_true(held:ping())
    held:release()
    assert.equal(1, pool:stats().connects)
  end)

  it("ends when its coroutine is closed", function()
    local close = rawget(coroutine, "close")
    open { max_size = 1 }
    local held = assert(pool:acquire())
    local gone = coroutine.create(function() pool:acquire() end)
    coroutine.resume(gone)
    assert.equal(1, pool:stats().waiting)
    local served = dqlite.spawn(function() return pool:fetchval "SELECT 1" end)
    waiting(2)
    if close then -- LuaJIT cannot close a coroutine; there, the deadline resumes it
      close(gone)
      assert.equal(1, pool:stats().waiting)
    else
      coroutine.resume(gone)
      assert.equal(1, pool:stats().waiting)
    end
    held:release()
    assert.equal(1, served:wait())
    assert.same({ 0, 0 }, { pool:stats().waiting, pool:stats().in_use })
  end)

  it("a coroutine that is closed while it connects frees its slot", function()
    local close = rawget(coroutine, "close")
    if not close then return pending "this Lua cannot close coroutines" end
    between = proxy.start(server.address)
    open { min_size = 0, max_size = 1 }
    between:black_hole()
    local thread = coroutine.create(function() pool:acquire() end)
    coroutine.resume(thread)
    local waiter = dqlite.spawn(function() return pool:fetchval "SELECT 1" end)
    waiting(1)
    close(thread)
    between:pass()
    assert.equal(1, waiter:wait())
    assert.same({ 1, 0 }, { pool:stats().size, pool:stats().in_use })
  end)

  it("a coroutine that is closed during a call frees its slot", function()
    local close = rawget(coroutine, "close")
    if not close then return pending "this Lua cannot close coroutines" end
    between = proxy.start(server.address)
    open { max_size = 1 }
    between:black_hole()
    local thread = coroutine.create(function() pool:fetchval "SELECT 1" end)
    coroutine.resume(thread)
    close(thread)
    between:pass()
    assert.equal(2, pool:fetchval "SELECT 2")
    assert.equal(1, pool:stats().size)
  end)

  it("a failed attempt to connect frees the slot for the next coroutine", function()
    between = proxy.start(server.address)
    open { min_size = 0, max_size = 1 }
    between:black_hole()
    local second = live.with_short_timeout("one waits while the other dials", function(timeout)
      local first = dqlite.spawn(function() return pool:acquire { timeout = timeout } end)
      local second = dqlite.spawn(function()
        return pool:stats().connecting == 1 and assert(pool:acquire())
      end)
      live.fails("timeout", first:wait())
      return pool:stats().waits + pool:stats().waiting > 0 and second
    end)
    between:pass()
    local conn = assert(second:wait())
    assert.is_true(conn:ping())
    conn:release()
    assert.equal(1, pool:stats().size)
  end)

  it("close wakes waiting coroutines at once", function()
    open { max_size = 1, timeout = live.FOREVER }
    local held = assert(pool:acquire())
    local tasks = {}
    for i = 1, 3 do tasks[i] = dqlite.spawn(function() return pool:acquire() end) end
    waiting(3)
    local closing = dqlite.spawn(function() return pool:close(live.FOREVER) end)
    for i = 1, 3 do
      local conn, err = tasks[i]:wait()
      assert.is_nil(conn)
      assert.same({ "pool", "the pool is closed" }, { err.kind, err.message })
    end
    assert.is_true(held:ping())
    held:release()
    assert.is_true(closing:wait())
    assert.equal(0, pool:stats().size)
  end)

  it("close waits for connections in use", function()
    open { max_size = 1 }
    local held = assert(pool:acquire())
    local first = dqlite.spawn(function() return pool:close(live.FOREVER) end)
    local second = dqlite.spawn(function() return pool:close(live.FOREVER) end)
    eventually("it is closed", function() return not pool:is_open() end)
    assert.is_true(held:ping())
    held:release()
    assert.is_true(first:wait())
    assert.is_true(second:wait())
    assert.equal(0, pool:stats().size)
  end)

  it("close closes connections that are still in use after its timeout", function()
    open { max_size = 1 }
    local late = assert(pool:acquire())
    local first = dqlite.spawn(function() return pool:close(0.05) end)
    local second = dqlite.spawn(function() return pool:close(0.05) end)
    assert.is_true(first:wait())
    assert.is_true(second:wait())
    live.fails("closed", late:ping())
    assert.is_true(late:release())
    assert.equal(0, pool:stats().size)
  end)

  it("a connection that is still being opened is not handed out", function()
    between = proxy.start(server.address)
    open { min_size = 0, max_size = 1 }
    between:black_hole()
    local dialling = dqlite.spawn(function() return pool:acquire() end)
    eventually("it dials", function() return pool:stats().connecting == 1 end)
    local closing = dqlite.spawn(function() return pool:close(live.FOREVER) end)
    eventually("the pool is closed", function() return not pool:is_open() end)
    between:pass()
    local conn, err = dialling:wait()
    assert.is_nil(conn)
    assert.equal("the pool is closed", err.message)
    assert.is_true(closing:wait())
    assert.equal(0, pool:stats().size)
    eventually("it is closed", function() return between:open_count() == 0 end)
  end)

  it("a slot that a dead coroutine held is given to the next one", function()
    open { max_size = 1 }
    local text = require "spec.support.stderr".of(function()
      local thread = coroutine.create(function()
        local conn = assert(pool:acquire())
        coroutine.yield()
        return conn
      end)
      coroutine.resume(thread)
      assert.equal(1, pool:stats().in_use)
      local waiter = dqlite.spawn(function() return pool:fetchval "SELECT 1" end)
      waiting(1)
      thread = nil -- luacheck: ignore
      eventually("it is served", function()
        finalizers.collect()
        return pool:stats().waiting == 0
      end)
      assert.equal(1, waiter:wait())
    end)
    assert.matches("collected without being released", text, 1, true)
  end)

  it("a connection that is released during another coroutine's call is closed", function()
    between = proxy.start(server.address)
    open { max_size = 1 }
    between:black_hole()
    local conn = assert(pool:acquire())
    local task = dqlite.spawn(function() return conn:fetchval "SELECT 1" end)
    eventually("it is called", function() return state_of(conn).channel:user() end)
    conn:release()
    local answer, err = task:wait()
    assert.is_nil(answer)
    assert.equal("closed", err.kind)
    between:pass()
    eventually("what is left is read", function() return pool:stats().size == 0 end)
    assert.is_true(pool:ping())
  end)
end)
