-- The luv loop over real sockets, with a server in the same process.
-- Tags: #waits
local clock = require "spec.support.library_clock"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local fake_tcp = require "spec.support.fake.tcp"
local handles = require "spec.support.handles"
local live = require "spec.support.live"
local no_probes = require "spec.support.no_probes"
local patient = require "spec.support.patient"
local state_of = require "dqlite.util.class".state_of
local stderr = require "spec.support.stderr"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local ALL = "SELECT a FROM t"

-- Counts the callbacks of all polls.
local poll_events = { count = 0 }

function poll_events.start()
  local methods = debug.getregistry().uv_poll.__index -- luv keeps the methods there
  local real = methods.start
  poll_events.count = 0
  methods.start = function(handle, events, callback)
    return real(handle, events, function(...)
      poll_events.count = poll_events.count + 1
      return callback(...)
    end)
  end
  function poll_events.stop() methods.start = real end
end

-- Shared by all tests: the server and the source of its answers.
local server, source

local function start()
  source = fake.server()
  server = fake_tcp.start(source)
end

local function stop() server:finish() end

local function connect(opts)
  return assert(dqlite.connect(server.address, patient(opts)))
end

local function frame(value, more)
  return fake.rows { columns = { "a" }, { value }, more = more }
end

local function frames(n, value)
  local list = {}
  for i = 1, n do list[i] = frame(value or i, i < n) end
  return list
end

setup(no_probes.install)
teardown(no_probes.remove)
after_each(clock.reset)

describe("connections under luv", function()
  before_each(start)
  after_each(stop)

  it("answer queries", function()
    dqlite.run(function()
      local conn = connect()
      assert.equal("luv", state_of(conn).channel.loop.name)
      assert.equal(1, conn:fetchval "SELECT 1")
      assert.equal(1, conn:execute("INSERT INTO t VALUES (1)").rows_affected)
      conn:close()
    end)
    assert.same({ "INSERT INTO t VALUES (1)" }, source.applied)
  end)

  it("share one timer, and have one poll each until they are closed", function()
    dqlite.run(function()
      local conns = {}
      for i = 1, 10 do conns[i] = connect() end
      assert.same({ 10, 1 }, { handles.count "poll", handles.count "timer" })
      for i = 1, 9 do conns[i]:close() end
      dqlite.sleep(0)
      assert.same({ 1, 1 }, { handles.count "poll", handles.count "timer" })
      assert.equal(1, conns[10]:fetchval "SELECT 1")
      conns[10]:close()
      conns[10]:close()
    end)
  end)

  it("do not keep the loop running while they are idle", function()
    local conn
    dqlite.run(function()
      conn = connect()
      assert.equal(1, conn:fetchval "SELECT 1")
    end)
    assert.is_false(uv.loop_alive())
    uv.run()
    assert.equal(1, dqlite.run(function() return conn:fetchval "SELECT 1" end))
    conn:close() -- needs no coroutine
    assert.is_false(conn:is_open())
  end)

  it("keep the loop running while they wait for an answer", function()
    source:on(ALL, frames(1, 7))
    local conn, value = dqlite.run(connect), nil
    coroutine.wrap(function() value = conn:fetchval(ALL) end)()
    assert.is_true(uv.loop_alive())
    uv.run()
    assert.equal(7, value)
    conn:close()
  end)

  it("return an error if they are lost, while the others continue", function()
    dqlite.run(function()
      local first = connect()
      local peer = server:peer()
      local second = connect()
      source:on(ALL, { "close" })
      local result, err = first:fetch(ALL)
      assert.is_nil(result)
      assert.equal("closed", err.kind)
      assert.is_true(peer.closed)
      assert.equal(1, second:fetchval "SELECT 1")
      second:close()
    end)
  end)

  it("return an error if they are reset during a call", function()
    dqlite.run(function()
      local conn = connect()
      source:on(ALL, function()
        server:peer():reset()
        return {}
      end)
      local result, err = conn:fetch(ALL)
      assert.is_nil(result)
      assert.equal("closed", err.kind)
      assert.is_false(conn:is_open())
    end)
  end)

  it("cause one callback if they are reset while idle, and the next call fails", function()
    dqlite.run(function()
      local conn = connect()
      poll_events.start()
      state_of(conn).channel.stream.watched = nil -- so that the poll is started again, and counted
      assert(conn:ping())
      local counted = poll_events.count
      server:peer():reset()
      dqlite.sleep(0.005)
      assert.is_true(poll_events.count - counted <= 1, poll_events.count)
      poll_events.stop()
      local result, err = conn:execute "DELETE FROM t"
      assert.is_nil(result)
      assert.equal("closed", err.kind)
    end)
  end)

  it("fail at their deadline", function()
    source:on(ALL, {})
    dqlite.run(function()
      local conn = connect { timeout = clock.HOUR }
      local started = core.now()
      local result, err = conn:fetchall(ALL, {}, dqlite.options { timeout = 0.02 })
      local took = core.now() - started
      assert.is_nil(result)
      assert.equal("timeout", err.kind)
      assert.is_true(took >= 0.02, took)
      server:peer():close() -- otherwise close would wait for the rest of the answer
      conn:close()
    end)
  end)

  it("of a hundred coroutines get their own answers", function()
    local right = 0
    dqlite.run(function()
      local tasks = {}
      for i = 1, 100 do
        tasks[i] = dqlite.spawn(function()
          local conn = connect()
          local text = ("SELECT %d"):format(i)
          source:on(text, frames(1, i))
          for _ = 1, 4 do
            assert.equal(i, conn:fetchval(text))
            right = right + 1
          end
          conn:close()
        end)
      end
      for i = 1, 100 do tasks[i]:wait() end
    end)
    assert.equal(400, right)
  end)

  it("are closed silently by the collector when they are dropped", function()
    local text = stderr.of(dqlite.run, function()
      for _ = 1, 5 do connect() end
      local function drop()
        local conn = connect()
        assert.equal(1, conn:fetchval "SELECT 1")
      end
      drop()
    end)
    handles.settle()
    assert.equal("", text)
    assert.same({}, handles.list())
    assert.equal(0, server.peers)
  end)
end)

