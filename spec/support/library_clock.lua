--- Moves the library's clock, so that a spec decides when a deadline passes. A short timeout may
-- expire too early on a slow machine; this one expires only when the spec says so:
--
--    after_each(clock.reset)
--    source:on(text, clock.let_time_out)
--    conn:execute(text, {}, dqlite.options { timeout = clock.HOUR })
local core = require "dqlite.core"

local clock = {}

--- Seconds that no spec waits for. If one does by mistake, the watchdog ends it.
clock.HOUR = 3600

local offset = 0

--- Moves the clock. Negative seconds postpone the deadlines that are already set.
function clock.shift(seconds)
  offset = offset + seconds
  core.set_clock_offset(offset)
  local luv = package.loaded["dqlite.loop.backend.luv"] -- its timer has libuv's clock
  if luv then luv.scheduler:later(luv.scheduler.expire) end
end

--- Lets all timeouts of up to an hour expire.
-- @treturn table no frames, for use as a server's answer
function clock.let_time_out()
  clock.shift(clock.HOUR + 1)
  return {}
end

--- For after_each.
function clock.reset()
  offset = 0
  core.set_clock_offset(0)
end

return clock
