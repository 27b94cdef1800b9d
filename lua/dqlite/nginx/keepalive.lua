--- The implicit pools from which dqlite.connect and resty.dqlite take their connections under
-- nginx, like the keepalive pools of cosockets. Callers in a worker share a pool if they pass the
-- same nodes and the same connection options. A pool lives as long as it has a connection or a
-- user.
-- @module dqlite.nginx.keepalive

local checkout = require "dqlite.pool.checkout"
local borrow = require "dqlite.pool.borrow"
local endpoints = require "dqlite.leader.endpoints"
local errors = require "dqlite.error"
local eviction = require "dqlite.pool.eviction"
local loops = require "dqlite.loop"
local new_pool = require "dqlite.pool".new
local options = require "dqlite.config.options"
local pool_options = require "dqlite.config.pool_options"
local slot_of = require "dqlite.pool.slots".of
local tls = require "dqlite.config.tls"
local use_settings = require "dqlite.pool.lifecycle".use_settings

local math, table, ipairs, pairs = math, table, ipairs, pairs
local setmetatable, tostring, type = setmetatable, tostring, type

local keepalive = {}

-- The class of `pool.manager`, see dqlite.pool.
local Manager = {}
Manager.__index = Manager

local IDLE_SECONDS, POOL_SIZE = 60, 30 -- nginx's defaults for its cosocket pools

-- The idle timeout for a pool that is unlikely to be reused. Tables and functions among the options
-- are compared by identity, so a request that creates its own never finds an earlier request's
-- pool.
local UNSHARED_IDLE_SECONDS = 0.05

-- Sets how long a pool keeps idle connections. `limits` is from `limits_of`.
local function set_idle_timeout(limits, seconds)
  limits.idle_timeout = seconds
end

-- ---- finding the pool ----

local pools = setmetatable({}, { __mode = "v" }) -- keyed by nodes and options, see keepalive.find

-- Options that may differ between callers that share a pool, and so are left out of its lookup key.
-- `tls` is listed only because it enters the key separately, as tls.identity. Per-call options,
-- such as `timeout` and `null`, are not part of the key either.
local MAY_DIFFER = { connect_timeout = true, loop = true, tls = true }

local function address_of(object)
  return ("%p"):format(object)
end

