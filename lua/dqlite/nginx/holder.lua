--- The holder of a pool's slot under nginx, with the methods of dqlite.loop.holder. A coroutine's
-- status does not show that its request has ended, so this looks for other signs as well.
-- @module dqlite.nginx.holder

local LoopHolder = require "dqlite.loop.holder"
local NO_SOCKET = require "dqlite.nginx.request".NO_SOCKET
local errors = require "dqlite.error"
local jobs = require "dqlite.nginx.jobs"

local setmetatable = setmetatable
local running, status = coroutine.running, coroutine.status

local Holder = { __mode = "v" }
Holder.__index = Holder

local requests = setmetatable({}, { __mode = "k" }) -- holder -> the request that it watches

function Holder:on_reserved()
  self.reserved_at = jobs.responsive_time()
end

function Holder:hold()
  if not requests[self] then requests[self], self.watcher = self.loop.watch_request(), running() end
  if requests[self] then return true end
  return nil, errors.new { kind = "pool", message = NO_SOCKET, retryable = true }
end

--- Returns the request that `hold` has begun to watch, if any.
function Holder:request()
  return requests[self]
end

function Holder:release()
  if not requests[self] then return end
  requests[self]:close()
  requests[self] = nil
end

local function is_overdue(self)
  return jobs.responsive_time() - self.reserved_at > jobs.WAKE_SECONDS
end

local function was_killed(self)
  local thread = self.thread
  return thread and thread == self.watcher and status(thread) == "dead"
end

--- Returns true if the holder will never return the slot.
-- @tparam[opt] table channel the slot's channel
-- @tparam[opt] boolean is_reserved true if the holder has not begun to use the connection
function Holder:is_gone(channel, is_reserved)
  local request = requests[self]
  if request and request:has_discarded(was_killed, self) then return true end
  if is_reserved and not request and is_overdue(self) then return true end
  -- A socket that closed with the previous holder's request says nothing about this one.
  local is_relevant = channel and (not is_reserved or channel.stream and channel:is_shareable())
  if is_relevant and channel:was_left() then return true end
  return LoopHolder.is_gone(self)
end

return Holder
