--- The luv backend: libuv's poll handles watch the library's sockets. Only coroutines can wait.
--
-- One timer serves all deadlines, and keeps the loop alive while a coroutine waits with a deadline.
-- One idle handle runs the queued functions once per loop iteration, so that they cannot starve the
-- sockets. Both handles are closed when they are not needed.
--
-- A poll handle stays active between responses, since starting and stopping it costs more than
-- handling a response. It is stopped by the first callback that finds no coroutine waiting. Poll
-- handles do not keep the loop alive; waiting coroutines do.
-- @module dqlite.loop.backend.luv

local assemble = require "dqlite.loop.assemble"
local core = require "dqlite.core"
local detect = require "dqlite.loop.detect"
local handles = require "dqlite.loop.backend.luv_handles"
local suspend = require "dqlite.loop.suspend"
local schedulers = require "dqlite.loop.scheduler"
local streams = require "dqlite.loop.stream"
local uv = require "luv"

local math, pairs, setmetatable = math, pairs, setmetatable
local running, status = coroutine.running, coroutine.status
local call, protect = suspend.call, suspend.protect
local close = handles.close

local luv = { name = "luv", is_running = detect.luv, stop = uv.stop }

local MAX_WAIT_SECONDS = 86400 -- luv's timers do not accept an infinite timeout

local scheduler = schedulers.new {
  IN_MAIN = "with luv, only a coroutine can wait: wrap this in dqlite.run(fn), or in"
    .. " dqlite.spawn(fn) if the loop is already running",
  INHERITED = detect.LUV_REFUSAL,
}

luv.scheduler = scheduler

-- ---- detecting code that runs in the loop ----
-- Neovim runs libuv's loop from C, so luv never reports it as running. Code still counts as running
-- in the loop if one of our callbacks called it, or if it is part of a task. The second test is
-- needed because tasks may also be resumed by other code, such as vim.schedule.

local in_callback = false
local tasks = setmetatable({}, { __mode = "k" }) -- the coroutines of unfinished tasks, as keys

-- Wraps a function as the callback of a handle. Errors are reported instead of raised.
local function callback(fn)
  return function()
    local before = in_callback
    in_callback = true
    call(fn)
    in_callback = before
  end
end

detect.set_luv_test(function()
  if in_callback then return true end
  local thread, is_main = running()
  if not thread or is_main then return false end
  if tasks[thread] then return true end
  for task in pairs(tasks) do
    if status(task) == "normal" then return true end -- the task has resumed the caller
  end
  return false
end)

-- ---- the libuv timer and idle handles, shared by all connections ----

local timer, idle = nil, nil -- the timer handle and the idle handle
local timer_due = math.huge -- the time at which the timer fires
local users = 0 -- number of open streams; the handles stay open while there are any
local open_streams = setmetatable({}, { __mode = "k" }) -- as keys
local detached = {} -- maps the timers of `wait_detached` to their conditions
local on_timer, on_idle

-- Creates the timer and the idle handle if they do not exist. Allocating them may run a finalizer
-- that reenters this function and creates them first, so `timer` is checked again afterwards.
local function open_handles()
  if timer then return end
  local new_timer, new_idle = handles.new(uv.new_timer), handles.new(uv.new_idle)
  new_timer:unref()
  if timer then
    close(new_timer)
    return close(new_idle)
  end
  timer, idle, timer_due = new_timer, new_idle, math.huge
end

local function are_handles_unused()
  return timer and users == 0 and scheduler.refs == 0 and not scheduler.is_scheduled
end

local function close_unused_handles()
  if not are_handles_unused() then return end
  local old_timer, old_idle = timer, idle
  timer, idle = nil, nil
  scheduler.timers:clear()
  close(old_timer)
  close(old_idle)
end

-- The program may close all handles before lua_close, which then runs finalizers that queue work.
function scheduler:schedule_queue()
  if self.is_scheduled then return end
  open_handles()
  self.is_scheduled = true
  if not idle:is_closing() then idle:start(on_idle) end
end

function scheduler:run_idle()
  self:run_queue()
  if self.queued > 0 then return end
  self.is_scheduled = false
  idle:stop()
  close_unused_handles()
end

on_idle = callback(function() scheduler:run_idle() end)

-- ---- recovering after the program has closed our handles ----
-- A program that ends by closing every handle with uv.walk must be able to exit. So nothing happens
-- until it starts a task, connects or waits again, or `run` finds its task unfinished.

local HANDLES_CLOSED = "the wait has ended because the program closed luv's handles, as with"
  .. " uv.walk. If this call writes, it may have been applied"

local function fail_later(wait)
  local thread = wait.thread
  scheduler:later(function()
    if wait.thread == thread then scheduler:wake(wait, nil, "misuse", HANDLES_CLOSED) end
  end)
end

--- Replaces the handles once the timer is closed, and ends the waits that relied on them.
function scheduler:recover()
  if handles.is_state_closing() then return end
  close(idle)
  timer, self.is_scheduled = nil, false
  self:schedule_queue()
  if self.refs > 0 then timer:ref() end
  self:arm(self.timers:first())
  for _, wait in pairs(self.timers:list()) do
    if self:is_parked(wait) then fail_later(wait) end
  end
  for stream in pairs(open_streams) do
    if stream.watched then stream:watch(stream.watched) end
  end
  for handle, woken in pairs(detached) do
    detached[handle] = nil
    close(handle)
    woken:signal()
  end
end

-- ---- tasks and deadlines ----

local start = scheduler.start

