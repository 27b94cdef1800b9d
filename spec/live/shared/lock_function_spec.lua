-- A function that holds a lock, while that lock is lost, or its pool is overloaded or closed.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local raises = require "spec.support.raises"

local NOW, LONG = { timeout = 0 }, { ttl = live.FOREVER, timeout = live.FOREVER }

local function insert(client) return client:execute "INSERT INTO t VALUES (1)" end

live.each("the function of a lock", function(server)
  local pool, other

  before_each(function()
    pool = assert(dqlite.create_pool(server.address, server:options { max_size = 1 }))
    other = assert(dqlite.create_pool(server.address, server:options()))
    assert(other:execute "CREATE TABLE t (a)")
  end)

  after_each(function()
    pool:close(0)
    other:close(0)
  end)

  local function expire() assert(other:execute "UPDATE dqlite_dict SET expires = 1") end

  local function take_over()
    expire()
    return assert(other:lock("a", NOW))
  end

  for name, lose in pairs {
    ["another caller holds it"] = take_over,
    ["another caller has held it"] = function() assert(take_over():unlock()) end,
    ["its table is gone"] = function() assert(other:execute "DROP TABLE dqlite_dict") end,
  } do
    it("is reported to have run without the lock if " .. name, function()
      local err = live.fails("lost", pool:lock("a", lose))
      assert.matches("lock 'a' was lost while its function ran", err.message)
      assert.same({ false, false }, { err.retryable, err.ambiguous })
    end)
  end

  it("raises that on a strict pool, and leaves the other's lock alone", function()
    raises("function ran", function() pool:strict():lock("a", take_over, NOW) end)
    assert.same({ nil, "timeout" }, { pool:lock("a", NOW) })
  end)

  it("keeps its own failure", function()
    assert.same({ nil, "mine" }, { pool:lock("a", function()
      take_over():unlock()
      return nil, "mine"
    end) })
    assert.has_error(function()
      pool:lock("a", function() error(take_over() and "mine", 0) end)
    end, "mine")
  end)

  it("succeeds if the lock has merely expired, or if it has unlocked it itself", function()
    assert.is_true(pool:lock("a", expire))
    assert.is_true(pool:lock("a", function(lock)
      assert(lock:unlock())
      live.advance_clock(31)
      return other:lock("a", NOW) and true
    end))
  end)

  it("is reported to have run without the lock although it has unlocked it itself", function()
    live.fails("lost", pool:lock("a", function(lock) return take_over() and lock:unlock() end))
  end)

  it("is reported to have run without the lock if that may have expired unnoticed", function()
    live.fails("lost", pool:lock("a", function()
      pool:close(0)
      live.advance_clock(301)
    end, { ttl = 300 }))
  end)

  it("succeeds beyond its ttl if it was renewed, although the unlock fails", function()
    assert.is_true(pool:lock("a", function(lock)
      local taken_at = lock.renewal.confirmed_at
      live.advance_clock(301)
      eventually("it is renewed", function()
        return pool:ping() and lock.renewal.confirmed_at > taken_at
      end)
      return pool:close(0)
    end, { ttl = 300 }))
  end)

  it("succeeds if the unlock fails", function()
    assert.is_true(pool:lock("a", function() return pool:close(0) end, LONG))
    assert.same({ nil, "timeout" }, { other:lock("a", NOW) })
  end)

  it("may close the pool, which takes effect when it has ended", function()
    assert(pool:lock("a", function()
      assert(pool:lock("b", function() return pool:close(live.FOREVER) end, LONG))
      return insert(pool)
    end, LONG))
    assert.equal(0, pool:stats().size)
    live.fails("pool", insert(pool))
    assert(other:lock("a", NOW) and other:lock("b", NOW))
  end)

  it("does not wait for itself if it closes the pool after a renewal", function()
    assert(pool:lock("a", function(lock)
      assert(lock:renew() and pool:close(0.05))
      return insert(pool)
    end, LONG))
    assert(other:lock("a", NOW))
  end)

  it("has its lock released although its own unlock was refused", function()
    assert(pool:lock("a", function(lock)
      assert(other:execute [[CREATE TRIGGER refuse BEFORE DELETE ON dqlite_dict
        BEGIN SELECT RAISE(ABORT, 'refused'); END]])
      live.fails("constraint", lock:unlock())
      return other:execute "DROP TRIGGER refuse"
    end, LONG))
    assert(other:lock("a", NOW))
  end)

  it("fails to unlock at once if its caller has the pool's only connection", function()
    local own = assert(dqlite.create_pool(server.address,
      server:options { max_size = 1, backlog = 0, timeout = live.FOREVER }))
    finally(function() own:close(0) end)
    local lock = assert(own:lock "a")
    own:with(function() live.fails("pool", lock:unlock()) end)
  end)

  if not live.is_concurrent then return pending "other callers: the loop runs none" end

  local function reopen(opts)
    pool:close(0)
    opts.max_size = 1
    pool = assert(dqlite.create_pool(server.address, server:options(opts)))
  end

  -- Another caller keeps the pool's connection, and two more wait for it, until `is_over` is true.
  -- Returns their tasks. Each of the two returns whether the lock was free by its turn.
  local function overload(is_over)
    local function keep() eventually("the overload is over", is_over) end
    local tasks = { dqlite.spawn(pool.with, pool, keep) }
    eventually("the connection is in use", function() return pool:stats().in_use == 1 end)
    for i = 2, 3 do
      tasks[i] = dqlite.spawn(pool.with, pool, function(conn)
        return conn:fetchval "SELECT count(*) FROM dqlite_dict WHERE key = 'a'" == 0
      end)
    end
    eventually("two calls wait", function() return pool:stats().waiting == 2 end)
    return tasks
  end

  local function is_released()
    return other:fetchval "SELECT count(*) FROM dqlite_dict WHERE key = 'a'" == 0
  end

  it("has its lock released ahead of a full backlog", function()
    reopen { backlog = 2 }
    local tasks = assert(pool:lock("a", function() return overload(is_released) end, LONG))
    assert.same({ true, true }, { tasks[2]:wait(), tasks[3]:wait() })
  end)

  it("is reported to have lost its lock although the backlog is full", function()
    reopen { backlog = 2 }
    local tasks, is_over
    live.fails("lost", pool:lock("a", function()
      take_over()
      tasks = overload(function() return is_over end)
    end, LONG))
    is_over = true
    tasks[3]:wait()
  end)

  it("has its lock released after more than acquire_timeout", function()
    reopen { acquire_timeout = 0.05 }
    local lock = eventually("the lock is taken", function() return pool:lock("a", LONG) end)
    local conn = eventually("a connection is free", function() return pool:acquire() end)
    local unlock = dqlite.spawn(lock.unlock, lock)
    dqlite.sleep(0.2)
    conn:release()
    assert(unlock:wait())
    assert(other:lock("a", NOW))
  end)

  it("has its lock released after more than busy_timeout", function()
    reopen { busy_timeout = 0.05 }
    local lock = assert(pool:lock("a", LONG))
    local unlock = assert(other:transaction(function(conn)
      local task = insert(conn) and dqlite.spawn(lock.unlock, lock)
      dqlite.sleep(0.2)
      return task
    end))
    assert(unlock:wait())
    assert(other:lock("a", NOW))
  end)

  -- Starts a function that goes on with `fn` once the pool is being closed.
  local function start(name, fn)
    local has_begun = false
    local job = dqlite.spawn(pool.lock, pool, name, function(lock)
      has_begun = true
      eventually("the pool is being closed", function() return not pool:is_open() end)
      return fn(lock)
    end, LONG)
    eventually("the function runs", function() return has_begun end)
    return job
  end

  it("is awaited by close, and can use the pool until it ends", function()
    local jobs = {}
    for i = 1, 40 do
      jobs[i] = start("job " .. i, function(lock)
        assert(insert(pool) and lock:transaction(insert) and pool:fetch "SELECT * FROM t")
        assert(dqlite.spawn(lock.renew, lock):wait())
        assert(dqlite.spawn(lock.transaction, lock, insert):wait())
        return pool:lock("nested " .. i, function() return i end)
      end)
    end
    local second = dqlite.spawn(pool.close, pool, live.FOREVER)
    assert(pool:close(live.FOREVER) and second:wait())
    assert.same({ 0, 0, 120 }, { pool:stats().size,
      other:fetchval "SELECT count(*) FROM dqlite_dict", other:fetchval "SELECT count(*) FROM t" })
    for i, job in ipairs(jobs) do assert.equal(i, (job:wait())) end
  end)

  it("can wait for a second lock while the pool is being closed", function()
    local held = assert(other:lock("b", LONG))
    local job = start("a", function()
      local before = pool:stats().queries
      assert.same({ nil, "timeout" }, { pool:lock("b", { timeout = 0.3 }) })
      assert.is_true(pool:stats().queries - before < 40) -- it pauses between attempts
      dqlite.spawn(function()
        eventually("it has reserved its turn", function()
          return other:fetchval "SELECT 1 FROM dqlite_dict WHERE dict = 'dqlite.turns'"
        end)
        held:unlock()
      end)
      return pool:lock("b", function() return insert(pool) end, LONG)
    end)
    assert(pool:close(live.FOREVER))
    assert(job:wait())
  end)

  it("keeps the pool open for no other caller", function()
    local waiter
    local job = start("a", function()
      live.fails("pool", waiter:wait())
      for _, call in ipairs { insert, pool.acquire, function() return pool:fetch "SELECT 1" end,
        function() return pool:lock("b", error) end } do
        assert(insert(pool))
        assert.equal("the pool is closed", select(2, dqlite.spawn(call, pool):wait()).message)
      end
    end)
    waiter = dqlite.spawn(pool.lock, pool, "a", error, LONG)
    eventually("the waiter has reserved its turn", function()
      return other:fetchval "SELECT 1 FROM dqlite_dict WHERE dict = 'dqlite.turns'"
    end)
    assert(pool:close(live.FOREVER) and job:wait())
    assert(other:lock("a", NOW))
  end)

  it("goes on waiting for a connection when the pool is closed, unlike others", function()
    local conn
    local job = dqlite.spawn(pool.lock, pool, "a", function(lock)
      conn = assert(pool:acquire())
      return lock:transaction(insert)
    end, LONG)
    eventually("it waits", function() return conn and pool:stats().waiting == 1 end)
    local outsider = dqlite.spawn(pool.with, pool, insert)
    eventually("both wait", function() return pool:stats().waiting == 2 end)
    local closing = dqlite.spawn(pool.close, pool, live.FOREVER)
    assert.equal("the pool is closed", select(2, outsider:wait()).message)
    conn:release()
    assert(job:wait())
    assert(closing:wait())
  end)

  it("shares no connection with others, even one that was in use during close", function()
    local conn
    local job = start("a", function()
      conn:release()
      live.fails("pool", dqlite.spawn(insert, pool):wait())
    end)
    conn = assert(pool:acquire())
    assert(pool:close(live.FOREVER) and job:wait())
  end)

  it("keeps its lock if it outlasts the timeout of close", function()
    local is_closed = false
    local job = start("a", function()
      eventually("close has returned", function() return is_closed end)
      return insert(pool)
    end)
    is_closed = pool:close(0.05)
    live.fails("pool", job:wait())
    assert.same({ nil, "timeout" }, { other:lock("a", NOW) })
  end)

  if rawget(coroutine, "close") and os.getenv "DQLITE_LOOP" == "luv" then
    it("has its lock released before close returns, if its coroutine was closed", function()
      local thread
      coroutine.wrap(pool.lock)(pool, "a", function()
        thread = coroutine.running()
        coroutine.yield()
      end, LONG)
      eventually("the lock is held", function() return thread end)
      assert(rawget(coroutine, "close")(thread))
      pool:close(live.FOREVER)
      assert(other:lock("a", NOW))
    end)
  end
end)
