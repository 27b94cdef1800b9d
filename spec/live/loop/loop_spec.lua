-- Behaviour that depends on the loop: in which one a call waits, and what other coroutines do
-- meanwhile.

local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local finalizers = require "spec.support.finalizers"
local in_loop = require "spec.support.in_loop"
local live = require "spec.support.live"
local state_of = require "dqlite.util.class".state_of

local COUNT = live.ROWS

live.each("a connection", function(server)
  it("waits in the loop that fits its caller, or in the one that is given", function()
    assert.equal(live.loop, state_of(server:connect()).channel.loop.name)
    assert.equal(live.loop, server:session().channel.loop.name)
    assert.equal(live.loop, state_of(server:connect({ loop = in_loop.option })).channel.loop.name)
  end)

  -- Otherwise the generator would pass the loop's values to its caller.
  it("waits in a generator, or reports why it cannot", function()
    local conn = server:connect()
    local why
    local function yield_rows()
      for row in conn:rows(COUNT, 3) do coroutine.yield(row) end
    end
    local next_row = coroutine.wrap(live.is_concurrent and function()
      why = select(2, pcall(yield_rows))
    end or yield_rows) -- Lua 5.1 cannot yield inside pcall
    if not live.is_concurrent then
      for i = 1, 3 do assert.equal(i, next_row().n) end
      assert.is_nil(next_row())
      return
    end
    local row = next_row()
    if live.loop == "luv" or live.loop == "host" then
      local ok, message = pcall(function() return row.n end)
      assert.is_false(ok)
      assert.matches("do not call from a generator", message)
    else
      next_row()
      assert.matches("resumed by something other than", why)
    end
  end)

  it("lets other coroutines run while it waits, depending on the loop", function()
    local conn, other, during = server:connect(), server:connect(), nil
    local function ask() during = other:fetchval "SELECT 1" end
    local thread = live.is_concurrent and dqlite.spawn(ask)
    repeat assert.equal(1, conn:fetchval "SELECT 1") until during or not thread
    assert.equal(live.is_concurrent and 1 or nil, during)
    if thread then thread:wait() end
  end)
end)

if not live.is_concurrent then
  return pending "connections of several coroutines need a concurrent loop"
end

live.each("eight coroutines that write at once", function(server)
  local WRITERS = 8
  local INSERT = "INSERT INTO t VALUES (?, ?)"

  local WAYS = {
    execute = function(conn, ...) return conn:execute(INSERT, { ... }) end,
    RETURNING = function(conn, ...) return conn:fetch(INSERT .. " RETURNING n", { ... }) end,
    transaction = function(conn, ...)
      local writer, n = ...
      return conn:transaction(function() return conn:execute(INSERT, { writer, n }) end)
    end,
    executemany = function(conn, ...) return conn:executemany(INSERT, { { ... } }) end,
  }

  local function write(way, writer, rows)
    local conn = server:connect()
    for n = 1, rows do assert(way(conn, writer, n)) end
  end

  for name, way in pairs(WAYS) do
    it("lose nothing and see no failure: " .. name, function()
      local conn, tasks, rows = server:connect(), {}, 20
      assert(conn:execute "CREATE TABLE t (writer, n)")
      for i = 1, WRITERS do tasks[i] = dqlite.spawn(write, way, i, rows) end
      for i = 1, WRITERS do tasks[i]:wait() end
      assert.equal(WRITERS * rows,
        conn:fetchval "SELECT count(DISTINCT writer * 1000 + n) FROM t")
      assert.equal(WRITERS * rows, conn:fetchval "SELECT count(*) FROM t")
    end)
  end
end)

