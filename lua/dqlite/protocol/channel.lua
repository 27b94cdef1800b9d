--- A channel is one connection to one node: a protocol session (in C) plus the stream that carries
-- its bytes. This file dials it, waits on it and closes it. Database connections and raw sessions
-- are built on top.
-- @module dqlite.protocol.channel

local cleanup = require "dqlite.util.cleanup"
local core = require "dqlite.core"
local coroutines = require "dqlite.util.coroutine"
local custom_dial = require "dqlite.protocol.custom_dial"
local drain = require "dqlite.protocol.drain"
local errors = require "dqlite.error"
local fork = require "dqlite.util.fork"
local liveness = require "dqlite.protocol.liveness"
local loops = require "dqlite.loop"
local ownership = require "dqlite.protocol.ownership"
local tls = require "dqlite.config.tls"
local loop_tls = require "dqlite.loop.tls"

local math, pairs, setmetatable = math, pairs, setmetatable

local Channel = {}
Channel.__index = Channel

Channel.drain, Channel.quit, Channel.on_gc = drain.drain, drain.quit, drain.on_gc
Channel.check_idle, Channel.ping = liveness.check_idle, liveness.ping
for name, method in pairs(ownership) do Channel[name] = method end

local channels = { PING_AFTER_SECONDS = core.IDLE_PING_SECONDS }

local current_process = fork.current
local all_channels = setmetatable({}, { __mode = "k" })

--- Selects the event loop for a standalone channel, one not opened through a cluster object. Raises
-- if the caller cannot wait on that loop.
-- @tparam table settings from dqlite.config.options
-- @treturn table
function channels.loop(settings)
  local loop = loops.select(settings.loop)
  loops.check_wait(loop)
  tls.check_loop(settings, loop)
  return loop
end

--- Makes a channel. It is not connected yet, but requests can be queued.
-- @tparam table loop the event loop
-- @tparam string address to dial; must be valid
-- @tparam table settings from dqlite.config.options
-- @tparam[opt] string name the node's address in the cluster configuration, if that differs
-- @treturn table|nil the channel
-- @treturn table|nil an error of kind "value" if TLS has no host name to verify
function channels.new(loop, address, settings, name)
  name = name or address
  local tls_options, message, cause = false, nil, nil
  if settings.tls then tls_options, message, cause = tls.for_address(settings, address, name) end
  if message then return nil, errors.new { kind = "value", message = message, cause = cause } end
  local channel = setmetatable({
    address = address,
    name = name,
    loop = loop,
    process = current_process(), -- the process that opened the channel
    dialler = settings.dial, -- the user's `dial` function
    tls = tls_options, -- TLS settings, or false (dqlite.config.tls)
    filter = false, -- the TLS filter, unless nginx handles TLS itself
    -- A field that starts as false, not nil, can be assigned without allocating, even in LuaJIT.
    dialling = false, -- the stream that is being connected
    dialled_at = false, -- when that began
    failover = false, -- finds a new leader while a response is overdue (dqlite.leader.failover)
    settings = false, -- the connection settings that `failover` uses to dial other nodes
    is_pinging = false, -- true while a ping awaits its response
    is_half_open = false, -- true if the connection was silently dropped though the node is up
    monitor = false, -- detects an abandoned transaction (dqlite.nginx.transactions)
    observer = false, -- notified when the channel closes (dqlite.config.events)
    leader_name = nil, -- the address that the node reported for itself as leader
    identity = nil, -- what the node has said about itself (dqlite.leader.identity)
    new_leader = nil, -- the address of the new leader, if `failover` has found one
    core = core.session(settings.max_message_size),
    stream = false, -- the socket stream; false before `dial` and after `close`
    sock = false, -- the stream's core socket, if it has one
    core_does_io = false, -- true if C reads and writes the socket, and `stream` only waits on it
    owner = false, -- the coroutine whose call is in progress
    busy_with = false, -- an operation such as "executemany" that is rejecting nested calls
    cause = nil, -- the error that closed the channel
    abandoned = nil, -- holds `stream` after `fail` or `quit`, while unread responses are drained
    holds_lock = false, -- true if the server may hold the write lock until the drain finishes
    draining = false, -- true while a background task drains unread responses
    finalizer = nil, -- calls on_gc when the channel is garbage-collected
    last_call_at = -math.huge, -- when the last call began, on the loop's clock
    round_trip = 0, -- seconds, as measured by the last LEADER request
    unsent = false, -- true if the channel failed before any byte of the call was sent
    drain_error = nil, -- the error of a FAILURE response that the last drain discarded
  }, Channel)
  all_channels[channel] = true
  return channel
