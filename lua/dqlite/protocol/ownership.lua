--- Allows one call at a time on a channel: tracks which coroutine owns it, and detects concurrent
-- use and calls that were aborted. These functions are methods of dqlite.protocol.channel.
-- @module dqlite.protocol.ownership

local coroutines = require "dqlite.util.coroutine"
local errors = require "dqlite.error"
local loops = require "dqlite.loop"

local ownership = {}

-- True if the coroutine `owner` will never finish its call, because it died or was abandoned. Under
-- nginx the stream is asked too, since only it knows that a waiting light thread was killed.
local function is_over(self, owner)
  local stream = self.stream
  return loops.is_lost(self.loop, owner)
    or stream and stream.was_killed and stream:was_killed(owner)
end

--- Checks that a call can begin. Raises while a call of another coroutine is in progress.
-- @tparam number deadline on the loop's clock
-- @treturn true|nil
-- @treturn table|nil the error, if the channel is closed or its previous call was aborted by a
-- raised error
function ownership.check(self, deadline)
  self:check_process()
  loops.check_wait(self.loop)
  local owner = self:user()
  if self.busy_with and owner and not is_over(self, owner) then
    errors.misuse("the connection is in use by " .. self.busy_with .. " that is in progress: wait"
      .. " for it to finish, or use another connection")
  elseif owner and owner ~= loops.running() and not is_over(self, owner) then
    errors.misuse("the connection is in use by another coroutine: let them take turns, or give"
      .. " each its own connection")
  end
  if owner or self.core:is_busy() then
    self:fail_interrupted "an earlier call was interrupted"
  end
  if self.abandoned and not self.draining then self:quit(deadline) end
  if not self.stream then return nil, self:closed_error() end
  return true
end

--- Returns the coroutine whose call is in progress.
-- @treturn thread|nil
function ownership.user(self)
  return self.owner or coroutines.behind(self.core:waiting_coroutine())
end

--- Returns true if a call is in progress, and its coroutine can still finish it.
function ownership.has_caller(self)
  local owner = self:user()
  return owner and not is_over(self, owner)
end

--- Claims the channel for the running coroutine. Call `check` first, and `leave` when the call
-- ends.
function ownership.enter(self)
  self.owner = loops.running()
end

--- Makes the channel reject nested calls, for example from the iterator passed to executemany.
-- @tparam string|boolean what describes this call in the error; false: allow other calls again
function ownership.set_busy_with(self, what)
  self.busy_with = what
end

--- Returns true if a call is in progress, or was aborted by a raised error.
-- @treturn boolean
function ownership.is_in_call(self)
  return self.owner ~= false or self.core:is_busy()
end

--- Releases the channel at the end of a call, so that any coroutine may use it.
function ownership.leave(self)
  self.owner = false
end

return ownership