describe("a reader of rows that pauses", function()
  before_each(start)
  after_each(stop)

  local big = dqlite.blob(("x"):rep(60000))

  it("causes no callbacks, although the server keeps sending", function()
    source:on(ALL, frames(100, big))
    dqlite.run(function()
      poll_events.start()
      local conn = connect()
      local next_row = conn:rows(ALL)
      next_row()
      dqlite.sleep(0.002)
      local counted = poll_events.count
      dqlite.sleep(0.05)
      assert.is_true(poll_events.count - counted <= 1, poll_events.count - counted)
      local n = 1
      for _ in next_row do n = n + 1 end
      poll_events.stop()
      assert.equal(100, n)
      conn:close()
    end)
  end)

  it("does not keep the loop running", function()
    source:on(ALL, frames(3))
    local conn, next_row
    dqlite.run(function()
      conn = connect()
      next_row = conn:rows(ALL)
      assert.equal(1, next_row().a)
    end)
    assert.is_false(uv.loop_alive())
    dqlite.run(function()
      assert.equal(2, next_row().a)
      conn:close()
    end)
  end)

  it("lets other coroutines run during a stream of frames", function()
    source:on(ALL, frames(150, big))
    dqlite.run(function()
      local conn, other = connect(), connect()
      local next_row = conn:rows(ALL)
      dqlite.sleep(0.01) -- the sockets' buffers are full
      local turns, answers, done = 0, 0, false
      dqlite.spawn(function()
        while not done do
          dqlite.sleep(0)
          turns = turns + 1
        end
      end)
      local asking = dqlite.spawn(function()
        while not done do
          assert.equal(1, other:fetchval "SELECT 1")
          answers = answers + 1
        end
      end)
      dqlite.sleep(0)
      local seen, longest, last = 0, 0, turns
      for _ in next_row do
        seen = seen + 1
        if turns ~= last then seen, last = 0, turns end
        longest = math.max(longest, seen)
      end
      done = true
      asking:wait()
      assert.is_true(longest <= 70, longest) -- 16 reads of up to 256 kB without a turn for others
      assert.is_true(turns >= 2 and answers >= 1, turns .. " " .. answers)
      conn:close()
      other:close()
    end)
  end)
end)

