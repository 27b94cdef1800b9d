--- Detects that a connection has died, before a request is sent on it or during a long wait. These
-- functions are methods of dqlite.protocol.channel.
-- @module dqlite.protocol.liveness

local core = require "dqlite.core"
local drain = require "dqlite.protocol.drain"

-- A machine that acknowledges nothing for this long has vanished.
local liveness = { UNREACHABLE_SECONDS = 30 }

--- Checks an idle socket before anything is sent: the server may have closed it, or sent unexpected
-- bytes. Does nothing while requests are queued or in flight.
-- @tparam number now the time on the loop's clock
-- @treturn true|nil
-- @treturn table|nil the error
function liveness.check_idle(self, now)
  if self.core:outstanding() > 0 or self.core:pending() > 0 then return true end
  local was_idle = now - self.last_call_at > core.IDLE_CHECK_SECONDS
  self.last_call_at = now
  if not was_idle or self.stream:alive() then return true end
  local got, kind, reason = self.stream:recv(self.core, self.loop.now() + drain.IO_TIMEOUT_SECONDS)
  if got then
    got, kind, reason = self.core:next()
    if got ~= nil then return true end -- a TLS record, or bytes that the next request will read
  end
  return nil, self:fail_wait(kind, reason)
end

local function ask_leader(self, deadline)
  self.core:send("LEADER", {})
  local sent_at = self.loop.now()
  local answer, err = self:reply(deadline)
  if not answer then return nil, err end
  self:note_round_trip(sent_at)
  return true
end

--- Sends a LEADER request to verify that an idle connection still works, before a request whose
-- loss would be ambiguous. Firewalls drop idle connections without notifying either end. Must be
-- called within a call.
-- @tparam number deadline on the loop's clock
-- @tparam[opt] function request sent instead, as `request(channel, deadline, ...)`. The node must
-- respond to it at once
-- @return a true value; or nil and the error
function liveness.ping(self, deadline, request, ...)
  self.is_pinging = true
  local answer, err = (request or ask_leader)(self, deadline, ...)
  self.is_pinging, self.last_call_at = false, self.loop.now()
  return answer, err
end

--- Calls the stream's I/O method. It waits until the deadline for a node that is only slow, but not
-- for a machine that has vanished, to which the kernel would keep sending for 15 minutes.
-- @return what the method returns
function liveness.wait(self, stream, method, deadline)
  local seconds, sock = liveness.UNREACHABLE_SECONDS, self.sock
  local check_at = sock and self.loop.now() + seconds / 2 or deadline
  if check_at >= deadline then return stream[method](stream, self.core, deadline) end
  local done, kind, reason = stream[method](stream, self.core, check_at)
  if done or kind ~= "timeout" then return done, kind, reason end
  if sock:is_unreachable(seconds) then return nil, "closed", "the node's machine is unreachable" end
  return liveness.wait(self, stream, method, deadline)
end

return liveness