end

-- Returns a stream, or nil with the kind of the error and its reason.
local function connect(self, deadline)
  if self.dialler then return custom_dial(self.dialler, self.address, deadline) end
  local function hold(stream) self.dialling = stream end
  return self.loop.connect(self.address, deadline, hold, self.tls)
end

local function dial_failed(self, kind, reason, cause)
  self.stream = false
  if kind == "misuse" then errors.misuse(reason) end
  return nil, self:fail(kind, reason, nil, cause)
end

--- Connects. Queued requests are sent when the first reply is read.
-- @tparam number deadline on the loop's clock
-- @treturn true|nil
-- @treturn table|nil the error
function Channel:dial(deadline)
  if self.loop.later_finalize then
    self.finalizer = cleanup.on_collect(coroutines.bind(self.on_gc, self))
  end
  self.dialled_at = self.loop.now()
  local stream, kind, reason, cause = connect(self, deadline)
  self.stream, self.dialling, self.last_call_at = stream or false, false, self.loop.now()
  if not stream then return dial_failed(self, kind, reason, cause) end
  if self.tls and not self.loop.speaks_tls then
    local filter
    filter, kind, reason, cause =
      loop_tls.handshake(self.loop, stream, self.core, self.tls, deadline)
    if not self.stream then return nil, self:closed_error() end -- closed by another coroutine
    if not filter then return dial_failed(self, kind, reason, cause) end
    self.filter = filter
  end
  if stream.core_socket and not self.dialler then
    self.core:attach(stream:core_socket())
    self.sock, self.core_does_io = stream:core_socket() or false, stream.await ~= nil
  end
  return true
end

local function is_inherited(self)
  return current_process() ~= self.process
end

-- A stream opened before a fork belongs to the parent, so the child closes only its copy of the
-- descriptor. A stream from the option `dial` is left alone, because closing it might send data.
local function close_stream(self, stream)
  if not is_inherited(self) then return stream:close() end
  if stream.close_inherited then stream:close_inherited() end
end

--- Closes the socket of every channel, without reporting it, for a Lua state that is being closed.
function channels.abort_all()
  for channel in pairs(all_channels) do
    local stream = channel.stream or channel.abandoned
    if stream then close_stream(channel, stream) end
  end
end

local STALL_SECONDS = 1

-- True if the current query may have blocked the node long enough to cost it the leadership, in
-- which case a retry could do the same to the next leader.
local function may_have_stalled_leader(self)
  return not self.is_half_open and self.core:may_stall()
    and self.loop.now() - self.core:times() > STALL_SECONDS
end

--- Closes the channel after a failure and builds the error. An unfinished result is drained before
-- the stream is closed: in the background if the loop can do that; otherwise, after a timeout, by
-- the next call or by `quit`.
-- @tparam string kind of the error
-- @tparam string reason for the error message
-- @tparam[opt] table about the unanswered request: `sql`, and `write` (true if it may write)
-- @tparam[opt] table cause from errors.caused_by
-- @treturn table the error
function Channel:fail(kind, reason, about, cause)
  self.unsent = self.core:is_unsent()
  if self.filter and kind == "closed" then
    local seconds = self.loop.now() - self.dialled_at
    reason, cause = loop_tls.explain(self.filter, self.tls, reason, seconds)
  end
  if self.new_leader and kind == "closed" then kind = "not_leader" end
  local write = about and about.write and not self.unsent or false
  local err = errors.lost(kind, reason, {
    address = self.address,
    sql = about and about.sql,
    write = write,
    is_risky = about and kind ~= "timeout" and (about.is_risky or may_have_stalled_leader(self)),
    leader = self.new_leader,
    cause = cause,
  })
  if not write and errors.cause_of(err) == "revoked" then
    err = errors.with(err, { kind = "value", retryable = false }) -- no other node is tried
  end
  if errors.cause_of(err) == "oversized" then err = errors.with(err, { retryable = false }) end
  if is_inherited(self) then
    self:close(err)
    return err
  end
  if self.draining then return err end
  if drain.is_worthwhile(self, kind) then
    drain.abandon(self, err)
  else
    self:close(err)
  end
  return err
end

--- Fails the channel after an unsuccessful wait and returns the error. Raises for kind "misuse":
-- something other than the loop resumed the coroutine, or the process forked during the call.
function Channel:fail_wait(kind, reason, about)
  if kind ~= "misuse" then return self:fail(kind, reason, about) end
  self:fail_foreign_resume(about)
  errors.misuse(reason)
end

