-- The cqueues loop over real sockets, with a server in the same process.
-- Tags: #waits
if not pcall(require, "cqueues") then return pending "the cqueues loop: needs cqueues" end

local auxlib = require "cqueues.auxlib"
local clock = require "spec.support.library_clock"
local collect = require "spec.support.finalizers".collect
local core = require "dqlite.core"
local cqueues = require "cqueues"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local handles = require "spec.support.handles"
local here = require "spec.support.beside_server"
local loop = require "dqlite.loop.backend.cqueues"
local no_probes = require "spec.support.no_probes"
local raises = require "spec.support.raises"
local state_of = require "dqlite.util.class".state_of
local stderr = require "spec.support.stderr"
local uv = require "luv"

local ALL = here.ALL
local run, connect, frames = here.run, here.connect, here.frames

local function fd_of(conn) return state_of(conn).channel.stream.sock:fd() end

-- Calls a function with the address of a listener whose queue is full, so that connecting takes
-- long.
local function with_full_queue(use)
  local deaf, fillers = handles.except(uv.new_tcp()), {}
  assert(deaf:bind("127.0.0.1", 0))
  assert(deaf:listen(0, function() end)) -- luv takes one that nobody accepts, no other
  local address = "127.0.0.1:" .. deaf:getsockname().port
  for i = 1, 5 do
    fillers[i] = core.socket()
    fillers[i]:connect(address)
    handles.settle()
  end
  local ok, err = pcall(use, address)
  deaf:close()
  for _, filler in ipairs(fillers) do filler:close() end
  handles.settle()
  assert(ok, err)
end

setup(no_probes.install)
teardown(no_probes.remove)
after_each(clock.reset)

