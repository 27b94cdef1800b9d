--- The nginx backend. Connections belong to the worker, so that any request may use them. A
-- cosocket cannot leave the context that opened it, so light threads of a timer own each socket:
-- they send what a call has queued, and wake the call when data arrives. Sleeping and conditions
-- come from dqlite.nginx.primitives.
--
-- A Lua VM that serves a single request (`lua_code_cache off`) must not start timers, which would
-- keep it alive. So the first request that a VM sees uses cosockets of its own.
-- @module dqlite.nginx.loop

local core = require "dqlite.core"
local coroutines = require "dqlite.util.coroutine"
local errors = require "dqlite.error"
local nginx = require "dqlite.nginx.primitives"
local phases = require "dqlite.nginx.phases"
local semaphore = require "ngx.semaphore"

local math, ngx, collectgarbage, next, pairs = math, ngx, collectgarbage, next, pairs
local pcall, setmetatable = pcall, setmetatable
local exiting, kill, spawn = ngx.worker.exiting, ngx.thread.kill, ngx.thread.spawn
local now = core.now

local worker = setmetatable({}, { __index = nginx })

local TIMED_OUT = "the deadline has passed"
local TICK_SECONDS = 0.25 -- the usual interval between calls of periodic functions
local FAST_TICK_SECONDS = 0.01 -- the shortest interval, used while requests acquire connections
local MAX_READ_BYTES = 64 * 1024
local MAX_UNREAD_BYTES = 256 * 1024 -- stop reading the socket while more than this is buffered
-- nginx's read buffer is a multiple of this size. A read of such a length has probably filled the
-- buffer, so more data may be waiting.
local PAGE_BYTES = 4096
-- A coroutine that has not resumed this long after being woken is presumed to have ended with its
-- request. Time during which the worker was blocked does not count.
local WAKE_SECONDS = 1
local MAX_WAIT_SECONDS = 86400

-- ---- detecting the end of a request ----

-- When `watch_request` was last called, or a watched request was found to have ended. For a while
-- after that, `tick_loop` runs more often.
local watched_at = -math.huge
local watch_started = semaphore.new(0) -- wakes `tick_loop` when a request is watched

local Request = {}
Request.__index = Request

--- Returns an object that detects the end of the current request.
-- @treturn table|nil with `has_ended()` and `close()`; nil if nginx cannot open a socket
function worker.watch_request()
  local self = setmetatable({ sentinel = ngx.socket.udp(), is_open = false }, Request)
  self:open()
  watched_at = now()
  if watch_started:count() < 0 then watch_started:post(1) end
  return self.is_open and self or nil
end

function Request:open()
  self.is_open = self.sentinel:setpeername("127.0.0.1", 9) == 1
end

--- Returns true if the watched request has ended. nginx has no notification for that, but it does
-- close a request's sockets, so each watched request holds an unused UDP socket. This function
-- tries to close it. That raises if the request is alive but is not the caller; succeeds if the
-- request is the caller, which then reopens the socket; and returns nil if nginx has already closed
-- it.
function Request:has_ended()
  if not self.is_open then return false end -- an earlier reopen failed, so we cannot tell
  if phases.refusal() then return false end -- this nginx phase could not reopen the socket
  local is_ours, closed = pcall(self.sentinel.close, self.sentinel)
  if not is_ours then return false end
  -- Other requests may be ending too, so `watched_at` is updated to keep the checks frequent.
  if closed then self:open() else watched_at = now() end
  return not closed
end

--- Closes the socket, once `has_ended` is no longer needed.
function Request:close()
  pcall(self.sentinel.close, self.sentinel)
end

--- Returns a value that identifies the current request or timer.
function worker.context()
  return ngx.ctx
end

-- Identifies a request together with its subrequests. Raises in timers and in TLS handshakes.
local function request_id()
  return ngx.var.connection .. " " .. (ngx.var.connection_requests or "")
end

local first -- the first context that this VM has seen; false once it has seen another

-- Returns true as long as this Lua VM has served only one request, which suggests that
-- `lua_code_cache` is off and the VM will end with that request. A timer that runs within
-- WAKE_SECONDS of the request counts as part of it.
local function in_first_request()
  if first == false then return false end
  local is_request, id = pcall(request_id)
  id = is_request and id or ngx.ctx
  first = first or { id = id, is_request = is_request, at = now() }
  local is_its_timer = first.is_request and not is_request and now() < first.at + WAKE_SECONDS
  if id ~= first.id and not is_its_timer then first = false end
  return first ~= false
end

