-- An answer that had arrived in time, and its connection, were once thrown away if the program
-- kept luv's loop busy past the call's deadline.
-- Tags: #waits
local clock = require "spec.support.library_clock"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local fake = require "spec.support.fake"
local fake_tcp = require "spec.support.fake.tcp"
local luv = require "dqlite.loop.backend.luv"

local ALL = "SELECT a FROM t"

describe("a program that computes past a call's deadline still gets its answer", function()
  local server, peer

  before_each(function()
    server, peer = fake_tcp.start(fake.server()), nil
    server.source:on(ALL, function()
      peer = server:peer()
      return {}
    end)
  end)

  after_each(function() server:finish() end)
  after_each(clock.reset)

  -- Starts a call, and returns once the server has its request or the call has ended.
  local function begin(timeout)
    local conn = assert(dqlite.connect(server.address))
    local task = dqlite.spawn(conn.fetchval, conn, ALL, {}, dqlite.options { timeout = timeout })
    repeat dqlite.sleep(0) until peer or task.ok ~= nil
    return conn, task
  end

  local function answer_too_late(conn, task)
    peer:write(fake.rows { columns = { "a" }, { 7 } })
    clock.let_time_out()
    luv.scheduler.expire() -- before the loop polls the socket
    local value, err = task:wait()
    assert.is_nil(err)
    assert.equal(7, value)
    assert.is_true(conn:is_open())
    conn:close()
  end

  it("with a timeout that ends before the answer is overdue", function()
    dqlite.run(function()
      local conn, task
      eventually("a call still waits when the server has its request", function()
        server:hang_up()
        peer = nil
        conn, task = begin(0.1)
        if task.ok == nil then return true end
        conn:close()
      end)
      answer_too_late(conn, task)
    end)
  end)

  it("after it was overdue", function()
    dqlite.run(function()
      local conn, task = begin(clock.HOUR)
      clock.shift(1)
      dqlite.sleep(0)
      dqlite.sleep(0)
      answer_too_late(conn, task)
    end)
  end)
end)