describe("connections under cqueues", function()
  before_each(here.start)
  after_each(here.stop)

  it("answer queries", function()
    run(function()
      local conn = connect()
      assert.equal("cqueues", state_of(conn).channel.loop.name)
      assert.equal(1, conn:fetchval "SELECT 1")
      assert.equal(1, conn:execute("INSERT INTO t VALUES (1)").rows_affected)
      conn:close()
    end)
    assert.same({ "INSERT INTO t VALUES (1)" }, here.source.applied)
  end)

  it("of a hundred coroutines get their own answers", function()
    local right = 0
    run(function()
      local tasks = {}
      for i = 1, 100 do
        tasks[i] = dqlite.spawn(function()
          local conn = connect()
          local text = ("SELECT %d"):format(i)
          here.source:on(text, frames(1, i))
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

  it("of a pool serve a queued read even if every step of the controller is late", function()
    local pool = assert(run(dqlite.create_pool, here.server.address, { max_size = 1 }))
    local held, answer = assert(run(pool.acquire, pool)), nil
    here.controller:wrap(function() answer = { pool:fetchval "SELECT 1" } end)
    assert(here.controller:step(0))
    held:release()
    eventually("the read has ended", function()
      core.sleep(1.5 * require "dqlite.pool.sender".STALL_SECONDS)
      assert(here.controller:step(0))
      return answer
    end)
    run(pool.close, pool)
    assert.same({ 1 }, answer)
  end)

  it("that failed to open leave nothing to the next one with the same descriptor", function()
    with_full_queue(function(address)
      run(function()
        for _ = 1, 3 do
          local stream, kind = loop.connect(address, core.now() + 0.01)
          assert.same({ nil, "timeout" }, { stream, kind })
          local conn = connect()
          assert.equal(1, conn:fetchval "SELECT 1")
          conn:close()
        end
      end)
    end)
  end)

  it("fail at their deadline", function()
    here.source:on(ALL, {})
    run(function()
      local conn = connect { timeout = clock.HOUR }
      local began = core.now()
      local result, err = conn:fetchall(ALL, {}, dqlite.options { timeout = 0.02 })
      local took = core.now() - began
      assert.is_nil(result)
      assert.equal("timeout", err.kind)
      assert.is_true(took >= 0.02, took)
      here.hang_up()
      conn:close()
    end)
  end)

  it("return an answer that came in time, even if the program was busy until then", function()
    run(function()
      local conn = connect { timeout = clock.HOUR }
      local task = here.wait_in_vain(conn, "fetchval")
      here.answer_late(7)
      handles.turn(2) -- the server has sent it
      clock.let_time_out()
      assert.equal(7, task:wait()[1])
      conn:close()
    end)
  end)

  it("return an error if they are lost, and the controller continues", function()
    here.source:on(ALL, { "close" })
    run(function()
      local conn, other = connect(), connect()
      local result, err = conn:fetch(ALL)
      assert.is_nil(result)
      assert.equal("closed", err.kind)
      assert.equal(1, other:fetchval "SELECT 1")
      other:close()
    end)
  end)

  it("are closed silently by the collector when they are dropped", function()
    local text = stderr.of(run, function()
      for _ = 1, 5 do connect() end
      here.await_no_peers()
    end)
    assert.equal("", text)
    assert.equal(0, here.server.peers)
  end)

  it("are closed by the next controller if they are dropped while none runs", function()
    run(function() connect() end)
    here.renew()
    collect()
    assert.equal(1, here.server.peers)
    run(here.await_no_peers)
    assert.equal(0, here.server.peers)
  end)

  it("are drained first if they are dropped while rows are expected", function()
    here.source:on(ALL, function() return { frames(2)[1] } end)
    run(function()
      local conn = connect()
      assert.equal(1, conn:rows(ALL)().a)
      local closing = dqlite.spawn(conn.close, conn)
      dqlite.sleep(0.02)
      assert.equal(1, here.server.peers)
      here.server:peer():write(frames(2)[2])
      closing:wait()
      eventually("the connection is closed", function() return here.server.peers == 0 end)
    end)
  end)

  it("are drained silently if they are dropped while rows are read", function()
    here.source:on(ALL, function() return { frames(2)[1] } end)
    local text = stderr.of(run, function()
      local function begin() assert.equal(1, connect():rows(ALL)().a) end
      begin()
      dqlite.sleep(0) -- cqueues keeps what a coroutine has last waited for
      collect()
      dqlite.sleep(0.02)
      assert.equal(1, here.server.peers)
      here.server:peer():write(frames(2)[2])
      here.await_no_peers()
    end)
    assert.equal("", text)
  end)

  it("let other coroutines run during a stream of frames", function()
    here.source:on(ALL, frames(150, dqlite.blob(("x"):rep(60000))))
    run(function()
      local conn = connect()
      local next_row = conn:rows(ALL)
      dqlite.sleep(0.02) -- the sockets' buffers are full
      local turns, done = 0, false
      local turning = dqlite.spawn(function()
        while not done do
          dqlite.sleep(0)
          turns = turns + 1
        end
      end)
      dqlite.sleep(0)
      local most = 0
      for _ in next_row do
        most = math.max(most, state_of(conn).channel.stream.reads_since_yield)
      end
      done = true
      turning:wait()
      assert.is_true(most <= 16, most) -- receives without a turn for the others
      assert.is_true(turns >= 2, turns)
      conn:close()
    end)
  end)
end)

describe("a connection under cqueues during a call", function()
  before_each(here.start)
  after_each(here.stop)

  -- Returns the results of a task that must end within a few steps, without waiting for a timer.
  local function at_once(task)
    for _ = 1, 5 do dqlite.sleep(0) end
    assert.matches("ended", tostring(task))
    return task:wait()
  end

  it("can be closed by another coroutine", function()
    run(function()
      local conn = connect()
      local task = here.wait_in_vain(conn)
      conn:close()
      local answers = task:wait()
      assert.is_nil(answers[1])
      assert.equal("closed", answers[2].kind)
      assert.matches("closed by another coroutine", answers[2].message)
      here.hang_up()
    end)
  end)

  it("can be interrupted with a reason, which the error contains", function()
    run(function()
      local conn = connect()
      local task = here.wait_in_vain(conn)
      state_of(conn).channel:interrupt_for_new_leader "127.0.0.1:1"
      local answers = at_once(task)
      assert.equal("not_leader", answers[2].kind)
      assert.matches("127.0.0.1:1 is now the leader", answers[2].message)
      here.hang_up()
    end)
  end)

  -- Otherwise the controller would watch the old descriptor, or fail when it stops doing so.
  it("frees its descriptor for the next connection at once", function()
    run(function()
      for _ = 1, 5 do
        local conn = connect()
        local number, task = fd_of(conn), here.wait_in_vain(conn)
        state_of(conn).channel.stream:close() -- without draining first
        local other = connect()
        assert.equal(number, fd_of(other))
        assert.equal(1, other:fetchval "SELECT 1")
        assert.equal("closed", task:wait()[2].kind)
        assert.equal(1, other:fetchval "SELECT 1")
        other:close()
      end
    end)
  end)

  it("reports its end at once, even if the descriptor is already in use again", function()
    run(function()
      local conn = connect()
      local number, task = fd_of(conn), here.wait_in_vain(conn)
      local held = {}
      dqlite.spawn(function()
        state_of(conn).channel.stream:close()
        held[1] = core.socket()
        assert.is_false(held[1]:connect(here.server.address) == nil)
      end)
      assert.equal("closed", at_once(task)[2].kind)
      assert.equal(number, held[1]:fd())
      held[1]:close()
    end)
  end)

  it("continues when the controller is reset", function()
    run(function()
      local conn = connect()
      local task = here.wait_in_vain(conn, "fetchval")
      cqueues.reset()
      dqlite.sleep(0)
      here.answer_late(7)
      assert.equal(7, task:wait()[1])
      conn:close()
    end)
  end)
end)

describe("waits under cqueues", function()
  before_each(here.start)
  after_each(here.stop)

  it("end in order, whether they are signalled one by one or all at once", function()
    run(function()
      for _, pauses in ipairs { true, false } do
        local cond, order, tasks, begun = loop.cond(), {}, {}, 0
        for i = 1, 6 do
          tasks[i] = dqlite.spawn(function()
            begun = begun + 1
            assert.is_true(cond:wait())
            order[#order + 1] = i
          end)
        end
        repeat dqlite.sleep(0.001) until begun == 6
        assert.is_true(cond:is_awaited())
        for _ = 1, 6 do
          cond:signal()
          if pauses then dqlite.sleep(0) end
        end
        for i = 1, 6 do tasks[i]:wait() end
        assert.same({ 1, 2, 3, 4, 5, 6 }, order)
        assert.is_false(cond:is_awaited())
      end
    end)
  end)

  it("begin in the order of spawn", function()
    run(function()
      local order, tasks = {}, {}
      for i = 1, 6 do tasks[i] = dqlite.spawn(function() order[#order + 1] = i end) end
      assert.same({}, order)
      for i = 1, 6 do tasks[i]:wait() end
      assert.same({ 1, 2, 3, 4, 5, 6 }, order)
    end)
  end)

  it("for a signal end at once if there was one, or at their deadline", function()
    run(function()
      local cond = loop.cond()
      cond:signal()
      cond:signal()
      assert.is_true(cond:wait())
      local began = core.now()
      assert.is_false(cond:wait(began + 0.01))
      assert.is_true(core.now() - began >= 0.01)
      assert.is_false(cond:is_awaited())
      cond:signal()
      assert.is_true(cond:wait(0))
    end)
  end)

  it("are reported if a spawned function raises, and the controller continues", function()
    local text = stderr.of(run, function()
      loop.start(function() error "in a start" end)
      loop.background(function() error { 1 } end)
      dqlite.spawn(function() error "in a task" end)
      dqlite.sleep(0.001)
    end)
    assert.matches("dqlite: .-in a start\nstack traceback:", text)
    assert.matches("dqlite: a task failed: .-in a task", text)
    assert.equal(1, stderr.count(text, "in a start"))
  end)

  it("of a sleep take their time, and let others run", function()
    run(function()
      local began, order = core.now(), {}
      local sleeper = dqlite.spawn(function()
        order[#order + 1] = "asleep"
        dqlite.sleep(0.02)
        order[#order + 1] = "awake"
      end)
      dqlite.spawn(function() order[#order + 1] = "other" end)
      sleeper:wait()
      assert.same({ "asleep", "other", "awake" }, order)
      assert.is_true(core.now() - began >= 0.02)
    end)
  end)
end)

describe("under cqueues a call", function()
  before_each(here.start)
  after_each(here.stop)

  it("outside of a controller raises an error that says what to do", function()
    local conn = run(connect)
    raises("cq:wrap", function() conn:fetchval "SELECT 1" end)
    raises("cq:wrap", function() dqlite.connect(here.server.address, { loop = "cqueues" }) end)
    assert.equal(1, run(conn.fetchval, conn, "SELECT 1"))
    conn:close()
  end)

  it("that C code makes raises before anything is sent", function()
    run(function()
      local conn = connect()
      local sent = #here.source.sent
      local ok, message = pcall(table.sort, { 1, 2 }, function() return conn:ping() end)
      assert.is_false(ok)
      assert.matches("nothing can wait here: this function was called from C", message)
      assert.equal(sent, #here.source.sent)
      conn:close()
    end)
  end)

  it("that would block or run luv's loop raises", function()
    run(function()
      local opts = { loop = "blocking" }
      raises("freeze the running cqueues controller",
        function() dqlite.connect(here.server.address, opts) end)
      raises("would freeze the running cqueues controller", function() dqlite.run(print) end)
    end)
  end)

  it("can wait in a generator that passes the controller's values on", function()
    here.source:on(ALL, frames(3))
    run(function()
      local conn, seen = connect(), {}
      for a in auxlib.wrap(function()
        for row in conn:rows(ALL) do coroutine.yield(row.a) end
      end) do
        seen[#seen + 1] = a
      end
      assert.same({ 1, 2, 3 }, seen)
      conn:close()
    end)
  end)

  it("in another generator is interrupted when the generator continues", function()
    run(function()
      local conn, message = connect(), nil
      local generate = coroutine.wrap(function()
        message = select(2, pcall(conn.fetchval, conn, "SELECT 1"))
      end)
      assert.equal("userdata", type(generate()))
      generate()
      assert.matches("resumed by something other than.*cqueues.auxlib.wrap", message)
      assert.is_false(conn:is_open())
    end)
  end)

  it("is interrupted if another coroutine resumes it", function()
    here.source:on(ALL, {})
    run(function()
      local conn, message, thread = connect(), nil, nil
      here.controller:wrap(function()
        thread = coroutine.running()
        message = select(2, pcall(conn.fetchval, conn, ALL))
        coroutine.yield() -- now it belongs to nobody
      end)
      while not state_of(conn).channel.stream.wait.thread do dqlite.sleep(0) end
      assert(coroutine.resume(thread))
      assert.matches("resumed by something other than", message)
      assert.is_false(conn:is_open())
    end)
    -- the rest of the answer is drained in the background, which ends with the controller
    assert.equal(1, here.server.peers)
    here.renew()
    run(here.await_no_peers)
  end)
end)
