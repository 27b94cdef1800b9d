-- Coroutines that are never resumed again in the middle of a call, connections that another
-- coroutine closes, and user functions that raise.
-- Tags: #waits
local clock = require "spec.support.library_clock"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local fake = require "spec.support.fake"
local fake_tcp = require "spec.support.fake.tcp"
local handles = require "spec.support.handles"
local no_probes = require "spec.support.no_probes"
local patient = require "spec.support.patient"
local stderr = require "spec.support.stderr"

local close = rawget(coroutine, "close") -- Lua 5.4

local ALL = "SELECT a FROM t"
local DELETE = "DELETE FROM t WHERE a = ?"

local server, source

local function frame(value, more)
  return fake.rows { columns = { "a" }, { value }, more = more }
end

local function start()
  handles.settle()
  source = fake.server()
  server = fake_tcp.start(source)
  source:on(ALL, { frame(1, true), frame(2, true), frame(3) })
end

local function stop() server:finish() end

local function connect(opts)
  return assert(dqlite.connect(server.address, patient(opts)))
end

-- Answers a query in two parts: one now, the other on demand.
local function hold(text, first)
  local real, held = source.answers.QUERY_SQL, {}
  source.answers.QUERY_SQL = function(request, peer)
    if request.sql ~= text then return real(request, peer) end
    held.peer = peer
    return first
  end
  function held.release(...)
    held.peer:write(table.concat { ... })
  end
  return held
end

-- Runs functions in coroutines until they yield by themselves.
local function begin(count, fn)
  local reached, threads = 0, {}
  for i = 1, count do
    threads[i] = coroutine.create(function()
      fn(function()
        reached = reached + 1
        coroutine.yield "mine"
      end)
      error "it was resumed"
    end)
    assert(coroutine.resume(threads[i]))
  end
  eventually("the wait has begun", function() return reached == count end)
  return threads
end

-- Runs a function in a coroutine, then drops the coroutine. Returns a weak table that is empty
-- once it is collected. LuaJIT's collector may find a stale value in a register, and compiled code
-- keeps objects as constants. Therefore the coroutine is started in another one that ends, and
-- `collect` first runs the loop and discards compiled code.
local function abandon(fn, count)
  return dqlite.spawn(function()
    return setmetatable(begin(count or 1, fn), { __mode = "v" })
  end):wait()
end

local function collect(is_so)
  local other = connect()
  eventually("what was abandoned is collected", function()
    dqlite.spawn(function() end)
    assert(other:ping())
    if jit then jit.flush() end
    collectgarbage()
    if is_so then return is_so() end
    return server.peers == 1
  end)
  other:close()
  eventually("the connections are closed", function() return is_so or server.peers == 0 end)
end

local WAYS = {
  ["between two calls"] = function(pause)
    local conn = connect()
    assert(conn:fetch(ALL))
    pause()
    conn:ping()
  end,
  ["in the middle of rows"] = function(pause)
    for _ in connect():rows(ALL) do pause() end
  end,
  ["in the middle of a statement's rows"] = function(pause)
    for _ in assert(connect():prepare(ALL)):rows() do pause() end
  end,
  ["in transaction(fn)"] = function(pause)
    local conn = connect()
    conn:transaction(function()
      assert(conn:execute "DELETE FROM t")
      pause()
    end)
  end,
  ["in a nested transaction"] = function(pause)
    local conn = connect()
    conn:transaction(function()
      return conn:transaction(function()
        assert(conn:execute "DELETE FROM t")
        pause()
      end)
    end)
  end,
  ["in the middle of rows in a transaction"] = function(pause)
    local conn = connect()
    conn:transaction(function() for _ in conn:rows(ALL) do pause() end end)
  end,
  ["with a transaction's handle"] = function(pause)
    local conn = connect()
    local tx = assert(conn:begin())
    assert(conn:execute "DELETE FROM t")
    pause()
    tx:commit()
  end,
  ["in an iterator of executemany"] = function(pause)
    local i = 0
    connect():executemany(DELETE, function()
      i = i + 1
      if i == 3 then pause() end
      return { i }
    end)
  end,
  ["in an iterator of executemany with RETURNING"] = function(pause)
    local i = 0
    connect():executemany(DELETE .. " RETURNING a", function()
      i = i + 1
      if i == 3 then pause() end
      return { i }
    end)
  end,
}

setup(no_probes.install)
teardown(no_probes.remove)
after_each(clock.reset)