--- Fails the channel because the program itself has ended a call, as by running out of memory.
function Channel:fail_interrupted(reason, about)
  self:fail("closed", reason, about, { name = "interrupted" })
end

--- Fails the channel because something other than its loop has ended a wait.
function Channel:fail_foreign_resume(about)
  self:fail_interrupted("the call was interrupted by a foreign resume", about)
end

--- Calls the stream's I/O method and waits for it. If the response is not there by `overdue_at`,
-- `self.failover` starts asking the other nodes whether the leader has changed.
-- @param stream
-- @tparam string method "recv" or "send"
-- @tparam number deadline on the loop's clock
-- @tparam[opt] number overdue_at when the response becomes overdue; 0 if it already is
-- @return what the method returns
function Channel:wait(stream, method, deadline, overdue_at)
  local failover, session = self.failover, self.core
  if not (failover or self.sock) then return stream[method](stream, session, deadline) end
  if not failover then return liveness.wait(self, stream, method, deadline) end
  overdue_at = overdue_at or self.loop.now() + failover.OVERDUE_SECONDS
  if overdue_at >= deadline then return stream[method](stream, session, deadline) end
  if overdue_at > 0 then
    local done, kind, reason = stream[method](stream, session, overdue_at, deadline)
    if done or kind ~= "timeout" then return done, kind, reason end
  end
  failover:begin(self, deadline)
  local done, kind, reason = liveness.wait(self, stream, method, deadline)
  failover:finish(self, done)
  return done, kind, reason
end

--- Interrupts the waiting call because another node has become the leader.
-- @tparam string leader name of that node
function Channel:interrupt_for_new_leader(leader)
  self.new_leader = errors.visible(leader)
  if not (self.stream and self.stream.interrupt) then return end
  self.stream:interrupt(("the node is not responding, and %s is now the leader"):format(
    self.new_leader))
end

--- Interrupts the waiting call because the connection is half-open, so no response will arrive.
function Channel:interrupt_as_half_open()
  self.is_half_open = true
  if not (self.stream and self.stream.interrupt) then return end
  self.stream:interrupt("the connection was silently dropped, though the node responds on new"
    .. " connections")
end

--- Returns how many seconds without a response prove that the connection is lost, provided that the
-- node responds on other connections. Returns nil if the request may legitimately take long. The
-- second result is true if the request may be queued for the write lock.
function Channel:response_timeout()
  if self.is_pinging then return channels.PING_AFTER_SECONDS end
  return self.core:response_timeout()
end

--- Returns the next reply. Pending requests are sent first.
-- @tparam number deadline on the loop's clock
-- @tparam[opt] table about describes the request in errors: `sql`, and `write` (true if it may
-- write)
-- @tparam[opt] boolean is_raw return a FAILURE like any other reply, not as an error
-- @treturn string|nil the reply's message type, such as "ROWS"; read its content from `self.core`
-- @treturn boolean|table true if this is the request's last reply; or the error
function Channel:reply(deadline, about, is_raw)
  local session, stream = self.core, self.stream
  if not stream then return nil, self:closed_error() end
  while true do
    local name, detail, reason = session:next()
    if name == "FAILURE" and not is_raw then return nil, self:failure(about) end
    if name then return name, detail end
    if name == nil then return nil, self:fail(detail, reason, about) end
    local method = detail > 0 and "send" or "recv" -- detail is the number of unsent bytes
    local done, kind, why = self:wait(stream, method, deadline)
    if not done then return nil, self:fail_wait(kind, why, about) end
  end
end

--- Flushes the pending requests. Returns early if a response arrives.
-- @tparam number deadline on the loop's clock
-- @tparam[opt] table about describes the request in errors: `sql`, and `write` (true if it may
-- write)
-- @treturn true|nil
-- @treturn table|nil the error
function Channel:push(deadline, about)
  local done, kind, why = self:wait(self.stream, "send", deadline)
  if done then return true end
  return nil, self:fail_wait(kind, why, about)
end

--- Sleeps in the middle of a call.
-- @tparam number seconds how long
-- @treturn true|nil
-- @treturn table|nil the error, if another coroutine has closed the channel meanwhile
function Channel:pause(seconds)
  local stream, reason = self.stream, nil
  if stream.pause then stream:pause(seconds) else reason = loops.pause(self.loop, seconds) end
  if reason then return nil, self:fail_wait("misuse", reason) end
  if not self.stream then return nil, self:closed_error() end
  return true
end