function scheduler:start(fn)
  if timer and timer:is_closing() then self:recover() end
  start(self, function()
    tasks[running()] = true
    fn()
    tasks[running()] = nil
  end)
end

function scheduler:ref() -- luacheck: ignore self
  open_handles()
  timer:ref()
end

function scheduler:unref() -- luacheck: ignore self
  timer:unref()
  close_unused_handles()
end

function scheduler:arm(deadline)
  if timer:is_closing() then self:recover() end
  if deadline >= timer_due then return end
  timer_due = deadline
  timer:start(math.max(0, math.ceil(math.min(deadline - core.now(), MAX_WAIT_SECONDS) * 1000)), 0,
    on_timer)
end

-- The timer is rearmed for at least 1 ms. With 0 ms, libuv's uv__run_timers would call it again
-- before anything else could run.
on_timer = callback(function()
  timer_due, users = 0, users + 1
  call(scheduler.run_deadlines, scheduler)
  timer_due, users = math.huge, users - 1
  if timer:is_closing() then return end
  scheduler:arm(math.max(scheduler.timers:first(), core.now() + 0.001))
  close_unused_handles()
end)

--- Ends every wait whose deadline has passed according to core.now(). The specs call this after
-- advancing that clock, since the timer runs on libuv's own clock.
function scheduler.expire() on_timer() end

-- ---- streams ----

local Stream = streams.class()

local new_stream = Stream.new

local function stop_watching(stream)
  if not stream.watched then return end
  stream.watched = nil
  stream.poll:stop()
end

-- `silence(poll)` stops luv from printing "EBADF" to standard error on every socket error. It
-- patches libuv's poll handle (src/lua/os/luv.c), whose layout is known only for libuv 1.x.
local silence = handles.is_libuv_1 and core.silence_poll_errors or function() end

-- libuv stops the poll handle after any socket error. The woken coroutine learns the actual error
-- from the socket.
local function on_poll_error(stream)
  stream.problem, stream.watched = "the connection is broken", nil
  scheduler:on_ready(stream.wait)
end

-- Creates a stream with a poll handle. The handle's callback references the stream, so if the
-- application drops a connection, its stream survives garbage collection until the loop closes it.
function Stream:new(_, sock)
  local poll, reason = handles.new(uv.new_poll, sock:fd())
  if not poll then return nil, reason end
  poll:unref()
  if timer and timer:is_closing() then scheduler:recover() end
  open_handles()
  users = users + 1
  local stream = new_stream(self, scheduler, sock)
  stream.poll, open_streams[stream] = poll, true
  stream.on_event = function(err, events)
    local before = in_callback
    in_callback = true
    if err or events == "" then
      call(on_poll_error, stream)
    elseif not scheduler:on_ready(stream.wait) then
      call(stop_watching, stream)
    end
    in_callback = before
  end
  return stream
end

--- Wakes the waiting coroutine whenever the socket is ready, until a callback finds none waiting.
-- @tparam string events "r", "w" or "rw"
function Stream:watch(events)
  -- Refuse in a forked child: poll:start would first remove the descriptor from the epoll set,
  -- which the child shares with its parent.
  if scheduler:is_inherited() then return nil, "misuse", scheduler:refusal() end
  if self.poll:is_closing() then
    self.poll = handles.new(uv.new_poll, self.sock:fd()) or self.poll
    if self.poll:is_closing() then return nil, "closed", "the event loop is shutting down" end
    self.poll:unref()
  end
  local started, reason = self.poll:start(events, self.on_event)
  if not started then return nil, "closed", reason end
  silence(self.poll)
  self.watched = events
  return true
end

--- Closes the poll handle, before the descriptor is closed.
function Stream:unwatch()
  local poll = self.poll
  self.poll, open_streams[self] = nil, nil
  close(poll)
  users = users - 1
  close_unused_handles()
end

-- ---- the loop ----

assemble(luv, scheduler, Stream)

--- Returns why the caller cannot wait here, or nil if it can.
function luv.refusal()
  local controller, is_direct = detect.controller()
  if controller and is_direct then
    return "this coroutine runs in a cqueues controller, but the connection uses luv: connect"
      .. " inside the controller, or call inside dqlite.spawn(fn)"
  end
  return scheduler:refusal()
end

--- Waits for a condition, for at most `seconds`, without keeping the loop alive.
function luv.wait_detached(woken, seconds)
  local handle = handles.new(uv.new_timer)
  handle:unref()
  detached[handle] = woken
  handle:start(math.ceil(seconds * 1000), 0, callback(function() woken:signal() end))
  woken:wait()
  detached[handle] = nil
  close(handle)
end

--- Sleeps without keeping the loop alive.
function luv.sleep_detached(seconds)
  luv.wait_detached(luv.cond(), seconds)
end

-- `background_count` is the number of unfinished background jobs. `in_run` is true during luv.run.
local background_count, in_run = 0, false

--- Runs a function in a coroutine as background work, which `run` waits for.
function luv.background(fn)
  background_count = background_count + 1
  luv.start(function()
    protect(fn)()
    background_count = background_count - 1
    if background_count == 0 and in_run then uv.stop() end
  end)
end

--- Runs the loop until `is_done()` returns true and no background work is left, or until there is
-- nothing left to wait for.
function luv.run(is_done)
  in_run = true
  repeat
    local more = uv.run()
    if not (more or is_done()) and timer and timer:is_closing() then
      scheduler:recover()
      more = not timer:is_closing()
    end
  until is_done() and background_count == 0 or not more
  in_run = false
end

return luv