-- Serializes the connection options for a pool's lookup key. The second result is true if a table
-- or function had to be represented by its memory address.
local function options_key(settings, opts)
  local parts, has_functions = { tls.identity(settings) }, false
  for _, name in ipairs(options.FIXED) do
    local value = opts and opts[name] or settings[name]
    if MAY_DIFFER[name] then value = nil end
    local is_object = type(value) == "function" or type(value) == "table"
    local text = not is_object and ("%q"):format(tostring(value)) or endpoints.key(value)
    parts[#parts + 1], has_functions = text or address_of(value), has_functions or not text
  end
  return table.concat(parts, "\n"), has_functions
end

local recent = {} -- the last result of options_key; most programs always pass the same options

--- Looks up the pool for a caller.
-- @param where as for dqlite.connect
-- @tparam table settings from dqlite.config.options
-- @tparam[opt] table opts the options from which `settings` was made
-- @tparam boolean is_shared true if concurrent calls will share connections; such callers share a
-- pool only if they also pass the same `array_mt`
-- @treturn table|nil the pool
-- @treturn string|nil if there is no pool, the key to pass to `add`
-- @treturn boolean|nil true if the key contains the address of a table or function, so that a
-- caller with an equal copy of it would not find the pool
function keepalive.find(where, settings, opts, is_shared)
  if recent.settings ~= settings then
    recent.settings, recent.text, recent.has_functions = settings, options_key(settings, opts)
  end
  local nodes, shape = endpoints.key(where), is_shared and address_of(settings.array_mt) or ""
  local key = shape .. "\n" .. recent.text .. "\n" .. (nodes or address_of(where))
  local pool = pools[key]
  if not pool then
    return nil, key, recent.has_functions or not nodes or is_shared and opts.array_mt ~= nil
  end
  local state = pool.manager
  if state.only_user and state.only_user ~= loops.select "nginx".context() then
    state.only_user = false
    set_idle_timeout(pool.options, IDLE_SECONDS)
  end
  use_settings(pool, settings)
  return pool
end

-- Returns the pool options for a new pool. Its size is unlimited unless `backlog` is set.
local function limits_of(settings)
  local size = settings.pool_size or POOL_SIZE
  local limits = { max_idle = size }
  for name, value in pairs(pool_options.DEFAULTS) do limits[name] = value end
  limits.min_size, limits.idle_timeout = 0, IDLE_SECONDS
  limits.max_size = settings.backlog and size or math.huge
  limits.backlog = settings.backlog or math.huge
  return limits
end

--- Creates a pool and registers it, so that later callers find it.
-- @tparam[opt] string key from `find`; nil outside a worker, where the pool is private to its
-- caller
-- @tparam[opt] boolean has_objects the third result of `find`
-- @treturn table the pool
function keepalive.add(cluster, settings, key, has_objects)
  local manager = setmetatable({
    -- If the key contains an object's address: the request that created the pool, until another
    -- request finds it. Meanwhile, idle connections are closed almost at once.
    only_user = has_objects and loops.select "nginx".context(),
    is_private = not key, -- true if the caller must close the pool
    times = 0, -- the result of resty.dqlite's `get_reused_times`
  }, Manager)
  local pool = new_pool(cluster, settings, limits_of(settings), manager)
  if has_objects then set_idle_timeout(pool.options, UNSHARED_IDLE_SECONDS) end
  if key then pools[key] = pool end
  return pool
end

-- ---- connections ----

local MAX_THROTTLE_SECONDS, THROTTLE_PAUSE_SECONDS = 2, 0.01

--- Delays a call while many connections are in use and nginx has no free timer. Calls cannot share
-- a connection then, so a burst would exhaust worker_connections.
-- @tparam number seconds the call's timeout
-- @treturn number the seconds that remain, at least half of them
function keepalive.throttle(pool, seconds)
  local loop, slots = pool.loop, pool.slots
  if not (loop and loop.lacks_timer() and loops.can_wait(loop)) then return seconds end
  local began, limit = loop.now(), math.min(MAX_THROTTLE_SECONDS, seconds / 2)
  while slots.size - slots.idle_count >= POOL_SIZE and loop.now() - began < limit do
    loop.sleep(THROTTLE_PAUSE_SECONDS)
  end
  return seconds - math.min(loop.now() - began, limit)
end

--- Acquires a connection. It is closed if the request ends without releasing it.
-- @tparam number seconds the timeout for waiting and connecting
-- @treturn table|nil
-- @treturn table|nil the error
function keepalive.acquire(pool, seconds)
  pool:bind()
  return borrow.acquire(pool, keepalive.throttle(pool, seconds))
end

local function is_count(value)
  return type(value) == "number" and value >= 1 and value % 1 == 0
end

--- Applies the arguments of set_keepalive to a pool. Raises if one is invalid.
-- @param[opt] idle seconds after which an idle connection is closed; 0 for never
-- @param[opt] size how many idle connections to keep; the option `pool_size` takes precedence
function keepalive.set_limits(pool, idle, size)
  if idle ~= nil and not (type(idle) == "number" and idle >= 0) then
    errors.misuse("set_keepalive takes a number of seconds")
  elseif size ~= nil and not is_count(size) then
    errors.misuse("set_keepalive takes a positive whole number of connections")
  end
  local limits = pool.options
  if size and not pool.settings.pool_size then limits.max_idle = size end
  idle = pool.manager.only_user and UNSHARED_IDLE_SECONDS
    or idle == 0 and math.huge or idle or IDLE_SECONDS
  if idle < limits.idle_timeout then pool.slots:schedule_sweep(0) end
  set_idle_timeout(limits, idle)
end

--- Increments the count that resty.dqlite's `get_reused_times` returns, or resets it if the pool is
-- empty. Called by `set_keepalive` on an object that holds no dedicated connection.
function keepalive.count_use(pool)
  local state = pool.manager
  state.times = pool.slots.size > 0 and state.times + 1 or 0
end

local function release_error(conn)
  if not conn.channel:is_open() then return conn.channel:closed_error() end
  return conn.core:transaction() and errors.new {
    kind = "closed",
    message = "a transaction was open and has been rolled back",
    address = conn.address,
    fatal = true,
  }
end

--- Returns a connection to the pool, see Connection:set_keepalive.
-- @treturn true|nil
-- @treturn table|nil the error
function keepalive.release(pool, conn)
  local err = release_error(conn)
  checkout.give(pool, conn, false)
  if err then return nil, err end
  return true
end

--- Implements Connection:set_keepalive.
function Manager.keep(pool, conn, idle, size)
  keepalive.set_limits(pool, idle, size)
  return keepalive.release(pool, conn)
end

--- Takes a connection back. If it was closed, its object stays valid, but closed.
function Manager.give(pool, conn)
  if not conn.closed then return checkout.give(pool, conn, false) end
  local slot = slot_of(conn.lease)
  if slot then pool.slots:drop(slot) end
end

-- A connection that has been idle for longer is not needed for the current load.
local SURPLUS_SECONDS = 0.25

--- Drops the idle connections in excess of `max_idle`.
function Manager.trim(pool, now)
  eviction.drop_idle(pool, function(slot)
    return pool.slots.idle_count > pool.options.max_idle and now - slot.since > SURPLUS_SECONDS
  end)
end

return keepalive
