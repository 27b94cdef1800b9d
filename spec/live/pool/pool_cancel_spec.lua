-- Coroutines that are closed while they use a pool must free their slots. Only Lua 5.4 can close
-- coroutines.
-- Tags: #luv #host (the other loops' coroutines must not be closed or resumed)
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local finalizers = require "spec.support.finalizers"
local live = require "spec.support.live"
local proxy = require "spec.support.proxy"
local stderr = require "spec.support.stderr"
local watchdog = require "spec.support.watchdog"

local close = rawget(coroutine, "close")

live.each("a coroutine that is closed", function(server)
  local between, pool, is_dead

  local function open(opts)
    between, is_dead = proxy.start(server.address), false
    opts.max_size, opts.timeout, opts.connect_timeout = 1, live.FOREVER, live.FOREVER
    opts.translate = function() return between.address end
    pool = assert(dqlite.create_pool(between.address, server:options(opts)))
  end

  after_each(function()
    if pool then pool:close(0) end
    if between then between:stop() end
    pool, between = nil, nil
  end)

  -- Closes a coroutine when its slot is in this state and the server does not answer.
  local function cancel(state, fn)
    local thread = coroutine.create(fn)
    assert(coroutine.resume(thread))
    eventually("it is stuck", function() return is_dead and pool:stats()[state] == 1 end)
    assert.equal("suspended", coroutine.status(thread))
    close(thread)
  end

  local function die()
    between:black_hole()
    live.hide_pause() -- otherwise a call might be stuck in a ping, before it has its slot
    is_dead = true
  end

  -- Checks that another coroutine gets a connection then, and that nothing is reported as a leak.
  local function check_free()
    between:pass()
    is_dead = false
    local text = stderr.of(function()
      eventually("the slot is free", function()
        finalizers.collect()
        return pool:stats().size == 0
      end)
    end)
    assert.equal("", text)
    assert.equal(1, pool:fetchval "SELECT 1")
    assert.equal(1, pool:stats().size)
  end

  if not close then return pending "frees its slot: this Lua cannot close coroutines" end

  it("while it connects frees its slot", function()
    open { min_size = 0 }
    die()
    cancel("connecting", function() pool:acquire() end)
    check_free()
  end)

  it("during init frees its slot #slow", function()
    local inits = 0
    open { min_size = 0, init = function(conn)
      inits = inits + 1
      if inits == 1 then die() end
      return conn:ping()
    end }
    cancel("connecting", function() pool:acquire() end)
    check_free()
    assert.equal(2, inits)
  end)

  local uses = {
    function() pool:fetchval "SELECT 1" end,
    function() pool:fetchval("SELECT 1", dqlite.options { timeout = live.FOREVER }) end,
    function() pool:pipeline { { "SELECT 1" } } end,
    function() pool:with(function(conn) conn:ping() end) end,
    function() pool:transaction(function(conn) conn:ping() end) end,
  }
  local FIRST_SCOPED = 4 -- reads do not wait for these uses, but get an extra connection

  it("during a call frees its slot", function()
    for _, use in ipairs(uses) do
      open {}
      die()
      cancel("in_use", use)
      check_free()
      pool:close(0)
      between:stop()
    end
  end)

  it("during a call of a pool with `setup` frees its slot", function()
    open { setup = function() return true end }
    die()
    cancel("in_use", uses[1])
    check_free()
  end)

  it("while its write waits for a connection writes nothing", function()
    open {}
    assert(pool:execute "CREATE TABLE t (a)")
    local held = assert(pool:acquire())
    local function insert(a) return pool:execute("INSERT INTO t VALUES (?)", a) end
    local thread = coroutine.create(insert)
    assert(coroutine.resume(thread, 1))
    local other = dqlite.spawn(insert, 2)
    eventually("both wait", function() return pool:stats().waiting == 2 end)
    close(thread)
    held:release()
    assert(other:wait())
    assert.same({ 2 }, pool:fetchcol "SELECT a FROM t")
  end)

  it("frees its slot at once for a waiting coroutine #slow", function()
    local function read(on) return on:fetchval("SELECT 2",
      dqlite.options { timeout = watchdog.SECONDS }) end
    open { acquire_timeout = watchdog.SECONDS }
    for i, use in ipairs(uses) do
      die()
      local thread = coroutine.create(use)
      assert(coroutine.resume(thread))
      local waiter = dqlite.spawn(function()
        if i >= FIRST_SCOPED then return pool:with(read) end
        return read(pool)
      end)
      eventually("it waits", function() return pool:stats().waiting == 1 end)
      close(thread)
      between:pass()
      assert.equal(2, waiter:wait())
    end
  end)

  it("while its connection is rolled back frees its slot #slow", function()
    open {}
    cancel("connecting", function()
      local conn = assert(pool:acquire())
      assert(conn:begin())
      die()
      conn:release()
    end)
    check_free()
  end)
end)