--- Converts the FAILURE response that was just read to an error object.
-- @tparam[opt] table about the failed request: `sql`, and `write` (true if it may write)
-- @treturn table the error; if it is fatal, the channel is closed
function Channel:failure(about)
  local code, text = self.core:failure()
  local err = errors.from_failure(code, text, {
    address = self.address,
    sql = about and about.sql,
    write = about and about.write or false,
    one_statement = about and about.one_statement,
  })
  if err.fatal then self:close(err) end
  return err
end

--- Closes the stream. Calling it again does nothing.
-- @tparam[opt] table cause the error that ended the channel
function Channel:close(cause)
  -- Assign only if there is a cause: in LuaJIT, even storing nil in a missing field may allocate,
  -- and closing must work when memory has run out.
  if cause and not self.cause then self.cause = cause end
  local stream = self.stream or self.abandoned
  if stream then close_stream(self, stream) end
  if self.dialling then close_stream(self, self.dialling) end
  self.stream = false
  self.owner = false
  if self.abandoned then self.abandoned = nil end
  self.failover = false
  self.core:close()
  if stream then self:report_closed() end
end

--- Reports to the observer, once, that the channel is closed, even if it is still being drained.
function Channel:report_closed()
  local observer = self.observer
  if not observer or is_inherited(self) then return end
  self.observer = false
  observer:closed(self)
end

--- Sets the object that looks for a new leader while a response is overdue.
-- @tparam table|nil failover from dqlite.leader.failover; nil disables the search
-- @tparam table settings the connection settings with which it dials other nodes
function Channel:set_failover(failover, settings)
  self.failover, self.settings = failover or false, settings
end

--- Records what the node has said about itself.
function Channel:set_identity(theirs)
  self.identity = theirs
  if theirs.leads then self.leader_name = theirs.leader end
end

--- Records the round-trip time of a LEADER request that was sent at this time.
function Channel:note_round_trip(sent_at)
  self.round_trip = self.loop.now() - sent_at
end

--- Raises if the process was forked after the channel was made.
function Channel:check_process()
  fork.check(self.process, "the connection")
end

--- Begins a call: claims the channel for this coroutine and, if it was idle, checks that it is
-- alive.
-- @tparam number now the time on the loop's clock
-- @tparam number deadline on the loop's clock
-- @treturn true|nil
-- @treturn table|nil the error
function Channel:begin(now, deadline)
  local ready, err = self:check(deadline)
  if not ready then return nil, err end
  self:enter()
  local _, _, last_response_at = self.core:times()
  local was_quiet =
    now - math.max(last_response_at, self.last_call_at) > channels.PING_AFTER_SECONDS
  ready, err = self:check_idle(now)
  if not ready or not was_quiet or self.core:outstanding() > 0 then return ready, err end
  return self:ping(deadline)
end

--- Returns true unless the channel is known to be closed. Makes no system call.
function Channel:is_open()
  local stream = self.stream
  return stream ~= false and not is_inherited(self)
    and not (stream.is_closed and stream:is_closed())
end

--- Returns true if the channel is open and the caller may use it.
function Channel:is_usable()
  local stream = self.stream
  return stream and not is_inherited(self) and (not stream.is_usable or stream:is_usable())
end

--- Returns true if every caller may use this open channel, not only the one that opened it.
function Channel:is_shareable()
  return not self.stream.is_per_request
end

--- Sets the monitor of the transaction that is about to begin.
-- @tparam table|false monitor from the loop's `monitor_transaction`
function Channel:set_monitor(monitor)
  self.monitor = monitor
end

--- Closes the channel if nginx has abandoned its transaction.
-- @treturn boolean true if that has happened, now or earlier
function Channel:check_abandoned()
  return self.monitor and self.monitor:check()
end

--- Returns true if the nginx request that was using the channel has ended.
-- @treturn boolean
function Channel:was_left()
  if self:check_abandoned() then return true end
  local stream = self.stream
  return stream and stream.is_abandoned ~= nil and stream:is_abandoned()
end

--- Returns true if the channel was inherited from the parent process through a fork.
Channel.is_inherited = is_inherited

--- Builds the error for a call on a closed channel.
function Channel:closed_error()
  local message, cause = "the connection is closed", self.cause
  if cause then
    message = ("connect again: the connection was lost earlier (%s)"):format(cause.message)
  end
  return errors.new {
    kind = "closed",
    message = message,
    address = self.address,
    fatal = true,
    -- If the cause was neither retryable nor ambiguous, it was a read that may have crashed the
    -- server. Stay non-retryable then, so that the read is not repeated on another node.
    retryable = not cause or cause.retryable or cause.ambiguous
      or errors.cause_of(cause) == "oversized",
  }
end

return channels
