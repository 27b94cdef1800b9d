--- Waits for a condition, on any loop.
local core = require "dqlite.core"
local dqlite = require "dqlite"
local watchdog = require "spec.support.watchdog"

--- Calls a function until it returns a true value, and raises if the watchdog's time runs out.
-- @tparam string what names the condition, for the error
-- @tparam function fn may return what it has seen as a second result, for the error
-- @return the answer
return function(what, fn)
  local began = core.now()
  local answer, seen
  repeat
    answer, seen = fn()
    if answer then return answer end
    local waited = core.now() - began
    dqlite.sleep(math.min(0.002 + waited / 20, 0.05)) -- other suites need the processors
  until waited > watchdog.SECONDS
  error("it never came true: " .. what .. (seen and "\nlast seen: " .. tostring(seen) or ""), 2)
end
