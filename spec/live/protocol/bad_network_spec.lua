-- Servers behind a proxy that forwards slowly, stops forwarding, or resets connections.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"

local MIB = 1024 * 1024
local LARGE = dqlite.blob(("x"):rep(8 * MIB)) -- more than the sockets and the proxy can buffer

local INSERT = "INSERT INTO t VALUES (?)"

live.each("on a bad network", function(server)
  local front, conn, other

  local function connect()
    conn, front = server:connect_by_proxy()
    assert(conn:fetch "SELECT a FROM t")
  end

  before_each(function()
    other = server:connect()
    assert(other:execute "CREATE TABLE t (a)")
    connect()
  end)

  local function count()
    return other:fetchval "SELECT count(*) FROM t"
  end

  -- Checks a call that is meant to reach its deadline after it has begun to send.
  local function times_out(is_write, call)
    local err = live.with_short_timeout("the request is under way", function(timeout)
      local seconds, answer, err = live.timed(function() return call(timeout) end)
      live.fails("timeout", answer, err)
      assert.is_true(seconds >= timeout, seconds)
      assert.equal(not err.fatal, conn:is_open())
      front:stop() -- otherwise the loop would drain the rest for a while
      if err.fatal and (err.ambiguous or not is_write) then return err end
      connect()
    end)
    assert.same({ not is_write, is_write }, { err.retryable, err.ambiguous })
  end

  -- A deadline that restarted with each arriving byte would never pass.
  for _, bytes in ipairs { 20, 400 } do
    it(("a read has a single deadline, with %d bytes at a time"):format(bytes), function()
      times_out(false, function(timeout)
        front:drip(bytes, timeout / 10)
        return conn:fetch(live.NUMBERS .. "SELECT n FROM c", { 50000 },
          dqlite.options { timeout = timeout })
      end)
    end)
  end

  it("a write has a single deadline, with one byte at a time", function()
    times_out(true, function(timeout)
      front:drip(1, timeout / 10)
      return conn:execute(INSERT, { ("x"):rep(10000) }, dqlite.options { timeout = timeout })
    end)
  end)

  it("a write that is not forwarded ends at its deadline", function()
    times_out(true, function(timeout)
      front:black_hole()
      return conn:execute(INSERT, { LARGE }, dqlite.options { timeout = timeout })
    end)
    assert.equal(0, count())
  end)

  it("a read that is not forwarded ends at its deadline", function()
    times_out(false, function(timeout)
      front:black_hole()
      return conn:fetch("SELECT a FROM t WHERE a = ?", { LARGE },
        dqlite.options { timeout = timeout })
    end)
  end)

  -- Resets the connection in the middle of a call.
  -- @return the error
  local function is_cut(call)
    front:reset()
    front:cut_after(MIB)
    local err = live.fails("closed", call())
    assert.is_true(err.fatal)
    assert.is_false(conn:is_open())
    assert.is_true(live.fails("closed", conn:execute(INSERT, 1)).retryable)
    assert.equal(0, front:count())
    eventually("the lock is free", function() return (other:execute(INSERT, -1)) end)
    assert.equal(1, count())
    return err
  end

  it("a reset during an INSERT is reported, and nothing is repeated", function()
    local err = is_cut(function() return conn:execute(INSERT, LARGE) end)
    assert.same({ false, true }, { err.retryable, err.ambiguous })
    assert.equal(INSERT, err.sql)
  end)

  it("after a reset in a transaction, the INSERT is certainly not applied", function()
    local err = is_cut(function()
      return conn:transaction(function()
        assert(conn:execute(INSERT, 1))
        return conn:execute(INSERT, LARGE)
      end)
    end)
    assert.same({ true, false }, { err.retryable, err.ambiguous })
  end)

  it("after a reset during executemany, no set is applied", function()
    local err = is_cut(function() return conn:executemany(INSERT, { { 1 }, { LARGE } }) end)
    assert.same({ true, false }, { err.retryable, err.ambiguous })
  end)

  for _, begin in ipairs { "BEGIN", "BEGIN IMMEDIATE", "SAVEPOINT a" } do
    it("a transaction is rolled back when its socket ends: " .. begin, function()
      assert(conn:execute(begin))
      assert(conn:execute(INSERT, 1))
      assert.equal(1, conn:fetchval "SELECT count(*) FROM t")
      assert.equal(0, count())
      live.fails("busy", other:execute(INSERT, { -1 }, dqlite.options { busy_timeout = 0 }))
      front:cut()
      eventually("the lock is free", function() return (other:execute(INSERT, -1)) end)
      assert.same({ -1 }, other:fetchcol "SELECT a FROM t")
      local err = live.fails("closed", conn:execute "COMMIT")
      assert.is_true(err.fatal)
      assert.same({ -1 }, other:fetchcol "SELECT a FROM t")
    end)
  end
end)
