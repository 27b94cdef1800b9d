--- Checks connections out of a pool and back in. On the way out, a connection is opened or
-- verified; on the way in, it is rolled back or dropped.
--
-- Each user gets a new connection object on the slot's channel, so that the previous user cannot
-- interfere. The pool's own calls (`is_internal`) reuse the same object.
-- @module dqlite.pool.checkout

local cleanup = require "dqlite.util.cleanup"
local connection = require "dqlite.client.connection"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local eviction = require "dqlite.pool.eviction"
local failures = require "dqlite.client.failure"
local fork = require "dqlite.util.fork"
local loops = require "dqlite.loop"
local own_rowid = require "dqlite.client.own_rowid"
local pool_slots = require "dqlite.pool.slots"
local queue_errors = require "dqlite.pool.queue_errors"
local records = require "dqlite.pool.call_record"

local math, error, pcall = math, error, pcall

local checkout = {}

local running = loops.running

-- A finalizer cannot free a leaked slot, so it asks the loop to, if a caller is waiting or the
-- connection may hold a lock. Otherwise the pool's next call frees it, because the loop may be gone
-- at program exit. If the loop cannot defer work, the socket is closed here to release any lock.
local function on_leak(pool, slot)
  if fork.is_inherited(pool.process) then return end
  local channel, later = slot.channel, pool.loop.later_finalize
  if later then
    if pool.queue.waiting > 0 or channel:is_open() then
      later(function() pool.slots:reclaim() end)
    end
  elseif channel.core:outstanding() == 0 then
    pcall(channel.close, channel)
  end
end

-- Calls a function that waits, and drops the reserved slot if the coroutine is closed meanwhile.
local function protect(fn, pool, slot, ...)
  local generation = slot.generation
  local function drop() return slot.generation == generation and pool.slots:drop(slot) end
  return cleanup.on_close(drop, fn, pool, slot, ...)
end

local function is_obsolete(pool, slot, now)
  return now > slot.expires_at or eviction.is_stale(pool, slot)
end

-- The fast path sets no limit of its own, so an idle connection must not keep one. It also refuses
-- last_insert_rowid(), and so need not track it.
local function put(pool, slot, conn)
  local slots, now = pool.slots, pool.loop.now()
  if slots.closed or is_obsolete(pool, slot, now) then return slots:drop(slot) end
  conn = conn or slot.conn
  if conn.limit then conn:set_limit(false) end
  conn.core:set_own_rowid()
  slots:put(slot, now, conn)
end

-- ---- taking a connection ----

-- Raises if a hook has left a transaction open: the next write would join it, be confirmed, and
-- then be rolled back. Only the server knows for certain. Returns the error of asking it, if any.
local function check_no_transaction(conn, hook)
  if not conn:in_transaction() then return nil end
  local was_open, err = conn:execute "ROLLBACK"
  if was_open then
    errors.misuse(("the pool's `%s` leaves a transaction open: end it with COMMIT"):format(hook))
  end
  return not failures.is_no_transaction(err) and err or nil
end

-- Runs the `init` or `setup` hook, which may fail with `nil, err` or `false, err`.
local function run_hook(pool, hook, conn, deadline)
  conn:set_limit(deadline)
  local done, err = pool.options[hook](conn.public)
  if errors.is_failure(done, err) then return nil, err end
  err = check_no_transaction(conn, hook)
  if err then return nil, err end
  pool.slots:keep_settings(conn)
  return true
end

-- Returns how long a connection has been idle, or nil if it is known to be useless. After a leader
-- change, or once the member list has expired, even one that was just used counts as long idle.
local function idle_seconds(pool, slot, now)
  if not slot.conn or is_obsolete(pool, slot, now) or not slot.channel:is_usable() then return end
  local cluster = pool.cluster
  if slot.changes ~= cluster.changes or now >= cluster.members_expire_at then return math.huge end
  return now - slot.since
end

local function is_alive(pool, slot, call)
  local channel, changes, now = slot.channel, pool.cluster.changes, pool.loop.now()
  local stream, idle = channel.stream, idle_seconds(pool, slot, now)
  if not idle then return false end
  if stream.poll_idle then stream:poll_idle() end
  local works = stream:alive() and (idle <= core.IDLE_PING_SECONDS
    or slot.holder:hold() and pool.cluster:ping(channel, pool.outage:check_limit(call)))
  if works then pool_slots.set_channel(slot, channel, changes) end
  if not works then pool.cluster:forget(channel.name) end
  return works
end

local function dial(pool, slot, call)
  local began = pool.loop.now()
  local channel, err = pool.outage:connect(call, slot)
  if not channel then
    pool.observer:connect_failed()
    return nil, err
  end
  pool_slots.set_channel(slot, channel, pool.cluster.changes)
  eviction.sweep(pool, pool.loop.now())
  pool.loop.every_tick(pool.maintain) -- it stops while the pool has no connections
  -- Connections that were opened together should not all expire together.
  local lifetime = pool.options.max_lifetime * (1 - core.random() / 10)
  pool.slots:attach(slot, connection.new(channel, pool.settings, pool.observer), lifetime,
    channel:is_shareable() and not pool.options.setup)
  pool.observer:connected(channel, slot.since - began)
  if pool.slots.closed or not pool.options.init then return true end
  return run_hook(pool, "init", slot.conn, call.acquire_by)
end

local function check_or_dial(pool, slot, call)
  if pool.slots.closed then return nil end
  if slot.conn then
    if is_alive(pool, slot, call) then return true end
    slot.channel:quit()
    pool_slots.detach(slot)
  end
  local done, err = slot.holder:hold()
  if done then done, err = dial(pool, slot, call) end
  if done then pool.slots:new_lease(slot, slot.conn, pool, on_leak) end
  return done, err