describe("a coroutine that is dropped", function()
  before_each(start)
  after_each(stop)

  for name, way in pairs(WAYS) do
    it(name .. " is collected, and its connection is closed", function()
      local text = stderr.of(dqlite.run, function()
        local left = abandon(way)
        assert.equal(1, server.peers)
        collect()
        assert.is_nil(left[1])
        eventually("nothing is watched", function() return handles.count "poll" == 0 end)
        local conn = connect()
        assert.equal(1, conn:fetchval(ALL))
        conn:close()
      end)
      assert.equal("", text)
      assert.same({}, source.applied)
    end)

    if close then
      it(name .. " and was closed before is collected, and its connection is closed", function()
        local text = stderr.of(dqlite.run, function()
          assert(close(begin(1, way)[1]))
          collect()
        end)
        assert.equal("", text)
        assert.same({}, source.applied)
      end)
    end
  end

  it("while the loop does not run has its connection closed when the loop runs again", function()
    dqlite.run(function() abandon(WAYS["in the middle of rows"]) end)
    collectgarbage()
    collectgarbage()
    assert.equal(1, server.peers)
    dqlite.run(collect)
  end)

  it("has the rest of its rows drained first", function()
    local held = hold(ALL, { frame(1, true), frame(2, true) })
    dqlite.run(function()
      local left = abandon(WAYS["in the middle of rows"])
      collect(function() return not left[1] end)
      dqlite.sleep(0.005)
      assert.is_falsy(held.peer.closed) -- waits for the rest
      held.release(frame(3, true))
      dqlite.sleep(0.005)
      assert.is_falsy(held.peer.closed)
      held.release(frame(4))
      eventually("the connections are closed", function() return server.peers == 0 end)
    end)
  end)

  it("has nothing drained if no answer is expected", function()
    source.answers.EXEC_SQL = clock.let_time_out
    dqlite.run(function()
      local conn = connect { timeout = clock.HOUR }
      local result, err = conn:execute "DELETE FROM t"
      assert.is_nil(result)
      assert.same({ "timeout", true }, { err.kind, err.ambiguous })
      eventually("the connections are closed", function() return server.peers == 0 end)
    end)
  end)

  it("leaves nothing behind, a hundred times in a row", function()
    dqlite.run(function()
      for _, name in ipairs { "between two calls", "in the middle of rows",
        "in transaction(fn)", "in an iterator of executemany" } do
        abandon(WAYS[name], 25)
      end
      assert.equal(100, server.accepted)
      collect()
    end)
    assert.same({}, source.applied)
  end)
end)

describe("a connection that outlives the coroutine of its call", function()
  before_each(start)
  after_each(stop)

  -- Ends the coroutine by an error, in the middle of an operation.
  local BROKEN = {
    ["in transaction(fn)"] = function(conn)
      conn:transaction(function()
        assert(conn:execute "DELETE FROM t")
        error("stop", 0)
      end)
    end,
    ["in an iterator of executemany"] = function(conn)
      local i = 0
      conn:executemany(DELETE, function()
        i = i + 1
        if i == 3 then error("stop", 0) end
        return { i }
      end)
    end,
    ["in a loop over rows"] = function(conn)
      for _ in conn:rows(ALL) do error("stop", 0) end
    end,
    ["in a nested transaction"] = function(conn)
      conn:transaction(function()
        conn:transaction(function()
          assert(conn:execute "DELETE FROM t")
          error("stop", 0)
        end)
      end)
    end,
  }
  for name, fn in pairs(BROKEN) do
    it("stays usable after an error that was raised " .. name, function()
      dqlite.run(function()
        local conn = connect()
        local task = dqlite.spawn(fn, conn)
        assert.same({ false, "stop" }, { pcall(task.wait, task) })
        assert.equal(1, conn:fetchval(ALL))
        assert.is_false(conn:in_transaction())
        assert(conn:execute "DELETE FROM u")
        conn:close()
      end)
      assert.same({ "DELETE FROM u" }, source.applied)
    end)
  end

  it("raises the error of a transaction's function unchanged", function()
    local raised = {}
    dqlite.run(function()
      local conn = connect()
      local ok, got = pcall(conn.transaction, conn, function() error(raised) end)
      assert.is_false(ok)
      assert.equal(raised, got)
      ok, got = pcall(conn.executemany, conn, DELETE, function() error(raised) end)
      assert.is_false(ok)
      assert.equal(raised, got)
      conn:close()
    end)
  end)

  if close then
    it("ends if that coroutine was closed between two calls of a transaction", function()
      dqlite.run(function()
        local conn = connect()
        assert(close(begin(1, function(pause)
          conn:transaction(function()
            assert(conn:execute "DELETE FROM t")
            pause()
          end)
        end)[1]))
        local result, err = conn:execute "DELETE FROM u"
        assert.is_nil(result)
        assert.same({ "closed", true, false }, { err.kind, err.retryable, err.ambiguous })
        assert.is_false(conn:is_open())
      end)
      assert.same({}, source.applied)
    end)

    it("ends if that coroutine was closed in an iterator of executemany", function()
      dqlite.run(function()
        local conn = connect()
        assert(close(begin(1, function(pause) conn:executemany(DELETE, pause) end)[1]))
        local result, err = conn:execute "DELETE FROM u"
        assert.is_nil(result)
        assert.equal("closed", err.kind)
      end)
      assert.same({}, source.applied)
    end)
  end
end)

