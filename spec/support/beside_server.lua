--- A cqueues controller, and a server to which it can connect, for one test at a time.
local assert = require "luassert"
local beside_luv = require "spec.support.beside_luv"
local eventually = require "spec.support.eventually"
local collect = require "spec.support.finalizers".collect
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local fake_tcp = require "spec.support.fake.tcp"
local patient = require "spec.support.patient"
local state_of = require "dqlite.util.class".state_of

local here = {
  ALL = "SELECT a FROM t", -- each test sets the answer
  server = nil,
  source = nil, -- of its answers
  controller = nil,
}

--- For before_each.
function here.start()
  here.source = fake.server()
  here.server = fake_tcp.start(here.source)
  here.controller = beside_luv.new()
end

--- For after_each: asserts that nothing is left open.
function here.stop()
  assert.equal(0, beside_luv.close(here.controller))
  here.server:finish()
end

--- Closes the controller, even if coroutines run in it, and makes a new one.
function here.renew()
  here.controller:close()
  here.controller = beside_luv.new()
end

--- Runs a function in the controller.
function here.run(fn, ...) return beside_luv.run(here.controller, fn, ...) end

--- Opens a connection to the server.
function here.connect(opts) return assert(dqlite.connect(here.server.address, patient(opts))) end

--- Returns an answer of `n` frames with one row each, which contains the frame's number or this
-- value.
function here.frames(n, value)
  local list = {}
  for i = 1, n do
    list[i] = fake.rows { columns = { "a" }, { value or i }, more = i < n }
  end
  return list
end

local function pack(...) return { n = select("#", ...), ... } end

--- Lets the server ignore ALL. Returns a function that tells whether it has been asked.
function here.keep_silent()
  local is_asked = false
  here.source:on(here.ALL, function()
    is_asked = true
    return {}
  end)
  return function() return is_asked end
end

--- Starts a call that gets no answer in a new coroutine, and returns once it waits and the server
-- has its request. On a connection that has been idle, the first wait is for a ping.
-- @treturn table a task, which returns a list of the call's results
function here.wait_in_vain(conn, method)
  local is_asked = here.keep_silent()
  local task = dqlite.spawn(function() return pack(conn[method or "fetchall"](conn, here.ALL)) end)
  eventually("the call waits", function()
    return is_asked() and state_of(conn).channel.stream.wait.thread
  end)
  return task
end

--- Sends the answer to such a call.
function here.answer_late(value)
  local peer = here.server:peer()
  peer.silent = false
  peer:write(here.frames(1, value)[1])
end

--- Closes all connections from the server's side, so that nobody waits for expected answers.
function here.hang_up()
  for _, peer in pairs(here.server.sockets) do peer:close() end
end

--- Collects garbage until the server sees that all connections are closed.
function here.await_no_peers()
  eventually("the connections are closed", function()
    collect()
    return here.server.peers == 0
  end)
end

return here