describe("a connection that the server resets under luv", function()
  it("fails, and prints nothing", function()
    local printed = subprocess.run [[
      local dqlite, source = require "dqlite", require "spec.support.fake".server()
      local server = require "spec.support.fake.tcp".start(source)
      dqlite.run(function()
        local conn = assert(dqlite.connect(server.address))
        function source.answers.QUERY_SQL(_, peer) peer:reset() end
        print(select(2, conn:fetchval "SELECT 1").kind)
        conn:close()
      end)
      server:stop()]]
    assert.equal("closed\n", printed)
  end)
end)

describe("a luv program", function()
  it("can exit while the library's handles are still closing", function()
    assert.same({ "", 0 }, { subprocess.run [[
      local dqlite, uv = require "dqlite", require "luv"
      local server = uv.new_tcp()
      server:bind("127.0.0.1", 0)
      server:listen(1, function() end)
      local address = "127.0.0.1:" .. server:getsockname().port
      dqlite.spawn(function()
        local stream = assert(require "dqlite.loop.backend.luv".connect(address, math.huge))
        -- Close callbacks run last, so the loop stops before it has closed the stream's handle.
        uv.new_idle():close(function()
          stream:close()
          uv.stop()
        end)
      end)
      uv.run()]] })
  end)
end)

describe("connecting under luv", function()
  before_each(start)
  after_each(stop)

  local function port()
    return server.address:match ":(%d+)$"
  end

  it("looks up host names", function()
    dqlite.run(function()
      local conn = assert(dqlite.connect("localhost:" .. port()))
      assert.equal(1, conn:fetchval "SELECT 1")
      conn:close()
    end)
  end)

  it("reports an unknown host name", function()
    dqlite.run(function()
      local conn, err = dqlite.connect("no.such.host.invalid:9001", { timeout = 5 })
      assert.is_nil(conn)
      assert.is_true(err.kind == "connect" or err.kind == "timeout", err.kind)
      assert.is_true(err.retryable)
    end)
    uv.run()
  end)

  it("tries every address of a name, and reports what happened at each", function()
    live.with_names({ "127.0.0.3", "::1", "127.0.0.1" }, function()
      dqlite.run(function()
        local conn = assert(dqlite.connect("many.test:" .. port()))
        assert.equal(1, conn:fetchval "SELECT 1")
        conn:close()
      end)
    end)
    live.with_names({ "127.0.0.3", "127.0.0.4" }, function()
      local _, err = dqlite.run(dqlite.connect, "many.test:" .. port())
      assert.equal("connect", err.kind)
      assert.matches("127.0.0.3: .*refused; 127.0.0.4: .*refused", err.message:lower())
    end)
  end)

  it("fails if nobody listens, and leaves nothing open", function()
    dqlite.run(function()
      for _, address in ipairs { "127.0.0.1:1", "/nowhere/at/all", "@nobody-listens-here" } do
        local conn, err = dqlite.connect(address)
        assert.is_nil(conn)
        assert.equal("connect", err.kind)
        assert.is_true(err.retryable)
      end
      assert.equal(0, handles.count "poll")
    end)
  end)

  it("fails in time if the server does not answer, and leaves nothing open", function()
    source.answers.OPEN = clock.let_time_out
    dqlite.run(function()
      local conn, err = dqlite.connect(server.address, { timeout = clock.HOUR })
      assert.is_nil(conn)
      assert.equal("timeout", err.kind)
    end)
  end)

  it("to a follower leaves nothing open", function()
    local asked = 0
    source.answers.LEADER = function()
      asked = asked + 1
      if asked == 3 then return clock.let_time_out() end -- both nodes have been tried by now
      return { fake.frame("SERVER", { id = "2", address = "127.0.0.1:1" }) }
    end
    dqlite.run(function()
      local conn, err = dqlite.connect(server.address, { timeout = clock.HOUR })
      assert.is_nil(conn)
      assert.equal("no_leader", err.kind)
      assert.matches("127.0.0.1:1: Connection refused", err.message)
    end)
  end)

  it("waits for an election", function()
    local asked = 0
    source.answers.LEADER = function()
      asked = asked + 1
      if asked < 3 then return { fake.frame("SERVER", { id = "0", address = "" }) } end
      return { fake.frame("SERVER", { id = "1", address = server.address }) }
    end
    dqlite.run(function() connect():close() end)
    assert.equal(4, asked) -- once it leads, with the opening
  end)
end)
