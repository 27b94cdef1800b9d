-- Requests and replies over a stream under luv, on real sockets: with the methods of the stream,
-- and with the calls of a connection, most of which run in C.
-- Tags: #waits
local clock = require "spec.support.library_clock"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local fake_tcp = require "spec.support.fake.tcp"
local handles = require "spec.support.handles"
local luv = require "dqlite.loop.backend.luv"
local no_probes = require "spec.support.no_probes"
local patient = require "spec.support.patient"
local watchdog = require "spec.support.watchdog"

local HELLO = fake.frame("WELCOME", { heartbeat = 15000 })
local ONE = fake.rows { columns = { "a" }, { 1 } }
local BIG = 32 * 1024 * 1024 -- bytes, more than the socket buffers hold

local server, source

local function start()
  handles.settle()
  source = fake.server()
  server = fake_tcp.start(source)
end

local function stop() server:finish() end

local function in_time() return core.now() + watchdog.SECONDS end

-- Sets the frames with which the server answers.
local function answer_with(name, ...)
  local frames = { ... }
  source.answers[name] = function() return frames end
end

-- ---- a stream ----

-- Calls a function with a stream, and a session that has a request for it.
local function with_stream(fn)
  return function()
    dqlite.run(function()
      local stream = assert(luv.connect(server.address, in_time()))
      local session = core.session(2 * BIG)
      assert(session:send("CLIENT", { id = 1 }))
      fn(stream, session)
      stream:close()
    end)
  end
end

-- Sends, receives once, and returns the session's result.
local function ask(stream, session, deadline)
  local done, kind, reason = stream:send(session, deadline)
  if done then done, kind, reason = stream:recv(session, deadline) end
  if not done then return nil, kind, reason end
  return session:next()
end

setup(no_probes.install)
teardown(no_probes.remove)
after_each(clock.reset)

