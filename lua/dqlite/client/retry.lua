--- Retries calls and transactions that are known not to have been applied, with exponential
-- backoff. Ambiguous failures are not retried. SQLITE_BUSY on a single statement is handled by
-- dqlite.client.busy_retry.
-- @module dqlite.client.retry

local errors = require "dqlite.error"
local events = require "dqlite.config.events"
local loops = require "dqlite.loop"
local options = require "dqlite.config.options"

local math, error, pcall, type = math, error, pcall, type

local retry = {}

local MIN_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 0.005, 0.1

-- SQLITE_BUSY_SNAPSHOT: the transaction's snapshot is stale, so it must be restarted as a whole.
local BUSY_SNAPSHOT = 517

local function is_retryable(err)
  return errors.is_error(err) and err.retryable and not err.ambiguous
end

--- Returns true if a call failed only because its connection was lost, and is safe to retry.
-- @param err
-- @tparam[opt] boolean is_idempotent true if the statements that it has applied may run again
-- @treturn boolean
function retry.is_lost(err, is_idempotent)
  return (is_retryable(err) or is_idempotent and errors.is_error(err) and err.partial or false)
    and err.fatal
end

--- Returns true if the connection was lost and the call may have been applied, or may have crashed
-- the server. Only idempotent calls are retried after such an error.
-- @param err
-- @treturn boolean
function retry.is_in_doubt(err)
  return errors.is_error(err) and err.fatal and not is_retryable(err)
    and errors.cause_of(err) ~= "oversized"
end

--- Returns true if a transaction was rolled back and can be retried from the start.
-- @param err the error that the transaction returned or raised
-- @treturn boolean
function retry.is_undone(err)
  return is_retryable(err) and (err.fatal or err.code == BUSY_SNAPSHOT)
end

-- ---- the outcome of several statements or attempts ----

--- Returns the error of a statement whose script or pipeline may have committed another one.
function retry.as_partial(err)
  return is_retryable(err) and errors.with(err, { retryable = false, partial = true }) or err
end

--- Returns the error of an attempt if that may have changed the database, otherwise nil.
function retry.doubt_of(err)
  return errors.is_error(err) and (err.ambiguous or err.partial) and err or nil
end

--- Returns the error of a whole call. It is ambiguous if an earlier attempt may have been applied,
-- whatever has made the last one fail.
-- @param problem the error of the last attempt, or the reason that a function has returned
-- @tparam[opt] table doubt from `doubt_of`, for any earlier attempt
function retry.final_error(problem, doubt)
  if not doubt then return problem end
  local err = errors.is_error(problem) and problem or errors.with(doubt, {
    message = doubt.message .. "; the retry failed: " .. errors.visible(errors.describe(problem)),
  })
  err = errors.with(err, { retryable = false, ambiguous = true })
  err.partial = nil
  return err
end

--- Raises again what the last attempt has raised, or else the ambiguous error of the whole call. A
-- strict connection raises its errors as strings.
function retry.raise_final(raised, doubt)
  if not doubt then error(raised, 0) end
  local err = retry.final_error(errors.behind(raised) or raised, doubt)
  if errors.is_error(raised) then error(err, 0) end
  errors.raise(err)
end

-- ---- retrying ----

--- True if the deadline had passed before the call began. Only such a timeout is not `fatal`: one
-- during a call always closes the connection.
function retry.timed_out_before_start(err)
  return errors.is_error(err) and err.kind == "timeout" and not err.fatal
end

--- Sleeps before a retry. The first retry is immediate; after that the pause doubles each time.
-- @tparam table loop
-- @tparam number tries the number of attempts so far
-- @tparam number deadline on the loop's clock
-- @treturn boolean true if there is time for another attempt
function retry.pause(loop, tries, deadline)
  if tries == 1 then return loop.now() < deadline end
  local seconds = math.min(MIN_BACKOFF_SECONDS * 2 ^ math.min(tries, 10), MAX_BACKOFF_SECONDS)
  return loops.back_off(loop, seconds, deadline)
end

--- Calls a function until it succeeds, fails permanently, or runs out of time or retries.
-- @tparam table loop
-- @tparam function fn called with the attempt number
-- @tparam number deadline on the loop's clock
-- @tparam number retries the maximum number of retries
-- @tparam function should_retry called with the error, and with true if an earlier attempt may have
-- been applied; returns true to retry
-- @tparam table observer from dqlite.config.events
-- @return the results of the last attempt that began before the deadline. If that attempt raised an
-- error, it is raised again. Errors pass through `final_error`
function retry.loop(loop, fn, deadline, retries, should_retry, observer)
  local tries, previous_error, doubt, try = 0, nil, nil, nil
  local function after_try(ok, ...)
    local problem, second = ...
    if ok then problem = errors.is_failure(...) and second or nil end
    if previous_error ~= nil and retry.timed_out_before_start(problem) then
      return nil, retry.final_error(previous_error, doubt)
    end
    if problem ~= nil and tries <= retries and should_retry(problem, doubt ~= nil)
      and retry.pause(loop, tries, deadline) then
      previous_error, doubt = problem, doubt or retry.doubt_of(problem)
      observer:retried(problem, tries)
      return try()
    end
    if not ok then retry.raise_final(problem, doubt) end
    if problem ~= nil and doubt then return nil, retry.final_error(problem, doubt) end
    return ...
  end
  function try()
    tries = tries + 1
    return after_try(pcall(fn, tries))
  end
  return try()
end

--- See dqlite.retry.
function retry.run(fn, opts)
  if type(fn) ~= "function" then
    errors.misuse("retry requires a function, not a " .. type(fn))
  end
  local settings = options.retry(opts)
  local loop = loops.select(settings.loop)
  loops.check_wait(loop)
  local deadline = loop.now() + settings.timeout
  local function should_retry(problem) return is_retryable(errors.behind(problem)) end
  return retry.loop(loop, fn, deadline, settings.retries, should_retry, events.none)
end

return retry
