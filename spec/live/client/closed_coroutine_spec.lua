-- coroutine.close frees the write lock, without the garbage collector or another call.
-- Tags: #luv #host (the other loops' coroutines must not be closed or resumed)
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"

local close = rawget(coroutine, "close")

local INSERT = "INSERT INTO t VALUES (1)"

live.each("closing a coroutine frees the write lock", function(server)
  if not close then return pending "this Lua cannot close coroutines" end

  local conn, pool, other, is_stuck

  before_each(function()
    conn, other, is_stuck = server:connect(), server:connect { busy_timeout = 0 }, false
    pool = assert(dqlite.create_pool(server.address, server:options()))
    assert(conn:execute "CREATE TABLE t (a)")
    collectgarbage "stop"
  end)

  after_each(function()
    collectgarbage "restart"
    pool:close(0)
  end)

  local function hang()
    is_stuck = true
    coroutine.yield()
  end

  local function insert_and_hang(db)
    assert(db:execute(INSERT))
    hang()
  end

  local function start(fn)
    local thread = coroutine.create(fn)
    assert(coroutine.resume(thread))
    return thread
  end

  local function assert_rolled_back()
    eventually("the lock is free", function() return other:execute "INSERT INTO t VALUES (2)" end)
    assert.same({ 2 }, other:fetchcol "SELECT a FROM t")
  end

  local function many_then_hang(db)
    local count = 0
    db:executemany("INSERT INTO t VALUES (?)", function()
      count = count + 1
      return count < 20000 and { 1 } or hang()
    end)
  end

  local USES = {
    ["conn:transaction"] = function() conn:transaction(insert_and_hang) end,
    ["a nested transaction"] = function()
      assert(conn:begin())
      conn:transaction(insert_and_hang)
    end,
    ["conn:executemany"] = function() many_then_hang(conn) end,
    ["pool:transaction"] = function() pool:transaction(insert_and_hang) end,
    ["pool:once"] = function() pool:once("request", insert_and_hang) end,
    ["pool:executemany"] = function() many_then_hang(pool) end,
    ["pool:with"] = function()
      pool:with(function(borrowed) return borrowed:begin() and insert_and_hang(borrowed) end)
    end,
  }

  for name, use in pairs(USES) do
    it("in " .. name, function()
      local thread = start(use)
      eventually("it has written", function() return is_stuck end)
      assert(close(thread))
      assert_rolled_back()
      assert.equal(0, pool:stats().in_use)
    end)
  end

  local WAITS = {
    begin = function() conn:begin() end,
    transaction = function() conn:transaction(insert_and_hang) end,
    script = function() conn:script("BEGIN IMMEDIATE; " .. INSERT .. "; COMMIT") end,
  }

  for name, wait in pairs(WAITS) do
    it(("that %s is still waiting for"):format(name), function()
      assert(other:begin())
      assert(conn:ping())
      assert(close(start(wait)))
      assert.is_false(conn:is_open())
      assert(other:rollback())
      assert_rolled_back()
    end)
  end

  it("but leaves the connection open once the transaction has ended", function()
    local thread = start(function()
      assert(conn:transaction(function() return conn:execute(INSERT) end))
      hang()
    end)
    eventually("it has committed", function() return is_stuck end)
    assert(close(thread))
    assert.equal(1, conn:fetchval "SELECT count(*) FROM t")
  end)
end)