describe("close by another coroutine", function()
  before_each(start)
  after_each(stop)

  it("makes a read fail as retryable, and a write as ambiguous", function()
    local asked
    local function keep_silent()
      asked = true
      return {}
    end
    source.answers.EXEC_SQL = keep_silent
    source:on("SELECT b FROM t", keep_silent)
    dqlite.run(function()
      for _, text in ipairs { "SELECT b FROM t", "DELETE FROM t" } do
        asked = false
        local conn = connect()
        local task = dqlite.spawn(function() return conn:execute(text) end)
        eventually("the server is asked", function() return asked end)
        local peer = server:peer()
        dqlite.spawn(function()
          dqlite.sleep(0.002)
          peer:close() -- otherwise the expected rows would be waited for
        end)
        assert.is_true(conn:close())
        local result, err = task:wait()
        assert.is_nil(result)
        assert.equal("closed", err.kind)
        assert.equal(text == "DELETE FROM t", err.ambiguous)
        assert.is_true(err.fatal)
        assert.matches("closed by another coroutine", err.message)
      end
    end)
  end)

  it("does not make the waiting call wait for the rest of its rows", function()
    local held = hold(ALL, { frame(1, true) })
    dqlite.run(function()
      local conn = connect()
      local ended = false
      local task = dqlite.spawn(function()
        local result, err = conn:fetch(ALL)
        ended = true
        return result, err
      end)
      eventually("the server is asked", function() return held.peer end)
      local closing = dqlite.spawn(function() return conn:close() end)
      eventually("it has ended", function() return ended end)
      assert.equal(1, server.peers)
      held.release(frame(2))
      assert.is_true(closing:wait())
      local result, err = task:wait()
      assert.is_nil(result)
      assert.same({ "closed", false }, { err.kind, err.ambiguous })
    end)
  end)

  it("makes the other coroutine's next call return an error, not raise one", function()
    dqlite.run(function()
      local conn = connect()
      local task = dqlite.spawn(function()
        dqlite.sleep(0.002)
        return conn:execute "DELETE FROM t"
      end)
      conn:close()
      local result, err = task:wait()
      assert.is_nil(result)
      assert.same({ "closed", true, true, false },
        { err.kind, err.fatal, err.retryable, err.ambiguous })
    end)
  end)

  it("in transaction(fn) makes the following calls fail, and the transaction, too", function()
    dqlite.run(function()
      local conn = connect()
      local inside = false
      local task = dqlite.spawn(function()
        return conn:transaction(function()
          assert(conn:execute "DELETE FROM t")
          inside = true
          eventually("the others are done", function() return not inside end)
          local result, err = conn:execute "DELETE FROM u"
          assert(result == nil and err.kind == "closed")
          return true
        end)
      end)
      eventually("the transaction is open", function() return inside end)
      conn:close()
      inside = false
      local result, err = task:wait()
      assert.is_nil(result)
      assert.same({ "closed", false }, { err.kind, err.ambiguous })
    end)
    assert.same({}, source.applied)
  end)

  it("by two coroutines at once returns to both", function()
    local held = hold(ALL, { frame(1, true) })
    dqlite.run(function()
      local conn = connect()
      conn:rows(ALL)()
      local first = dqlite.spawn(function() return conn:close() end)
      local second = dqlite.spawn(function() return conn:close() end)
      dqlite.sleep(0.001)
      held.release(frame(2))
      assert.is_true(first:wait())
      assert.is_true(second:wait())
    end)
  end)

  it("ends rows that the same coroutine reads", function()
    dqlite.run(function()
      local conn = connect()
      local next_row = conn:rows(ALL)
      next_row()
      conn:close()
      local ok, err = pcall(next_row)
      assert.is_false(ok)
      assert.equal("closed", err.kind)
    end)
  end)
end)
