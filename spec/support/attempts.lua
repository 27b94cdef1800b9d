--- For specs of behaviour that itself depends on real time, such as a timeout in another process.
-- A failed attempt is retried only if a pause of the machine, a CPU stall or an unplanned election
-- was detected while it ran, and at most three times. Every retry is printed. The function must
-- not depend on what an earlier attempt has left behind.
--
-- A retry must never excuse a wrong answer about an ambiguous write, a right, a stale read or lost
-- data. The function sets up the situation, verifies that without the response under test, and
-- returns what it has seen; the spec asserts that afterwards. A check that holds however slow the
-- machine is can instead stay in place, inside `without_retry`.
local pauses = require "spec.support.pauses" -- in C; `make spec-modules` builds it
local print_retry = require "spec.support.print_retry"

local MAX_RETRIES = 3
local MARGIN_SECONDS = 0.5
-- A spec uses some of its margin itself, and a busy process waits longer than the monitor does.
local PAUSE_PER_MARGIN = 1 / 5

local attempts = {}

local may_retry = true -- the current attempt

--- Returns the total time during which some process has had to wait for a processor. The monitor
-- of pauses sees little of that, because the scheduler favors threads that mostly sleep.
-- @treturn number seconds, or 0 if the kernel has no pressure stall information
function attempts.cpu_stall_time()
  local file = io.open "/proc/pressure/cpu"
  if not file then return 0 end
  local microseconds = (file:read "*l" or ""):match "total=(%d+)"
  file:close()
  return tonumber(microseconds or 0) / 1e6
end

local function reports_election(err)
  return tostring(err):find "not_leader: " ~= nil
end

-- Describes what has disturbed a failed attempt, or returns nil.
local function disturbance(opts, pause, leader, err)
  if pause >= PAUSE_PER_MARGIN * (opts.margin or MARGIN_SECONDS) then
    return ("a pause of %.0f ms"):format(1000 * pause)
  end
  if opts.needs_leader and reports_election(err) or leader and opts.cluster:leader() ~= leader then
    return "an unplanned election"
  end
end

-- Describes a stall that may have used up a timeout, or returns nil.
local function stall(seconds, timeout)
  if timeout and seconds >= timeout / 2 then
    return ("a CPU stall of %.0f ms"):format(1000 * seconds)
  end
end

local function run(fn, opts, timeout)
  for retries = 0, MAX_RETRIES do
    local leader = opts.cluster and opts.cluster:leader()
    local stalled, monitor = attempts.cpu_stall_time(), pauses.watch()
    may_retry = true
    local ok, result = pcall(fn, timeout)
    local pause = pauses.stop(monitor)
    if ok then return result end
    local cause = may_retry and retries < MAX_RETRIES and (disturbance(opts, pause, leader, result)
      or stall(attempts.cpu_stall_time() - stalled, timeout))
    if not cause then error(result, 0) end
    print_retry(fn, cause, result)
    timeout = timeout and 2 * timeout
  end
end

--- Calls a function, and again if it raises after a disturbance.
-- @tparam function fn
-- @tparam[opt] table opts `margin` (0.5), the seconds of delay that make `fn` fail; `cluster`, one
-- whose leader is not meant to change; `needs_leader`, if an error that reports a change of leader
-- can only come from an unplanned election
-- @return the result of `fn`, for assertions that must not get a second attempt
function attempts.until_undisturbed(fn, opts)
  return run(fn, opts or {})
end

--- For a timeout that has to expire, but only after something else has happened. Calls a function
-- with the timeout, and with twice as much if it raises after a pause or a CPU stall.
-- @tparam number seconds the first timeout, which must be enough on a busy machine
-- @tparam function fn
-- @return the result of `fn`
function attempts.with_growing_timeout(seconds, fn)
  return run(fn, { margin = math.min(seconds, MARGIN_SECONDS) }, seconds)
end

--- Calls a function with assertions. If it raises, the current attempt is the last one.
function attempts.without_retry(fn)
  local ok, err = pcall(fn)
  if ok then return end
  may_retry = false
  error(err, 0)
end

return attempts
