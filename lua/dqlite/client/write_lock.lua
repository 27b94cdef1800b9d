--- Finds out whether a connection of this Lua state holds the write lock of a database.
-- @module dqlite.client.write_lock

local pairs, setmetatable = pairs, setmetatable

local write_lock = {}

local databases = setmetatable({}, { __mode = "k" }) -- channel -> the name of its database

--- Registers the channel of a new connection.
function write_lock.track(channel, database)
  databases[channel] = database
end

-- The pool's own transactions count even on a former leader: they must finish to be retried.
local function is_in_cluster(channel, pool)
  local leader = pool.cluster.leader_name
  return not leader or leader == channel.name or leader == channel.leader_name
    or channel.observer == pool.observer
end

--- Returns who has a transaction that holds the write lock.
-- @tparam table pool only connections with the same loop, cluster and database count
-- @treturn "caller"|"other"|false "caller" if the running coroutine has taken the lock
function write_lock.holder(pool)
  local loop, database, holder = pool.loop, pool.settings.database, false
  for channel, name in pairs(databases) do
    if not channel.stream then
      databases[channel] = nil
    elseif name == database and channel.loop == loop and is_in_cluster(channel, pool) then
      local is_held, is_mine = channel.core:has_write_lock()
      if is_mine then return "caller" end
      holder = holder or is_held and "other"
    end
  end
  return holder
end

return write_lock
