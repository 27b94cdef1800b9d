--- Background and periodic work in an nginx worker.
--
-- A Lua VM that serves a single request (`lua_code_cache off`) must not start endless work, which
-- would keep it alive. So the first request that a VM sees runs its jobs itself.
-- @module dqlite.nginx.jobs

local core = require "dqlite.core"
local errors = require "dqlite.error"
local phases = require "dqlite.nginx.phases"
local semaphore = require "ngx.semaphore"

local math, ngx, collectgarbage, next, pairs, pcall = math, ngx, collectgarbage, next, pairs, pcall
local exiting, kill, spawn = ngx.worker.exiting, ngx.thread.kill, ngx.thread.spawn
local now = core.now

local TICK_SECONDS = 0.25 -- the usual interval between calls of periodic functions
local FAST_TICK_SECONDS = 0.01 -- the shortest interval, used while requests acquire connections
-- A coroutine that has not resumed this long after being woken is presumed to have ended with its
-- request. Time during which the worker was blocked does not count.
local WAKE_SECONDS = 1
local MAX_WAIT_SECONDS = 86400

local jobs = { WAKE_SECONDS = WAKE_SECONDS }

-- Identifies a request together with its subrequests. Raises in timers and in TLS handshakes.
local function request_id()
  return ngx.var.connection .. " " .. (ngx.var.connection_requests or "")
end

local first -- the first context that this VM has seen; false once it has seen another

-- Returns true as long as this Lua VM has served only one request, which suggests that
-- `lua_code_cache` is off and the VM will end with that request. A timer that runs within
-- WAKE_SECONDS of the request counts as part of it.
local function in_first_request()
  if first == false then return false end
  local is_request, id = pcall(request_id)
  id = is_request and id or ngx.ctx
  first = first or { id = id, is_request = is_request, at = now() }
  local is_its_timer = first.is_request and not is_request and now() < first.at + WAKE_SECONDS
  if id ~= first.id and not is_its_timer then first = false end
  return first ~= false
end

--- Returns true if connections and light threads cannot outlive the current request. That is the
-- case in the first request of a Lua VM, which must not start the timers that would own them.
jobs.is_per_request = in_first_request

--- Returns true if a function passed to `start` would outlive the current request.
function jobs.can_run_background()
  return not in_first_request()
end

-- ---- jobs that run in the worker ----
-- All jobs run in light threads of a single timer, since nginx allows few timers
-- (lua_max_running_timers). A light thread's memory is freed only when its timer ends, so a new
-- timer takes over after MAX_THREADS_PER_TIMER jobs.

local MAX_THREADS_PER_TIMER = 1000

local queue, job_queued, has_timer = {}, semaphore.new(0), false
local running = 0 -- unfinished jobs, in all timers

local function run_job(fn)
  running = running + 1
  local ok, err = pcall(fn)
  running = running - 1
  if not ok then ngx.log(ngx.ERR, errors.describe(err)) end
end

local function run_jobs()
  local list = queue
  queue = {}
  for i = 1, #list do spawn(run_job, list[i]) end
  return #list
end

local function has_work()
  return running > 0 or queue[1] ~= nil
end

-- The timer callback that starts each queued job in a light thread. It returns when no job is left.
-- A worker cannot exit before then, so during shutdown it collects garbage about once a second:
-- that closes the connections that requests have dropped, and so ends their jobs.
local function job_timer()
  if has_timer then return end
  has_timer = true
  local count, ticks = run_jobs(), 0
  while has_work() and (count < MAX_THREADS_PER_TIMER or exiting()) do
    if not job_queued:wait(TICK_SECONDS) and exiting() then
      ticks = ticks + 1
      if ticks % 4 == 0 then collectgarbage() end
    end
    count = count + run_jobs()
  end
  has_timer = false
  if has_work() then ngx.timer.at(0, job_timer) end
end

