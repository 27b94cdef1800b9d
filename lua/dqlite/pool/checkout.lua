--- Checks connections out of a pool and back in. On the way out, a connection is opened or
-- verified; on the way in, it is rolled back or dropped.
--
-- A pooled connection consists of:
--
-- * a slot (dqlite.pool.slots): its place in the pool, which outlives it;
-- * a channel (dqlite.protocol.channel), with the stream that carries its bytes and the session in
--   C that parses them;
-- * a connection object (dqlite.client.connection). Each user gets a new one, so that the previous
--   user cannot interfere. The pool's own calls (`is_internal`) reuse the same object;
-- * the connection's lease, which points back to the slot. A slot in use does not refer to its
--   connection, so a leaked connection is garbage-collected, and its lease then frees the slot.
--
-- A lease has the fields `pool`, `slot`, `generation` (the slot's, at checkout) and `acquired`
-- (true if the application called `acquire`; with the option `debug`, the traceback). It is
-- allocated with the connection, so that nothing here allocates while a slot is in use.
-- @module dqlite.pool.checkout

local cleanup = require "dqlite.util.cleanup"
local connection = require "dqlite.client.connection"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local eviction = require "dqlite.pool.eviction"
local fork = require "dqlite.util.fork"
local loops = require "dqlite.loop"
local server_features = require "dqlite.client.server_features"

local math, error, pairs, pcall = math, error, pairs, pcall

local checkout = {}

local running = loops.running

-- ---- leases: tracking who has checked out a connection ----

-- Runs when a checked-out connection is garbage-collected, and marks its slot as leaked. A
-- finalizer cannot do the cleanup itself, so it asks the loop to free the slot if a caller is
-- waiting or the connection is open and may hold a lock. Otherwise the pool's next call frees it,
-- because the loop may be gone at program exit. If the loop cannot defer work, the socket is closed
-- here to release any lock.
local function on_gc(lease)
  local pool, slot = lease.pool, lease.slot
  if not slot or slot.generation ~= lease.generation or slot.state ~= "used" then return end
  if fork.is_inherited(pool.process) then return end
  lease.slot, slot.leaked, pool.slots.has_leak = false, lease, true
  local channel, later = slot.channel, pool.loop.later_finalize
  if later then
    if pool.slots.waiting == 0 and not (channel and channel:is_open()) then return end
    later(function() eviction.reclaim(pool) end)
  elseif channel and channel.core:outstanding() == 0 then
    pcall(channel.close, channel)
  end
end

-- Under nginx, the pool opens an extra socket to detect when a request ends. This error is returned
-- if nginx has none left.
local function no_socket_error()
  return errors.new {
    kind = "pool",
    message = "nginx has no socket left for the request: raise worker_connections, and"
      .. " worker_rlimit_nofile",
    retryable = true,
  }
end

local function prepare_lease(pool, conn)
  local lease = { pool = pool, slot = false, generation = 0, acquired = false, request = false }
  conn.finalizer = cleanup.on_collect(function() on_gc(lease) end)
  conn.lease = lease
end

--- Hands out a slot's connection. If the user leaks it, the slot is freed when the connection is
-- garbage-collected.
-- @tparam table pool
-- @tparam table slot from `take`
-- @tparam boolean is_internal true if the application will never see the connection
-- @param limit the deadline for all calls on the connection, or false
-- @treturn table|nil the connection
-- @treturn table|nil the error
function checkout.lease(pool, slot, is_internal, limit)
  local conn = slot.conn
  if not is_internal then
    if not pool.slots:hold(slot) then
      checkout.put(pool, slot, conn)
      return nil, no_socket_error()
    end
    slot.owner, slot.uses = false, slot.uses + 1
    conn.lease.request = slot.request
  end
  conn:set_limit(limit)
  conn.lease.slot, conn.lease.generation = slot, slot.generation
  slot.conn = false
  pool.slots:use(slot)
  pool.counters.acquires = pool.counters.acquires + 1
  return conn
end

--- The fast path for pool:fetch, pool:execute, etc.: checks out the most recently returned
-- connection. Returns nil if none is idle, or if it needs a liveness check or the `setup` hook
-- first. The slot is freed if the coroutine dies during the call.
-- @tparam table pool
-- @treturn table|nil
function checkout.take_ready(pool)
  local loop = pool.loop
  if not loop or pool.options.setup then return nil end
  local slot = pool.slots:take_ready(loop.now(), core.IDLE_CHECK_SECONDS, pool.cluster.changes)
  if not slot then return nil end
  local conn = slot.conn
  local lease, counters = conn.lease, pool.counters
  slot.conn, slot.owner, lease.slot, lease.generation = false, running(), slot, slot.generation
  counters.acquires = counters.acquires + 1
  return conn
end

--- Ties a connection to the running coroutine, so that the slot is freed if the coroutine dies.
-- Call it before passing the connection to an application function. The reference is weak, so an
-- abandoned coroutine can still be collected.
function checkout.run_with(conn)
  conn.lease.acquired = false
  local slot = conn.lease.slot
  slot.runner[1], slot.runner_generation = running(), slot.generation
end

-- ---- taking a connection ----

--- Runs the `init` or `setup` hook, which may fail with `nil, err` or `false, err`. Connection
-- state that the hook sets (a PRAGMA, a temporary table) is kept for later users.
-- @tparam table pool
-- @tparam function fn
-- @tparam table conn
-- @tparam number deadline applies to the hook's calls on the connection
-- @treturn true|nil
-- @return the error
function checkout.run_user(pool, fn, conn, deadline)
  conn:set_limit(deadline)
  local done, err = fn(conn.public)
  if errors.is_failure(done, err) then return nil, err end
  conn.channel.core:clear_altered()
  if conn.detected.temporary then pool.has_temporary = true end
  return true
end

-- True if the connection seems usable, as far as can be told without a system call.
local function looks_usable(pool, slot, now)
  if now > slot.expires_at or eviction.is_stale(pool, slot) then return false end
  local stream = slot.channel.stream
  return stream and (not stream.is_usable or stream:is_usable())
end

-- True if the node responds on a connection that has long been idle. Uses only half of the
-- remaining time, to leave enough for reconnecting.
local function node_responds(pool, slot, now, deadline)
  local channel = slot.channel
  if not pool.slots:hold(slot) then return false end
  channel:enter()
  local responds = channel:ping(now + (deadline - now) / 2)
  channel:leave()
  return responds
end

local function is_usable(pool, slot, now, deadline, cutoff)
  if not looks_usable(pool, slot, now) then return false end
  -- After a leader change, even a recently used connection is checked.
  local channel, changes = slot.channel, pool.cluster.changes
  local idle = slot.changes == changes and now - slot.since or math.huge
  local stream = channel.stream
  if idle <= core.IDLE_CHECK_SECONDS then return true end
  if stream.poll_idle then stream:poll_idle() end
  local is_alive = stream:alive()
  if is_alive and idle > core.IDLE_PING_SECONDS then
    local function drop() eviction.drop(pool, slot) end
    local limit = pool.outage:check_limit(deadline, cutoff)
    is_alive = cleanup.on_close(drop, node_responds, pool, slot, now, limit)
  end
  if not is_alive then pool.cluster:forget(channel.name) end
  slot.changes = changes
  return is_alive
end

-- Shortens `max_lifetime` by up to 10% at random, so that connections that were opened together do
-- not all expire together.
local function lifetime_of(pool)
  return pool.options.max_lifetime * (1 - core.random() / 10)
end

local function dial(pool, slot, deadline, cutoff)
  local began = pool.loop.now()
  local channel, err = pool.outage:connect(deadline, cutoff, slot)
  if not channel then
    pool.observer:connect_failed()
    return nil, err
  end
  slot.channel, slot.changes = channel, pool.cluster.changes
  eviction.follow_leader(pool)
  -- Under nginx, periodic maintenance stops while the pool has no connections; `bind` restarts it.
  if pool.loop.every_tick and not pool.is_maintained then pool:bind() end
  local now = pool.loop.now()
  slot.since, slot.expires_at, slot.uses = now, now + lifetime_of(pool), 0
  slot.is_passing = channel.stream.is_per_request or false
  slot.conn = connection.new(channel, pool.settings, pool.observer)
  pool.has_group_commit = server_features.group_commit(slot.conn)
  pool.all_confirm = pool.all_confirm and channel.core:confirms_leadership()
  pool.observer:connected(channel, now - began)
  if pool.slots.closed then return nil, checkout.closed_error() end
  if not pool.options.init then return true end
  slot.in_init = true
  local done, failed = checkout.run_user(pool, pool.options.init, slot.conn, deadline)
  slot.in_init = false
  return done, failed
end

local function ensure_connection(pool, slot, deadline, cutoff)
  if pool.slots.closed then return nil, checkout.closed_error() end
  if slot.conn and not is_usable(pool, slot, pool.loop.now(), deadline, cutoff) then
    slot.channel:quit()
    slot.conn, slot.channel = false, false
  end
  if not slot.conn then
    local function drop() eviction.drop(pool, slot) end
    if not pool.slots:hold(slot) then return nil, no_socket_error() end
    local done, err = cleanup.on_close(drop, dial, pool, slot, deadline, cutoff)
    if not done then return nil, err end
    prepare_lease(pool, slot.conn)
  end
  return true
end

function checkout.closed_error()
  return errors.new { kind = "pool", message = "the pool is closed" }
end

--- Returns the error for a caller that has waited `seconds` for a connection in vain.
function checkout.timeout_error(pool, seconds)
  local slots, outage = pool.slots, pool.outage:error(seconds / 2)
  if outage then return outage end
  if slots.used_count == 0 or slots.max_size == math.huge then
    local message = ("no connection was established in %.1f s"):format(seconds)
    return errors.new { kind = "timeout", message = message, retryable = true }
  end
  return errors.new {
    kind = "pool",
    message = ("no connection became free in %.1f s: %d of %d are in use, %d other calls are"
      .. " waiting")
      :format(seconds, slots.used_count, slots.max_size, slots.waiting),
    retryable = true,
  }
end

local MIN_OUTAGE_SECONDS = 0.5 -- after this long, report the outage instead of a full wait queue

local function full_error(pool)
  local slots = pool.slots
  return pool.outage:error(MIN_OUTAGE_SECONDS) or errors.new {
    kind = "pool",
    message = ("all %d connections are in use, and %d calls are already waiting for one")
      :format(slots.max_size, slots.waiting),
    retryable = true,
  }
end

-- Frees the slots of dead coroutines and leaked connections, then tries again to take a slot.
-- Skipped if other callers are already waiting, since they do this periodically.
local function reclaim_and_take(pool, me)
  if pool.slots.waiting > 0 then return nil end
  eviction.reclaim(pool, me)
  return pool.slots:take_free(me)
end

--- True if the coroutine `me` holds every connection of the pool, through `with` or `transaction`.
-- Waiting for another connection would then deadlock.
function checkout.has_all(slots, me)
  for slot in pairs(slots.all) do
    if slot.runner_generation ~= slot.generation or slot.runner[1] ~= me then return false end
  end
  return true
end

--- True if the coroutine `me` holds any connection of the pool, through `with` or `transaction`.
function checkout.has_any(slots, me)
  for slot in pairs(slots.all) do
    if slot.runner_generation == slot.generation and slot.runner[1] == me then return true end
  end
  return false
end

local function deadlock_error(pool)
  return errors.new {
    kind = "pool",
    message = ("all connections (%d) are in use here, and none can be released while this call"
      .. " waits: use one of them, or increase max_size"):format(pool.slots.max_size),
  }
end

-- Returns a slot and the current time, or nil and an error.
local function take(pool, began, deadline, cutoff, me)
  local slots = pool.slots
  local slot = slots:take_free(me) or reclaim_and_take(pool, me)
  if slot then return slot, began end
  if not slots.closed and checkout.has_all(slots, me) then return nil, deadlock_error(pool) end
  local waited, kind, reason = slots:wait(deadline, me, pool.outage, cutoff)
  local now = pool.loop.now()
  if not slots.closed then pool.observer:waited(now - began, waited ~= nil) end
  if kind == "full" then return nil, full_error(pool) end
  if waited then return waited, now end
  if kind == "misuse" then errors.misuse(reason) end
  if slots.closed then return nil, checkout.closed_error() end
  if pool.outage:rejects(deadline, cutoff) then return pool.outage:reject() end
  -- If the wait ended well before the deadline, no other coroutine can run to release a connection:
  -- a deadlock. The 0.01 s margin allows for timers that fire early.
  if deadline - now > 0.01 then return nil, deadlock_error(pool) end
  return nil, checkout.timeout_error(pool, now - began)
end

--- Takes a slot whose connection works, as far as the client can tell.
-- @tparam table pool
-- @tparam number began when the call began, on the loop's clock
-- @tparam number deadline on the same clock
-- @tparam number|false cutoff fail fast if an outage began before this time; false for never
-- @treturn table|nil the slot
-- @treturn table|nil the error
function checkout.take(pool, began, deadline, cutoff)
  local slot, now = take(pool, began, deadline, cutoff, running())
  if not slot then return nil, now end
  local was_used = slot.conn and now - slot.since <= core.IDLE_CHECK_SECONDS
    and slot.changes == pool.cluster.changes
  if was_used and looks_usable(pool, slot, now) then return slot end
  local ok, filled, failed = pcall(ensure_connection, pool, slot, deadline, cutoff)
  if ok and filled and not pool.slots.closed then return slot end
  eviction.drop(pool, slot)
  if not ok then error(filled, 0) end
  return nil, failed or checkout.closed_error()
end

--- Opens an idle connection in advance, unless the pool is full.
-- @tparam table pool
-- @tparam number deadline on the loop's clock
-- @treturn true|nil
-- @treturn table|nil the error
function checkout.add(pool, deadline)
  local slot = pool.slots:add(running())
  if not slot then return true end
  local ok, filled, failed = pcall(ensure_connection, pool, slot, deadline, false)
  if ok and filled then return checkout.put(pool, slot, slot.conn) end
  eviction.drop(pool, slot)
  if not ok then error(filled, 0) end
  return nil, failed
end

-- ---- returning a connection ----

-- True if the connection can be reused as it is: no call is in progress and nothing needs cleanup.
local function is_ready(conn)
  local channel = conn.channel
  return channel.stream and not channel.owner and conn.core:is_idle()
end

-- Rolls back and drains unread responses. Returns whether the connection can be reused.
local function clean(pool, conn)
  local channel = conn.channel
  if not channel.stream or channel.core:is_altered() then return false end
  if channel:is_in_call() then
    channel:fail("closed", "the connection was released to the pool in the middle of a call")
    return false
  end
  return loops.can_wait(pool.loop) and conn:reset() and channel.stream
end

--- Returns a slot with a clean connection to the pool.
-- @treturn true
function checkout.put(pool, slot, conn)
  local slots, now = pool.slots, pool.loop.now()
  slot.conn = conn
  if slots.closed or now > slot.expires_at or eviction.is_stale(pool, slot) then
    eviction.drop(pool, slot)
  else
    slots:put(slot, now)
  end
  return true
end

local function clean_or_forget(pool, slot, conn)
  local function drop() eviction.drop(pool, slot) end
  if cleanup.on_close(drop, clean, pool, conn) then return true end
  local channel = conn.channel
  if channel.cause then pool.cluster:forget(channel.name, channel.cause.kind == "not_leader") end
  eviction.follow_leader(pool)
  return false
end

local function put_back(pool, slot, conn, is_internal)
  if not is_internal then
    conn = connection.renew(conn)
    prepare_lease(pool, conn)
  end
  if not is_ready(conn) and not clean_or_forget(pool, slot, conn) then return false end
  return checkout.put(pool, slot, conn)
end

--- Checks a connection back in. A second call does nothing.
-- @tparam table pool
-- @tparam table conn
-- @tparam boolean is_internal true if the application has never seen the connection
function checkout.give(pool, conn, is_internal)
  local lease = conn.lease
  local slot = lease.slot
  if pool.process ~= fork.current() then return conn.channel:close() end
  if pool.cache and conn.core:take_write_flag() then pool.cache:invalidate() end
  if not slot or lease.generation ~= slot.generation then return end
  if is_internal and is_ready(conn) then
    if conn.limit then conn:set_limit(false) end
    checkout.put(pool, slot, conn)
    lease.slot = false
    return
  end
  pool.slots:reserve(slot, running())
  lease.slot = false
  local ok, put = true, false
  if pool.slots:hold(slot) then ok, put = pcall(put_back, pool, slot, conn, is_internal) end
  if ok and put then return end
  if slot.generation == lease.generation then eviction.drop(pool, slot) end
  if not ok then error(put, 0) end
end

--- Checks a connection from `take_ready` back in after a successful call. Falls back on `give` if
-- the connection needs cleanup, the leader has changed, or the pool was closed.
function checkout.give_ready(pool, conn)
  local lease, slots = conn.lease, pool.slots
  local slot, session = lease.slot, conn.core
  if pool.cache and session:take_write_flag() then pool.cache:invalidate() end
  local is_usual = slot and lease.generation == slot.generation and not slots.closed
    and slot.changes == pool.cluster.changes and conn.channel.stream and session:is_idle()
  if not is_usual then return checkout.give(pool, conn, true) end
  slot.conn = conn
  slots:put(slot, pool.loop.now())
  lease.slot = false
end

return checkout
