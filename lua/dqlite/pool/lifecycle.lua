--- Opens and closes a pool, binds it to a loop, and runs its periodic maintenance.
-- @module dqlite.pool.lifecycle

local checkout = require "dqlite.pool.checkout"
local coroutines = require "dqlite.util.coroutine"
local errors = require "dqlite.error"
local eviction = require "dqlite.pool.eviction"
local fork = require "dqlite.util.fork"
local listeners = require "dqlite.pool.listener"
local loops = require "dqlite.loop"
local new_slots = require "dqlite.pool.slots".new
local outages = require "dqlite.pool.outage"
local multiplex = require "dqlite.pool.multiplex"

local math, error, pairs, pcall, setmetatable = math, error, pairs, pcall, setmetatable

local lifecycle = {}

local function add_first(pool, deadline, state)
  local ok, added, err = pcall(checkout.add, pool, deadline)
  if not ok then state.raised = state.raised or { added } end
  if not added then state.failure = state.failure or err end
  state.missing = state.missing - 1
  state.done:signal()
end

-- Opens the first `min_size` connections, concurrently if the loop runs coroutines.
local function warm_up(pool, deadline)
  local state = { missing = pool.options.min_size, done = loops.cond(pool.loop) }
  local add = coroutines.bind(add_first, pool, deadline, state)
  if state.missing == 1 or not loops.can_spawn(pool.loop) then
    while state.missing > 0 and not state.failure and not state.raised do add() end
  else
    for _ = 1, state.missing do pool.loop.start(add) end
    while state.missing > 0 do
      local _, kind, reason = state.done:wait()
      if kind == "misuse" then state.raised, state.missing = { reason }, 0 end
    end
  end
  if state.raised then pool:close(0) end
  if state.raised then error(state.raised[1], 0) end
  return state.failure
end

--- Initializes a pool and opens its first connections.
-- @treturn table|nil the error if that fails, in which case the pool is closed
function lifecycle.begin(pool)
  local options = pool.options
  pool.slots = new_slots(options.max_size, options.backlog,
    function(slot) eviction.drop(pool, slot) end,
    function() eviction.reclaim(pool, loops.running()) end)
  if options.min_size == 0 or loops.is_nginx(pool.settings.loop) then return nil end
  lifecycle.bind(pool)
  local failure = warm_up(pool, pool.loop.now() + pool.acquire_timeout)
  if failure then pool:close(0) end
  return failure
end

-- Unbinds the pool from a loop that cannot be used here, so that it can be bound to the running
-- one.
local function unbind(pool)
  local loop = not pool.settings.loop and loops.select()
  if not loop or loop == pool.loop or not loops.can_wait(loop) then loops.check_wait(pool.loop) end
  eviction.drop_all(pool)
  pool.listener.dedicated:close()
  if pool.slots.size > 0 then
    errors.misuse(("%d pooled connections are in use outside the current loop: release them first,"
      .. " or create a pool for each loop"):format(pool.slots.size))
  end
  pool.loop = nil
end

local REFILL_RETRY_SECONDS = 5 -- the pause after a failed refill

-- Opens connections up to `min_size`. This runs in its own coroutine, so that an unresponsive node
-- does not block the caller.
local function refill(pool, now)
  if pool.slots.size >= pool.options.min_size or now < pool.retry_at then return end
  pool.retry_at = math.huge
  pool.loop.start(function()
    local ok, added
    repeat
      ok, added = pcall(checkout.add, pool, pool.loop.now() + pool.acquire_timeout)
    until not (ok and added) or pool.slots.size >= pool.options.min_size
    pool.retry_at = ok and added and 0 or pool.loop.now() + REFILL_RETRY_SECONDS
  end)
end

local function has_connections(pool)
  return pool.slots.size > 0 or pool.cache and pool.cache:is_connected()
    or pool.listener and pool.listener.dedicated.channel ~= false
end