--- Runs a function concurrently, in a light thread of the worker.
-- @treturn boolean|nil
-- @treturn string|nil why nginx could not create the timer
function jobs.start(fn)
  if in_first_request() then
    -- In a phase that cannot spawn light threads, call fn directly; it fails at its first wait.
    if phases.refusal() then fn() else spawn(fn) end
    return true
  end
  queue[#queue + 1] = fn
  if not has_timer then return ngx.timer.at(0, job_timer) end
  job_queued:post(1)
  return true
end

--- Queues `fn` on behalf of a __gc finalizer, which cannot wait. It runs later, in a light thread.
function jobs.later_finalize(fn)
  queue[#queue + 1] = fn
end

-- ---- periodic work ----

local responsive_time, counted_at = 0, now()

--- Returns the time in seconds on a clock that stops while the worker is blocked: a blocking
-- handler advances it by at most TICK_SECONDS. So if a woken coroutine has not resumed within
-- WAKE_SECONDS on this clock, it was not merely delayed; its request has ended.
function jobs.responsive_time()
  return responsive_time
end

-- Advances `responsive_time` each time the semaphore `heartbeat` is posted. A timer would not do:
-- nginx runs all due timers before it resumes any coroutine woken by a semaphore, so the clock
-- could advance while those coroutines have had no chance to run.
local function count_responsive_time(heartbeat)
  while true do
    heartbeat:wait(MAX_WAIT_SECONDS)
    local time = now()
    responsive_time, counted_at = responsive_time + math.min(time - counted_at, TICK_SECONDS), time
  end
end

local tickers, is_ticking = {}, false -- the set of functions passed to `every_tick`

local hurried_at = -math.huge -- when `tick_faster` was last called
local hurried = semaphore.new(0) -- wakes `tick_loop`

--- Makes the periodic functions run more often for the next WAKE_SECONDS.
function jobs.tick_faster()
  hurried_at = now()
  if hurried:count() < 0 then hurried:post(1) end
end

local function tick()
  local list, is_ending = {}, exiting()
  for fn in pairs(tickers) do list[#list + 1] = fn end
  for i = 1, #list do
    local ok, again = pcall(list[i], is_ending)
    if not ok then ngx.log(ngx.ERR, errors.describe(again)) end
    if not again then tickers[list[i]] = nil end
  end
end

-- Calls the periodic functions until none is left. Pools use them to reclaim the connections of
-- ended requests, which may hold the write lock that others are waiting for. So while requests are
-- acquiring connections, the functions run more often, using up to 2% of the worker's time.
local function tick_loop()
  local heartbeat = semaphore.new(0)
  local counter = spawn(count_responsive_time, heartbeat)
  repeat
    local began = now()
    tick()
    if began < hurried_at + WAKE_SECONDS then
      ngx.sleep(math.min(math.max(FAST_TICK_SECONDS, 50 * (now() - began)), TICK_SECONDS))
    else
      hurried:wait(TICK_SECONDS)
    end
    if heartbeat:count() < 0 then heartbeat:post(1) end
  until not next(tickers)
  kill(counter)
  is_ticking = false
end

--- Calls a function at least four times a second, until it returns false. The function must not
-- yield. Its argument is true once the worker is shutting down; the worker cannot exit until the
-- function returns false.
-- @treturn boolean false in the VM's first request, which must not start timers; retry later
function jobs.every_tick(fn)
  if in_first_request() then return false end
  tickers[fn] = true
  if not is_ticking then
    is_ticking = true
    jobs.start(tick_loop) -- if nginx has no free timer, this stays queued until the next job
  end
  return true
end

--- Like `every_tick`, but retries from a timer, so that it also works in init_worker_by_lua.
function jobs.every_tick_soon(fn)
  if jobs.every_tick(fn) then return end
  ngx.timer.at(WAKE_SECONDS, function(is_ending) return is_ending or jobs.every_tick_soon(fn) end)
end

return jobs
