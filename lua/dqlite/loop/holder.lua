--- A holder stands for whoever has a pool's slot, and tells whether it is gone. Each slot reuses
-- one, of the class `loop.Holder`, and sets its fields `loop` and `thread` (false if any coroutine
-- may return the slot). dqlite.nginx.holder also notices the end of a request.
-- @module dqlite.loop.holder

local is_dead = require "dqlite.util.coroutine".is_dead

-- The fields are weak, so that an abandoned coroutine can be collected. `thread` is then nil.
local Holder = { __mode = "v" }
Holder.__index = Holder

--- Called when the slot is reserved for `thread`, which should resume soon.
function Holder.on_reserved() end

--- Called before the holder keeps the slot for an indefinite time.
-- @treturn true|nil
-- @treturn table|nil the error if its end could not be detected
function Holder.hold()
  return true
end

--- Undoes `hold`.
function Holder.release() end

--- Returns true if the holder will never return the slot.
function Holder:is_gone()
  local thread = self.thread
  return thread == nil or thread and (is_dead(thread) or self.loop.is_lost(thread))
end

return Holder
