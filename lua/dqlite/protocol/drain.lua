--- Drains an unfinished result, up to a limit, before its channel is closed. If a client
-- disconnects in the middle of a result, libdqlite 1.18 never frees the connection or releases its
-- write lock (docs/internals/server-hazards.md, Waiting). These functions are part of
-- dqlite.protocol.channel, and take the channel as `self`.
-- @module dqlite.protocol.drain

local coroutines = require "dqlite.util.coroutine"
local loops = require "dqlite.loop"

local math = math

local drain = {
  -- The timeout for socket I/O that should complete at once, with slack for a busy machine.
  IO_TIMEOUT_SECONDS = 0.25,
}

-- Beyond any of these limits, draining stops and the connection is simply closed.
local MAX_DRAIN_BYTES, MAX_DRAIN_SECONDS, MAX_SILENCE_SECONDS = 64 * 1024 * 1024, 5, 10

-- Discards one reply, or waits for more of it. Returns the size of the reply, 0 if it is still
-- incomplete, or nil and the reason for a failure.
local function drop_reply(self, stream, deadline)
  local session = self.core
  local name, unsent, detail = session:next()
  if name == "FAILURE" then self.drain_error = self:failure() end
  if name then return detail end
  if name == nil then return nil, detail end
  local silence = stream.DRAIN_SECONDS or MAX_SILENCE_SECONDS
  local read_deadline = math.min(deadline, self.loop.now() + silence)
  local done, _, reason = self:wait(stream, unsent > 0 and "send" or "recv", read_deadline)
  return done and 0, reason
end

--- Returns true if a result must be drained before the channel is closed. In that case, also queues
-- a ROLLBACK if a transaction is open.
-- @tparam table self the channel
-- @treturn boolean
function drain.prepare(self)
  local is_needed, holds_lock = self.core:abandon()
  self.holds_lock = holds_lock or false
  return is_needed
end

--- Returns true if, after an error of this kind, unread responses should be drained before the
-- channel is closed. Without background tasks, that is done only after a timeout, by the next call.
-- It is skipped if the connection is half-open, or if the leader has changed and draining would
-- delay an nginx request.
-- @tparam table self the channel
-- @tparam string kind of the error
-- @treturn boolean
function drain.is_worthwhile(self, kind)
  local stream, session = self.stream, self.core
  if not stream or self.is_half_open or self.new_leader and stream.is_per_request then
    return false
  end
  local in_background = self.loop.background and not self.loop.is_blocking
  if not (kind == "timeout" or in_background) or not drain.prepare(self) then return false end
  if in_background or session:pending() == 0 then return true end
  stream:send(session, self.loop.now() + drain.IO_TIMEOUT_SECONDS) -- the queued ROLLBACK
  return self.stream ~= false
end

--- Reads and discards all outstanding replies, within the byte and time limits. If the server may
-- hold the write lock, those limits do not apply, and only a silent server stops the drain. A
-- FAILURE among the replies is stored in `drain_error`.
-- @tparam table self the channel
-- @tparam[opt] number limit the caller's deadline
-- @treturn true|nil
-- @treturn string|nil why not everything was read
function drain.drain(self, limit)
  local stream, size = self.stream or self.abandoned, 0
  local bounded = not (self.holds_lock or self.core:transaction())
  local deadline = bounded and self.loop.now() + MAX_DRAIN_SECONDS or math.huge
  if limit then deadline = math.min(deadline, limit) end
  self.drain_error = nil
  while self.core:is_response_due() do
    local more, why = drop_reply(self, stream, deadline)
    if not more then return nil, why end
    size = size + more
    if bounded and size > MAX_DRAIN_BYTES then return nil, "it is too large to read" end
  end
  if self.core:outstanding() == 0 then return true end
  return nil, "not all requests were sent"
end

-- ---- draining in a background task ----

-- Drains the channel in a background task, then closes it.
local function drain_in_background(self)
  self.draining = true
  self.loop.background(function()
    coroutines.pcall(self.drain, self)
    self.draining = false
    self:close()
  end)
end

--- Marks the channel as closed but keeps its stream for draining: in the background if the loop can
-- do that, otherwise by a later `quit`.
-- @tparam table self the channel
-- @tparam[opt] table cause the error that ended it
function drain.abandon(self, cause)
  if cause and not self.cause then self.cause = cause end
  local stream, user = self.stream, self:user()
  self.abandoned, self.stream, self.owner = stream, false, false
  if not self.loop.background then return end
  if stream.interrupt then
    stream:interrupt(cause and cause.message or "the connection was closed by another coroutine")
  elseif user and user ~= loops.running() then
    return self:close() -- the only way to end a wait on this stream from the option `dial`
  end
  drain_in_background(self)
  self:report_closed()
end

-- ---- closing ----

-- Drains and closes the channel on a loop without background tasks. If a call is still in progress,
-- the channel is closed without draining.
local function quit_in_foreground(self, limit)
  local stream = self.stream or self.abandoned
  local free = stream and not (self.owner or self.core:is_busy() and not self.abandoned)
  if free and loops.can_wait(self.loop) and (self.abandoned or drain.prepare(self)) then
    self:enter()
    local drained = self:drain(limit)
    if not drained and limit and self.loop.now() >= limit then return self:leave() end
  end
  self:close()
end

--- Closes the channel after the outstanding replies were read, in the background if the loop can do
-- that. A call that waits in another coroutine fails with "closed".
-- @tparam table self the channel
-- @tparam[opt] number limit the caller's deadline; anything not drained by then is left to the next
-- call
function drain.quit(self, limit)
  local loop = self.loop
  if self:is_inherited() then return self:close() end
  if self.draining then return end
  if not loop.background or loop.is_blocking then return quit_in_foreground(self, limit) end
  if self.stream and drain.prepare(self) then drain.abandon(self) end
  if not self.draining then self:close() end
end

--- The finalizer of a channel that was garbage-collected without being closed. It also covers a
-- channel whose loop went away while draining it.
-- @tparam table self the channel
function drain.on_gc(self)
  if not (self.stream or self.abandoned or self.dialling) then return end
  if self:is_inherited() then return self:close() end
  self.loop.later_finalize(function()
    if self.stream and drain.prepare(self) then return drain.abandon(self) end
    self:close()
  end)
end

return drain
