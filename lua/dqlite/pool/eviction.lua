--- Evicts idle connections from a pool. Those in use are checked when they come back.
-- @module dqlite.pool.eviction

local running = require "dqlite.loop".running

local min = math.min

local eviction = {}

--- Drops the idle connections whose slots match a predicate, longest idle first.
function eviction.drop_idle(pool, is_useless)
  repeat
    local slot = pool.slots:take_idle(is_useless, running())
    if slot then pool.slots:drop(slot) end
  until not slot
end

--- Drops all idle and abandoned connections.
function eviction.drop_all(pool)
  pool.slots:reclaim(running())
  eviction.drop_idle(pool, function() return true end)
end

--- True if a slot's channel is known to go to a former leader.
function eviction.is_stale(pool, slot)
  local cluster = pool.cluster
  return slot.changes ~= cluster.changes and cluster:is_stale(slot.channel, slot.changes)
end

local function has_lost_leader(pool, slot)
  local stream = slot.channel.stream
  return eviction.is_stale(pool, slot) or not (stream and stream:alive())
end

local function sweep(pool, now, changes)
  local slots, idle_timeout, min_size = pool.slots, pool.options.idle_timeout, pool.options.min_size
  eviction.drop_idle(pool, function(slot)
    return now > slot.expires_at or slots.changes ~= changes and has_lost_leader(pool, slot)
      or slots.size > min_size and now - slot.since > idle_timeout
  end)
  local oldest = slots.size > min_size and slots.idle[1]
  -- A call leaves the fast path when a sweep is due, which also lets it renew the member list.
  slots:schedule_sweep(min((oldest and oldest.since or now) + idle_timeout,
    pool.cluster.members_expire_at), changes)
end

--- Drops idle connections that are past `max_lifetime` or go to a former leader. Also drops those
-- past `idle_timeout`, down to `min_size`.
-- @tparam number now the loop's current time
function eviction.sweep(pool, now)
  local slots, changes = pool.slots, pool.cluster.changes
  if now >= slots.sweep_at or slots.changes ~= changes then sweep(pool, now, changes) end
end

return eviction