-- One round of maintenance. Returns whether further rounds are needed. `is_ending` is true when the
-- nginx worker is shutting down.
local function maintain(pool, is_ending)
  local slots, now = pool.slots, pool.loop.now()
  eviction.reclaim(pool)
  if slots.closed then return slots.size > 0 end
  if is_ending then
    eviction.drop_all(pool)
    if pool.cache then pool.cache.dedicated:close() end
    if pool.listener then pool.listener.dedicated:close() end
    return has_connections(pool)
  end
  eviction.sweep(pool, now)
  if pool.keepalive then eviction.trim(pool, pool.options.max_idle, now) end
  refill(pool, now)
  return has_connections(pool) or pool.options.min_size > 0
end

-- Runs one round of maintenance. If no more are needed, `is_maintained` becomes false, so that the
-- next use of the pool restarts it.
local function on_tick(pool, is_ending)
  pool.is_maintained = maintain(pool, is_ending)
  return pool.is_maintained
end

-- Registers the pool for periodic maintenance, on loops that offer it (nginx). The callback refers
-- to the pool weakly, so that an unused pool can be collected. The exception is an internal
-- keepalive pool, which the application has no reference to.
local function start_maintenance(pool)
  local loop = pool.loop
  if pool.is_maintained or not loop.every_tick then return end
  local weak = setmetatable({ pool = pool }, { __mode = not pool.keepalive and "v" or nil })
  pool.is_maintained = loop.every_tick(function(is_ending)
    local mine = weak.pool
    return mine ~= nil and on_tick(mine, is_ending)
  end)
end

--- Binds the pool to a loop, see Pool:bind.
function lifecycle.bind(pool)
  if not pool.loop and loops.is_nginx(pool.settings.loop) then
    pool.process = fork.current() -- it may have been created before nginx forked
  end
  fork.check(pool.process, "the pool", "create one in this process, after the fork")
  if pool.loop then
    pool.cluster:check_open()
    if pool.slots.has_leak then eviction.reclaim(pool) end
    if loops.can_wait(pool.loop) then return start_maintenance(pool) end
    unbind(pool)
  end
  local loop = loops.select(pool.settings.loop)
  pool.cluster = pool.cluster:for_loop(loop)
  pool.cluster:bind(pool.settings, loop)
  pool.slots:bind(loop)
  pool.outage = outages.new(pool, loop)
  pool.loop = loop
  pool.multiplexer, pool.multiplex_from = multiplex.new(pool)
  pool.cache = false -- its condition variable belongs to the previous loop
  pool.batch = false -- it also belongs to the previous loop
  pool.listener = listeners.new(pool)
  start_maintenance(pool)
end

--- Adds the numbers of connections and waiters to `stats`; see Pool:stats.
function lifecycle.add_stats(pool, stats)
  local slots = pool.slots
  if slots.has_leak and not fork.is_inherited(pool.process) then eviction.reclaim(pool) end
  stats.size, stats.max_size, stats.min_size = slots.size, slots.max_size, pool.options.min_size
  stats.idle, stats.in_use, stats.waiting = slots.idle_count, slots.used_count, slots.waiting
  if pool.batch then stats.waiting = stats.waiting + #pool.batch - 1 end -- count each batched write
  stats.connecting = slots.size - slots.idle_count - slots.used_count
end

-- Closes a pool inherited through fork. Only the descriptors are closed; nothing is sent.
local function close_inherited(pool)
  pool.slots.closed = true
  for slot in pairs(pool.slots.all) do
    if slot.channel then slot.channel:close() end
  end
end

-- Aborts all remaining connections: those in use, in `init`, or being rolled back. Their users
-- still return the slots.
local function abort_all(pool)
  for slot in pairs(pool.slots.all) do
    if slot.channel then slot.channel:fail("closed", "the pool was closed") end
  end
end

--- See Pool:close.
-- @tparam table pool
-- @tparam number timeout seconds
function lifecycle.close(pool, timeout)
  if fork.is_inherited(pool.process) then return close_inherited(pool) end
  local slots = pool.slots
  slots:close()
  if pool.cache then pool.cache.dedicated:close() end
  if pool.listener then pool.listener.dedicated:close() end
  pool.cache = false
  eviction.drop_all(pool)
  if slots.size == 0 then return end
  local deadline = pool.loop.now() + timeout
  if pool.loop.now() < deadline and loops.can_wait(pool.loop) then
    local _, kind, reason = slots:wait_empty(deadline)
    if kind == "misuse" then errors.misuse(reason) end
  end
  abort_all(pool)
end

return lifecycle