end

-- Returns the reserved slot with a working connection; or frees it, and returns nil and an error.
local function ensure_connection(pool, slot, call)
  local ok, done, err = pcall(protect, check_or_dial, pool, slot, call)
  if ok and done and not pool.slots.closed then return slot end
  pool.slots:drop(slot)
  if not ok then error(done, 0) end
  return nil, err or queue_errors.closed()
end

local function set_up(pool, conn, deadline, limit)
  local ok, done, err = pcall(run_hook, pool, "setup", conn, deadline)
  conn:set_limit(limit)
  own_rowid.reset(conn)
  if ok and done then return conn end
  pcall(checkout.give, pool, conn, false)
  if not ok then error(done, 0) end
  return nil, err, "setup"
end

--- Hands out a connection that works, as far as the client can tell. If the user leaks it, the slot
-- is freed when the connection is garbage-collected.
-- @tparam table pool
-- @tparam table slot from dqlite.pool.queue; it is returned to the pool if this fails
-- @tparam table call from dqlite.pool.call_record. Its `acquire_by` limits checking or opening the
-- connection and `setup`; its `deadline` limits all calls on the connection
-- @treturn table|nil the connection
-- @treturn table|nil the error
-- @treturn string|nil "setup" if there was a connection, but that hook failed
function checkout.lease(pool, slot, call)
  if (idle_seconds(pool, slot, pool.loop.now()) or math.huge) > core.IDLE_CHECK_SECONDS then
    local is_ready, err = ensure_connection(pool, slot, call)
    if not is_ready then return nil, err end
  end
  local is_internal = call.is_internal and not pool.options.setup -- which may keep a reference
  if not is_internal then
    local is_held, err = slot.holder:hold()
    if not is_held then
      put(pool, slot)
      return nil, err
    end
  end
  local limit = call.deadline < math.huge and call.deadline
  slot.conn:set_limit(limit)
  local conn = pool.slots:use(slot, is_internal)
  own_rowid.reset(conn)
  if pool.options.setup then return set_up(pool, conn, call.acquire_by, limit) end
  return conn
end

--- Opens an idle connection in advance, unless the pool is full.
-- @tparam table pool
-- @tparam number deadline on the loop's clock
-- @treturn true|nil
-- @treturn table|nil the error
function checkout.add(pool, deadline)
  if pool.slots.closed then return nil, queue_errors.closed() end
  local call = records.set_wait(records.new(pool.loop.now(), math.huge), deadline, false)
  local slot = pool.slots:add(running())
  if not slot then return true end
  local done, err = ensure_connection(pool, slot, call)
  if done then put(pool, slot) end
  return done and true, err
end

-- ---- returning a connection ----

-- True if the connection can be reused as it is: no call is in progress and nothing needs cleanup.
local function is_ready(conn)
  local channel = conn.channel
  return channel.stream and not channel.owner and conn.core:is_idle()
end

-- Rolls back and drains unread responses, before the deadline of the last user's call, if any.
-- Returns whether the connection can be reused. Otherwise, closing it ends its transaction.
local function clean(pool, _, conn, deadline)
  local channel = conn.channel
  if not channel.stream or channel.core:is_altered() then return false end
  if channel:is_in_call() then
    channel:fail("closed", "the connection was released to the pool in the middle of a call")
    return false
  end
  conn:set_limit(deadline)
  return loops.can_wait(pool.loop) and conn:reset() and channel.stream
end

local function clean_and_put(pool, slot, conn, is_internal)
  if not slot.holder:hold() then return false end
  local deadline = conn.limit
  if not is_internal then
    conn = connection.renew(conn)
    pool.slots:new_lease(slot, conn, pool, on_leak)
  end
  if is_ready(conn) or protect(clean, pool, slot, conn, deadline) then
    put(pool, slot, conn)
    return true
  end
  local channel = conn.channel
  if channel.cause then pool.cluster:forget(channel.name, channel.cause.kind == "not_leader") end
  eviction.sweep(pool, pool.loop.now())
end

--- Checks a connection back in. A second call does nothing.
-- @tparam table pool
-- @tparam table conn
-- @tparam boolean is_internal true if the application has never seen the connection
function checkout.give(pool, conn, is_internal)
  if pool.process ~= fork.current() then return conn.channel:close() end
  if pool.cache and conn.core:take_write_flag() then pool.cache:invalidate() end
  local slot = pool_slots.of(conn.lease)
  if not slot then return end
  is_internal = is_internal and not pool.options.setup
  if is_internal and is_ready(conn) then return put(pool, slot, conn) end
  local generation = pool.slots:reserve(slot, running()).generation
  local ok, done = pcall(clean_and_put, pool, slot, conn, is_internal)
  if ok and done then return end
  if slot.generation == generation then pool.slots:drop(slot) end
  if not ok then error(done, 0) end
end

--- Checks a connection from `take_ready` back in after a successful call. Falls back on `give` if
-- the connection needs cleanup, the leader has changed, or the pool was closed.
function checkout.give_ready(pool, conn)
  local lease, slots = conn.lease, pool.slots
  local slot, session = lease.slot, conn.core
  if pool.cache and session:take_write_flag() then pool.cache:invalidate() end
  local is_usual = slot.lease == lease and not slots.closed
    and slot.changes == pool.cluster.changes and conn.channel.stream and session:is_idle()
  if not is_usual then return checkout.give(pool, conn, true) end
  if pool.queue:oldest "slot" or slots.size > slots.max_size then
    return slots:put(slot, pool.loop.now(), conn)
  end
  return pool_slots.put_ready(slots, slot, conn)
end

return checkout