describe("a stream with a request", function()
  before_each(start)
  after_each(stop)

  it("sends it, and passes the reply to the session", with_stream(function(stream, session)
    local name, last, size = ask(stream, session, in_time())
    assert.same({ "WELCOME", true, #HELLO }, { name, last, size })
    assert.equal(15000, session:message().heartbeat)
    assert.equal(0, session:outstanding())
  end))

  it("waits for any time without a deadline", with_stream(function(stream, session)
    assert.equal("WELCOME", (ask(stream, session, math.huge)))
  end))

  it("receives a part of the reply", with_stream(function(stream, session)
    answer_with("CLIENT", HELLO:sub(1, 10))
    assert.same({ false, 0 }, { ask(stream, session, in_time()) })
    server:peer():write(HELLO:sub(11))
    assert(stream:recv(session, in_time()))
    assert.same({ "WELCOME", true, #HELLO }, { session:next() })
  end))

  it("sends until a reply arrives, and then the rest", with_stream(function(stream, session)
    assert(session:send("EXEC_SQL", { db = 0, sql = "DELETE FROM t --" .. ("x"):rep(BIG) }))
    assert(stream:send(session, in_time()))
    local left = session:pending()
    assert.is_true(left > 0 and left <= BIG + 100, left)
    while session:pending() > 0 do assert(stream:send(session, in_time())) end
    repeat
      local name = session:next()
    until name == "WELCOME" or not assert(stream:recv(session, in_time()))
  end))

  it("leaves it to the session to report an invalid answer", with_stream(
    function(stream, session)
      answer_with("CLIENT", ("\255"):rep(16))
      local name, kind = ask(stream, session, in_time())
      assert.same({ nil, "protocol" }, { name, kind })
    end))

  it("reports that the server has closed the connection", with_stream(function(stream, session)
    answer_with("CLIENT", "close")
    local name, kind, reason = ask(stream, session, in_time())
    assert.is_nil(name)
    assert.same({ "closed", "the server closed the connection" }, { kind, reason })
    name, kind = ask(stream, session, in_time())
    assert.same({ nil, "closed" }, { name, kind })
  end))

  it("ends at its deadline, after which the answer can still be awaited", with_stream(
    function(stream, session)
      source.answers.CLIENT = clock.let_time_out
      local name, kind, reason = ask(stream, session, core.now() + clock.HOUR)
      assert.is_nil(name)
      assert.same({ "timeout", "the deadline has passed" }, { kind, reason })
      server:peer():write(HELLO)
      assert(stream:recv(session, in_time()))
      assert.equal("WELCOME", (session:next()))
    end))

  it("checks once more if the loop was too busy to report in time", with_stream(
    function(stream, session)
      source.answers.CLIENT = function()
        clock.let_time_out() -- the loop notices this before it polls the socket
        return { HELLO }
      end
      assert.equal("WELCOME", (ask(stream, session, core.now() + clock.HOUR)))
    end))

  it("ends if it is interrupted or closed", with_stream(function(stream, session)
    answer_with "CLIENT"
    for _, method in ipairs { "interrupt", "close" } do
      local task = dqlite.spawn(function() stream[method](stream, "for a reason") end)
      local name, kind, reason = ask(stream, session, in_time())
      assert.is_nil(name)
      assert.equal("closed", kind)
      assert.matches(method == "close" and "another coroutine" or "for a reason", reason)
      task:wait()
    end
  end))

  it("is interrupted if something else resumes its coroutine", with_stream(
    function(stream, session)
      answer_with "CLIENT"
      local name, kind
      local thread = coroutine.create(function() name, kind = ask(stream, session, in_time()) end)
      coroutine.resume(thread)
      coroutine.resume(thread, "foreign")
      assert.same({ nil, "misuse" }, { name, kind })
    end))
end)

-- ---- the calls of a connection ----

local function with_connection(fn, opts)
  return function()
    dqlite.run(function()
      local conn = assert(dqlite.connect(server.address, patient(opts)))
      fn(conn)
      conn:close()
    end)
  end
end

-- Writes the second part once the client waits for it.
local function answer_in_parts(bytes, n)
  source.answers.QUERY_SQL = function(_, peer)
    dqlite.spawn(function()
      dqlite.sleep(0.005)
      peer:write(bytes:sub(n + 1))
    end)
    return { bytes:sub(1, n) }
  end
end

local function assert_fails(kind, ambiguous, conn, opts)
  local done, err = conn:execute("DELETE FROM t", opts and dqlite.options(opts))
  assert.is_nil(done)
  assert.same({ kind, ambiguous, true }, { err.kind, err.ambiguous, err.fatal })
  assert.is_false(conn:is_open())
  return err.message
end

describe("a call over a real socket", function()
  before_each(start)
  after_each(stop)

  it("waits for an answer that arrives in parts", with_connection(function(conn)
    for _, n in ipairs { 1, 8, 17, #ONE - 1 } do
      answer_in_parts(ONE, n)
      assert.equal(1, conn:fetchval "SELECT a FROM t")
    end
  end, { statement_cache = 0 }))

  it("waits for any time without a timeout", with_connection(function(conn)
    answer_in_parts(ONE, 3)
    assert.equal(1, conn:fetchval "SELECT a FROM t")
  end, { timeout = math.huge }))

  it("sends what the socket cannot take at once", with_connection(function(conn)
    answer_with("QUERY_SQL", ONE)
    assert.equal(1, conn:fetchval("SELECT a FROM t WHERE a = ?", ("x"):rep(BIG)))
    assert.equal(BIG, #source.sent[#source.sent].params[1])
  end))

  it("reports an invalid answer", with_connection(function(conn)
    answer_with("EXEC_SQL", ("\255"):rep(16))
    assert_fails("protocol", true, conn)
  end))

  it("reports that the server has closed the connection", with_connection(function(conn)
    answer_with("EXEC_SQL", "close")
    assert.matches("the server closed the connection", assert_fails("closed", true, conn))
  end))

  it("ends at its deadline", with_connection(function(conn)
    source.answers.EXEC_SQL = clock.let_time_out
    assert.matches("the deadline has passed",
      assert_fails("timeout", true, conn, { timeout = clock.HOUR }))
  end))

  it("checks once more if the loop was too busy to report in time", with_connection(
    function(conn)
      source.answers.QUERY_SQL = function()
        clock.let_time_out()
        return { ONE }
      end
      assert.equal(1, conn:fetchval("SELECT a FROM t", dqlite.options { timeout = clock.HOUR }))
    end))

  it("ends when another coroutine closes the connection", with_connection(function(conn)
    answer_with "EXEC_SQL"
    clock.shift(-clock.HOUR) -- a connection that has been idle would be pinged first
    local task = dqlite.spawn(function() conn:close() end)
    assert.matches("another coroutine", assert_fails("closed", true, conn))
    task:wait()
  end))

  it("raises if something else resumes its coroutine", with_connection(function(conn)
    answer_with "EXEC_SQL"
    local ok, raised
    local thread = coroutine.create(function()
      ok, raised = pcall(conn.execute, conn, "DELETE FROM t")
    end)
    coroutine.resume(thread)
    coroutine.resume(thread, "foreign")
    assert.is_false(ok)
    assert.equal("string", type(raised))
    assert.is_false(conn:is_open())
  end))
end)