live.each("a connection that another coroutine uses", function(server)
  local conn, front, other

  before_each(function()
    other = server:connect()
    assert(other:execute "CREATE TABLE t (a)")
    conn, front = server:connect_by_proxy()
  end)

  -- Starts a call of `conn` in another coroutine, and holds back the answer.
  local function begin(fn, ...)
    front:hang_after(0)
    local task = dqlite.spawn(fn, ...)
    eventually("the call is under way", function() return state_of(conn).channel:user() end)
    return task
  end

  local function pack(...) return { n = select("#", ...), ... } end

  it("raises, and the other coroutine's call continues", function()
    local task = begin(conn.fetchval, conn, "SELECT 7")
    for _ = 1, 3 do
      assert.matches("in use by another coroutine",
        live.raises(function() conn:fetchval "SELECT 1" end))
    end
    front:pass()
    assert.equal(7, task:wait())
    live.usable(conn)
  end)

  it("can be closed: a read under way may be repeated", function()
    local task = begin(function() return pack(conn:fetchval "SELECT 7") end)
    conn:close()
    front:pass()
    local answers = task:wait()
    local err = live.fails("closed", answers[1], answers[2])
    assert.is_true(err.fatal)
    assert.is_true(err.retryable)
    assert.is_false(err.ambiguous)
  end)

  it("can be closed: a write under way is ambiguous, and leaves no lock", function()
    local function insert() return pack(conn:execute "INSERT INTO t VALUES (7)") end
    assert(insert()[1])
    live.hide_pause()
    local task = begin(insert)
    conn:close()
    front:pass()
    local answers = task:wait()
    local err = live.fails("closed", answers[1], answers[2])
    assert.is_true(err.ambiguous)
    assert.is_false(err.retryable)
    assert(other:execute "INSERT INTO t VALUES (1)")
  end)

  it("can be closed in a transaction, which is rolled back", function()
    local inserted = false
    local task = dqlite.spawn(function()
      return pack(conn:transaction(function()
        inserted = assert(conn:execute "INSERT INTO t VALUES (1)")
        front:hang_after(0)
        conn:fetchval "SELECT 7"
        return "not reached in good order"
      end))
    end)
    eventually("the INSERT is done", function() return inserted end)
    conn:close()
    front:pass()
    local answers = task:wait()
    local err = live.fails("closed", answers[1], answers[2])
    assert.is_false(err.ambiguous)
    assert(other:execute "INSERT INTO t VALUES (2)")
    assert.same({ 2 }, other:fetchcol "SELECT a FROM t")
  end)
end)

-- docs/internals/server-hazards.md, "Waiting" and "Requests that kill": closing during ROWS leaves
-- a connection to 1.18 for ever, and with it the write lock.
live.each("rows that the loop drains in the background", function(server)
  local other

  before_each(function()
    other = server:connect()
    assert(other:execute "CREATE TABLE t (a)")
  end)

  -- Connects without the helper, whose list would keep the connection alive.
  local function begin_rows(opts)
    local conn = assert(dqlite.connect(server.address, server:options()))
    assert(conn:begin())
    assert(conn:execute "INSERT INTO t VALUES (1)")
    local iterator = conn:rows(COUNT, { 100000 }, opts and dqlite.options(opts))
    iterator()
    live.fails("busy", other:execute("INSERT INTO t VALUES (2)",
      dqlite.options { busy_timeout = 0 }))
    return conn, iterator
  end

  local function assert_free()
    assert(other:execute "INSERT INTO t VALUES (3)")
    assert.same({ 3 }, other:fetchcol "SELECT a FROM t")
  end

  it("leave no lock when connection and iterator are dropped", function()
    begin_rows()
    finalizers.collect()
    assert_free()
  end)

  it("leave no lock when the coroutine that reads them is dropped", function()
    local function read_some()
      local conn, iterator = begin_rows()
      local thread = coroutine.create(function()
        for _ in iterator do coroutine.yield(conn) end
      end)
      assert(coroutine.resume(thread))
    end
    read_some()
    finalizers.collect()
    assert_free()
  end)

  if not in_loop.module().background then
    return pending "leave no lock after a timeout: this loop has no background"
  end

  it("leave no lock after a timeout, even before the connection is closed", function()
    local conn = begin_rows()
    eventually("a timeout has ended the connection", function()
      live.fails("timeout", conn:fetch(COUNT, { 200000 }, dqlite.options { timeout = 0.01 }))
      return not conn:is_open()
    end)
    assert_free()
    conn:close()
  end)
end)