--- Returns true if connections and light threads cannot outlive the current request. That is the
-- case in the first request of a Lua VM, which must not start the timers that would own them.
worker.is_per_request = in_first_request

--- Returns true if a function passed to `start` would outlive the current request.
function worker.can_run_background()
  return not in_first_request()
end

-- ---- jobs that run in the worker ----
-- All jobs run in light threads of a single timer, since nginx allows few timers
-- (lua_max_running_timers). A light thread's memory is freed only when its timer ends, so a new
-- timer takes over after MAX_THREADS_PER_TIMER jobs.

local MAX_THREADS_PER_TIMER = 1000

local jobs, job_queued, has_timer = {}, semaphore.new(0), false
local running = 0 -- unfinished jobs, in all timers

local function run_job(fn)
  running = running + 1
  local ok, err = pcall(fn)
  running = running - 1
  if not ok then ngx.log(ngx.ERR, errors.describe(err)) end
end

local function run_jobs()
  local list = jobs
  jobs = {}
  for i = 1, #list do spawn(run_job, list[i]) end
  return #list
end

local function has_work()
  return running > 0 or jobs[1] ~= nil
end

-- The timer callback that starts each queued job in a light thread. It returns when no job is left.
-- A worker cannot exit before then, so during shutdown it collects garbage about once a second:
-- that closes the connections that requests have dropped, and so ends their jobs.
local function job_timer()
  if has_timer then return end
  has_timer = true
  local count, ticks = run_jobs(), 0
  while has_work() and (count < MAX_THREADS_PER_TIMER or exiting()) do
    if not job_queued:wait(TICK_SECONDS) and exiting() then
      ticks = ticks + 1
      if ticks % 4 == 0 then collectgarbage() end
    end
    count = count + run_jobs()
  end
  has_timer = false
  if has_work() then ngx.timer.at(0, job_timer) end
end

