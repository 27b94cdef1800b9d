-- Several cqueues controllers, and those of a forked process.
-- Tags: #waits
if not pcall(require, "cqueues") then return pending "several controllers: needs cqueues" end

local beside_luv = require "spec.support.beside_luv"
local clock = require "spec.support.library_clock"
local eventually = require "spec.support.eventually"
local no_probes = require "spec.support.no_probes"
local state_of = require "dqlite.util.class".state_of
local subprocess = require "spec.support.subprocess"
local collect = require "spec.support.finalizers".collect
local core = require "dqlite.core"
local cqueues = require "cqueues"
local dqlite = require "dqlite"
local here = require "spec.support.beside_server"
local loop = require "dqlite.loop.backend.cqueues"
local loops = require "dqlite.loop"
local raises = require "spec.support.raises"
local stderr = require "spec.support.stderr"
local watchdog = require "spec.support.watchdog"

local ALL = here.ALL
local run, connect = here.run, here.connect

-- Whatever is held up by a call with these options stays so.
local ENDLESS = { timeout = clock.HOUR, connect_timeout = clock.HOUR }

local function fd_of(conn) return state_of(conn).channel.stream.sock:fd() end

setup(no_probes.install)
teardown(no_probes.remove)

describe("several controllers", function()
  local second

  before_each(function()
    here.start()
    second = beside_luv.new()
  end)

  after_each(function()
    assert.equal(0, beside_luv.close(second))
    here.stop()
  end)

  local function step_until(what, is_so)
    eventually(what, function()
      second:step(0)
      return is_so()
    end)
  end

  it("can use a connection in turn", function()
    local conn = run(connect)
    for i = 1, 6 do
      local value = beside_luv.run(i % 2 == 0 and here.controller or second, function()
        return conn:fetchval "SELECT 1"
      end)
      assert.equal(1, value)
    end
    conn:close() -- outside of any controller
    assert.is_false(conn:is_open())
  end)

  it("both forget a descriptor that is closed in one of them, or outside", function()
    local function close_here(conn) conn:close() end
    for _, close in ipairs { function(conn) run(close_here, conn) end, close_here } do
      local conn = run(connect)
      local number = fd_of(conn)
      assert.equal(1, beside_luv.run(second, conn.fetchval, conn, "SELECT 1"))
      close(conn)
      local other = beside_luv.run(second, connect)
      assert.equal(number, fd_of(other))
      assert.equal(1, run(other.fetchval, other, "SELECT 1"))
      assert.equal(1, beside_luv.run(second, other.fetchval, other, "SELECT 1"))
      run(other.close, other)
    end
  end)

  it("do not run the calls of a connection on luv's loop", function()
    local conn = dqlite.run(connect)
    for _ = 1, 2 do
      assert.matches("this coroutine runs in a cqueues controller", run(function()
        return select(2, pcall(conn.fetchval, conn, "SELECT 1"))
      end))
    end
    assert.equal(1, dqlite.run(conn.fetchval, conn, "SELECT 1"))
    dqlite.run(conn.close, conn)
  end)

  it("can be nested", function()
    assert.equal(1, run(function()
      local inner, value = cqueues.new(), nil
      inner:wrap(function()
        local conn = connect()
        value = conn:fetchval "SELECT 1"
        conn:close()
      end)
      assert(inner:loop())
      inner:close()
      return value
    end))
  end)

  it("can wake each other's coroutines", function()
    local cond, order = loop.cond(), {}
    second:wrap(function()
      order[#order + 1] = tostring(cond:wait(core.now() + clock.HOUR))
    end)
    second:step(0)
    run(function() cond:signal() end)
    step_until("it is woken", function() return order[1] end)
    assert.same({ "true" }, order)
  end)

  it("can be closed during a call, which is then interrupted", function()
    local conn = run(connect)
    here.source:on(ALL, {})
    second:wrap(function() conn:fetchall(ALL) end)
    local stream = state_of(conn).channel.stream
    step_until("the call waits", function() return stream.wait.thread end)
    run(function() raises("in use by another coroutine", function() conn:ping() end) end)
    second:close()
    second = beside_luv.new()
    local done, err = run(conn.ping, conn)
    assert.is_nil(done)
    assert.equal("closed", err.kind)
    assert.matches("was interrupted", err.message)
    here.hang_up()
    run(conn.close, conn)
  end)

  it("leave the search for the leader to others when they are closed", function()
    local answers = here.source.answers
    local leader = answers.LEADER
    answers.LEADER = {}
    local cluster = assert(dqlite.cluster({ here.server.address }, ENDLESS))
    second:wrap(function() cluster:connect() end)
    step_until("the search has begun", function() return here.server.peers > 0 end)
    second:close()
    second = beside_luv.new()
    answers.LEADER = leader
    run(function() assert(cluster:connect { timeout = watchdog.SECONDS }):close() end)
  end)

  it("lose no signal when they are closed", function()
    local cond, log = loop.cond(), {}
    second:wrap(function() cond:wait() end)
    second:step(0)
    here.controller:wrap(function() log[1] = cond:wait(core.now() + clock.HOUR) end)
    here.controller:step(0)
    second:close()
    second = beside_luv.new()
    run(function()
      cond:signal()
      eventually("it is woken", function() return log[1] ~= nil end)
    end)
    assert.same({ true }, log)
  end)

  it("return the connections of a pool when they are closed", function()
    local pool = assert(run(dqlite.create_pool, here.server.address, { max_size = 1 }))
    local is_acquired = false
    second:wrap(function()
      local conn = assert(pool:acquire())
      is_acquired = true
      dqlite.sleep(clock.HOUR)
      conn:release()
    end)
    step_until("it has a connection", function() return is_acquired end)
    assert.equal(1, pool:stats().in_use)
    second:close()
    second = beside_luv.new()
    stderr.of(function()
      assert.equal(1, run(function()
        collect()
        return pool:fetchval "SELECT 1"
      end))
    end)
    run(pool.close, pool)
  end)

  it("hold up nobody when they are closed during a pool's call", function()
    local pool = assert(run(dqlite.create_pool, here.server.address,
      { max_size = 1, timeout = clock.HOUR }))
    for _, use in ipairs {
      function() pool:fetchval(ALL) end,
      function() pool:with(function(conn) conn:fetchval(ALL) end) end,
      function() pool:transaction(function(conn) conn:fetchval(ALL) end) end,
    } do
      local is_asked = here.keep_silent()
      second:wrap(use)
      second:wrap(function() pool:ping() end) -- waits for the connection
      step_until("the server is asked", is_asked)
      second:close()
      second = beside_luv.new()
      assert.equal(1,
        run(pool.fetchval, pool, "SELECT 1", dqlite.options { timeout = watchdog.SECONDS }))
    end
    here.hang_up()
    run(pool.close, pool)
    run(dqlite.sleep, 0.01)
  end)

  it("let a connection be collected when they are closed during its call", function()
    local kept = setmetatable({}, { __mode = "v" })
    local is_asked = here.keep_silent()
    second:wrap(function()
      local conn = connect()
      kept[1] = conn
      conn:fetchval(ALL)
    end)
    step_until("the server is asked", is_asked)
    assert.is_truthy(state_of(kept[1]).core:waiting_coroutine())
    second:close()
    second = beside_luv.new()
    for _ = 1, 2 do -- the loop finishes what a finalizer cannot, and keeps the object until then
      run(collect)
      run(dqlite.sleep, 0.01)
    end
    assert.is_nil(kept[1])
    here.hang_up()
    run(dqlite.sleep, 0.01)
  end)
end)

describe("a child of a process with a controller", function()
  before_each(here.start)
  after_each(here.stop)

  it("can use another controller, and block, without affecting the parent", function()
    local conn = run(connect)
    assert.equal(1, run(conn.fetchval, conn, "SELECT 1"))
    local port = here.server.address
    local text = subprocess.fork(function()
      local own, value = cqueues.new(), nil
      own:wrap(function()
        local other, err = dqlite.connect(port, { connect_timeout = 0.05, timeout = 0.05 })
        value = tostring(other) .. " " .. err.kind -- the server belongs to the parent, which waits
      end)
      assert(own:loop())
      local _, err = dqlite.connect("127.0.0.1:1")
      conn:close()
      return value .. " " .. err.kind
    end)
    assert.equal("nil timeout connect", text)
    assert.equal(1, run(conn.fetchval, conn, "SELECT 1"))
    run(conn.close, conn)
  end)

  it("cannot use the parent's controller, not even in the middle of a coroutine", function()
    run(function()
      local conn = connect()
      assert.equal("blocking", subprocess.fork(function() return loops.select().name end))
      local text = subprocess.fork(function()
        return select(2, pcall(dqlite.connect, here.server.address, { loop = "cqueues" }))
      end)
      assert.matches("belongs to the process that forked this one", text)
      assert.matches("belongs to the process", subprocess.fork(function()
        return select(2, pcall(conn.ping, conn))
      end))
      assert.equal(1, conn:fetchval "SELECT 1")
      conn:close()
    end)
  end)

  it("ends normally, and the parent's waits continue", function()
    run(function()
      local conn = connect()
      local task = here.wait_in_vain(conn, "fetchval")
      subprocess.fork(function()
        here.controller, task = nil, nil
        conn:close()
        collect()
      end)
      here.answer_late(7)
      assert.equal(7, task:wait()[1])
      conn:close()
    end)
  end)
end)