--- Runs a function concurrently, in a light thread of the worker.
-- @treturn boolean|nil
-- @treturn string|nil why nginx could not create the timer
function worker.start(fn)
  if in_first_request() then
    -- In a phase that cannot spawn light threads, call fn directly; it fails at its first wait.
    if phases.refusal() then fn() else spawn(fn) end
    return true
  end
  jobs[#jobs + 1] = fn
  if not has_timer then return ngx.timer.at(0, job_timer) end
  job_queued:post(1)
  return true
end

worker.background, worker.is_per_worker = worker.start, true

-- `sleep_detached` is a sleep that does not keep the event loop alive. An nginx worker keeps
-- running regardless, so a plain sleep will do. Callers check `is_ending` to notice a shutdown.
worker.sleep_detached = nginx.sleep

-- The most calls per pool that may wait for a connection while the cluster is unavailable. There is
-- a limit because each waiting call ties up one of nginx's client connections.
worker.max_waiting = 100

-- Tells dqlite.pool.multiplex that each connection already has light threads for its I/O, which
-- makes it cheap to share one connection among concurrent calls.
worker.has_io_threads = true

--- Queues `fn` on behalf of a __gc finalizer, which cannot wait. It runs later, in a light thread.
function worker.later_finalize(fn)
  jobs[#jobs + 1] = fn
end

-- ---- periodic work ----

local responsive_time, counted_at = 0, now()

--- Returns the time in seconds on a clock that stops while the worker is blocked: a blocking
-- handler advances it by at most TICK_SECONDS. So if a woken coroutine has not resumed within
-- WAKE_SECONDS on this clock, it was not merely delayed; its request has ended.
function worker.responsive_time()
  return responsive_time
end

-- Advances `responsive_time` each time the semaphore `heartbeat` is posted. A timer would not do:
-- nginx runs all due timers before it resumes any coroutine woken by a semaphore, so the clock
-- could advance while those coroutines have had no chance to run.
local function count_responsive_time(heartbeat)
  while true do
    heartbeat:wait(MAX_WAIT_SECONDS)
    local time = now()
    responsive_time, counted_at = responsive_time + math.min(time - counted_at, TICK_SECONDS), time
  end
end

local tickers, is_ticking = {}, false -- the set of functions passed to `every_tick`

local function tick()
  local list, is_ending = {}, exiting()
  for fn in pairs(tickers) do list[#list + 1] = fn end
  for i = 1, #list do
    local ok, again = pcall(list[i], is_ending)
    if not ok then ngx.log(ngx.ERR, errors.describe(again)) end
    if not again then tickers[list[i]] = nil end
  end
end

-- Calls the periodic functions until none is left. Pools use them to reclaim the connections of
-- ended requests, which may hold the write lock that others are waiting for. So while requests are
-- acquiring connections, the functions run more often, using up to 2% of the worker's time.
local function tick_loop()
  local heartbeat = semaphore.new(0)
  local counter = spawn(count_responsive_time, heartbeat)
  repeat
    local began = now()
    tick()
    if began < watched_at + WAKE_SECONDS then
      ngx.sleep(math.min(math.max(FAST_TICK_SECONDS, 50 * (now() - began)), TICK_SECONDS))
    else
      watch_started:wait(TICK_SECONDS)
    end
    if heartbeat:count() < 0 then heartbeat:post(1) end
  until not next(tickers)
  kill(counter)
  is_ticking = false
end

--- Calls a function at least four times a second, until it returns false. The function must not
-- yield. Its argument is true once the worker is shutting down; the worker cannot exit until the
-- function returns false.
-- @treturn boolean false in the VM's first request, which must not start timers; retry later
function worker.every_tick(fn)
  if in_first_request() then return false end
  tickers[fn] = true
  if not is_ticking then
    is_ticking = true
    worker.start(tick_loop) -- if nginx has no free timer, this stays queued until the next job
  end
  return true
end

--- Like `every_tick`, but retries from a timer, so that it also works in init_worker_by_lua.
function worker.every_tick_soon(fn)
  if worker.every_tick(fn) then return end
  ngx.timer.at(WAKE_SECONDS, function(is_ending) return is_ending or worker.every_tick_soon(fn) end)
end

-- ---- streams: the light threads that own the socket, and read and write it ----

local Stream = {}
Stream.__index = Stream

local function wake(self)
  if self.woken:count() >= 0 then return end -- nobody waits
  self.woken_at = responsive_time
  self.woken:post(1)
end

local function fail(self, kind, reason)
  self.failure = self.failure or { kind, reason }
  wake(self)
end

local function fail_closed(self, err)
  if err == "closed" then err = "the server closed the connection" .. (self.close_hint or "") end
  fail(self, "closed", err)
end

local function read_loop(self)
  while true do
    local data, err = self.sock:receiveany(MAX_READ_BYTES)
    if data then
      self.data[#self.data + 1], self.unread, self.close_hint = data, self.unread + #data, false
      wake(self)
      if self.unread > MAX_UNREAD_BYTES then self.has_room:wait(MAX_WAIT_SECONDS) end
    elseif err ~= "timeout" then
      return fail_closed(self, err)
    end
  end
end

local function send_loop(self)
  while not self.closing do
    local bytes = self.unsent
    if bytes then
      self.unsent = false
      local sent, err = self.sock:send(bytes)
      if not sent then fail_closed(self, err) end
    else
      self.has_output:wait(MAX_WAIT_SECONDS)
    end
  end
end

local function serve(self, address, deadline, tls)
  local stream, kind, reason = nginx.connect(address, deadline, tls)
  if not stream then return fail(self, kind, reason) end
  if self.woken:count() >= 0 then return stream:close() end -- the request has ended
  self.sock, self.close_hint = stream.sock, stream.close_hint
  self.sock:settimeouts(MAX_WAIT_SECONDS * 1000, MAX_WAIT_SECONDS * 1000, MAX_WAIT_SECONDS * 1000)
  wake(self)
  local reader = spawn(read_loop, self)
  send_loop(self)
  pcall(kill, reader)
  pcall(self.sock.close, self.sock)
end

-- ---- streams: the methods that a request calls ----

-- Waits until `is_done` returns true. It loops because nginx's timers may fire early. If
-- `interrupt` is called meanwhile, this fails even if data has arrived, since another coroutine may
-- have taken over the stream.
local function wait(self, is_done, deadline)
  while not is_done(self) do
    if self.failure then return nil, self.failure[1], self.failure[2] end
    local left, before = deadline - now(), self.interrupts
    if left <= 0 then return nil, "timeout", TIMED_OUT end
    self.waiting, self.woken_at = true, false
    self.woken:wait(math.min(left + 0.001, MAX_WAIT_SECONDS)) -- nginx counts whole milliseconds
    self.waiting = false
    if self.interrupts ~= before then return nil, "closed", self.interrupt_reason end
  end
  return true
end

local function is_connected(self)
  return self.sock
end

local function has_data(self)
  return self.data[1]
end

--- Connects, see docs/internals/loops.md.
function worker.connect(address, deadline, on_stream, tls)
  if in_first_request() then return nginx.connect(address, deadline, tls) end
  local self = setmetatable({
    sock = false,
    close_hint = false,
    data = {}, -- received chunks
    unread = 0, -- total bytes in `data`
    has_room = semaphore.new(0), -- posted when `data` is consumed, to resume reading
    unsent = false, -- bytes to send
    has_output = semaphore.new(0), -- posted when there is something to send, and on close
    woken = semaphore.new(0), -- posted to wake the waiting call
    waiting = false, -- true while a call waits; stays true if its request ends meanwhile
    woken_at = false, -- when the waiting call was woken, by worker.responsive_time()
    failure = false, -- kind and reason of the error that has ended the connection
    closing = false, -- the error message, once `close` was called
    interrupts = 0, -- counts calls of `interrupt`
    interrupt_reason = false, -- the reason given to the last `interrupt`
    just_sent = true, -- nothing was received since the last send
    is_full = false, -- the last read filled nginx's buffer
  }, Stream)
  if on_stream then on_stream(self) end
  local started, err = worker.start(coroutines.bind(serve, self, address, deadline, tls))
  if not started then return nil, "connect", "nginx has no timer for the connection: " .. err end
  -- The light thread times out at the deadline with a better message, so give it a moment.
  local done, kind, reason = wait(self, is_connected, deadline + FAST_TICK_SECONDS)
  if done then return self end
  self:close()
  return nil, kind, reason
end

local function never() end

--- Sleeps in the middle of a call. It waits on the stream's semaphore rather than in ngx.sleep, so
-- that `is_abandoned` can tell if the nginx request ends during the sleep.
function Stream:pause(seconds)
  wait(self, never, now() + seconds)
end

--- Returns nil instead of a socket, since C code cannot use a cosocket and Lua must do the I/O.
-- "yields" lets C code start a call in any coroutine that can yield (see session:attach).
function Stream.core_socket()
  return nil, "yields"
end

local function queue_output(self, bytes)
  self.unsent = self.unsent and self.unsent .. bytes or bytes
  self.has_output:post(1)
end

local function receive(self, session)
  local data = self.data
  for i = 1, #data do
    self.is_full = #data[i] % PAGE_BYTES == 0
    session:feed(data[i])
    data[i] = nil
  end
  if self.unread > MAX_UNREAD_BYTES then self.has_room:post(1) end
  self.unread = 0
  return true
end

--- Receives at least one byte into the session. If only part of a response has arrived, it first
-- sends a harmless filler byte to carry our TCP ACK. The server may be holding back the rest until
-- it gets that ACK, which the kernel would delay by 40 ms.
function Stream:recv(session, deadline)
  if self.data[1] then return receive(self, session) end
  if self.closing then return nil, "closed", self.closing end
  if self.just_sent then
    self.just_sent = false
  elseif not self.is_full then
    local byte = session:filler()
    if byte then queue_output(self, byte) end
  end
  local done, kind, reason = wait(self, has_data, deadline)
  if not done then return nil, kind, reason end
  return receive(self, session)
end

--- Queues the session's pending bytes for the sending thread, without waiting. Fails if the
-- connection is known to be closed.
function Stream:send(session)
  if self.closing then return nil, "closed", self.closing end
  if self.failure then return nil, self.failure[1], self.failure[2] end
  self.just_sent = true
  queue_output(self, session:take())
  return true
end

--- Lets nginx process pending events of an idle connection, such as a close by the server, by
-- waiting for a zero-delay timer. ngx.sleep(0) would do, but without OpenResty's patches it writes
-- to the error log. The wait has a timeout because nginx drops timers when too many are running.
function Stream:poll_idle()
  if ngx.timer.at(0, coroutines.bind(wake, self)) then self.woken:wait(FAST_TICK_SECONDS) end
end

function Stream:alive()
  return not self.closing and not self.failure and self.data[1] == nil
end

function Stream:is_closed()
  return self.closing ~= false or self.failure ~= false
end

function Stream:is_usable()
  return not self:is_closed()
end

--- Returns true if the nginx request that was waiting on this stream has ended: `waiting` is still
-- set, but nobody waits on the semaphore. A call that has just been woken looks the same, so it
-- gets WAKE_SECONDS to resume first.
function Stream:is_abandoned()
  return self.waiting and self.woken:count() >= 0
    and (not self.woken_at or responsive_time - self.woken_at > WAKE_SECONDS)
end

Stream.was_killed = Stream.is_abandoned

function Stream:interrupt(reason)
  self.interrupts, self.interrupt_reason = self.interrupts + 1, reason
  wake(self)
end

function Stream:close()
  if self.closing then return end
  self.closing = "the connection was closed in the meantime"
  self:interrupt(self.closing)
  self.has_output:post(1)
end

return worker
