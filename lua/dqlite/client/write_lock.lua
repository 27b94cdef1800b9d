--- Finds out whether a connection of this Lua state holds the write lock of a database.
-- @module dqlite.client.write_lock

local running = require "dqlite.loop".running

local pairs, setmetatable = pairs, setmetatable

local write_lock = {}

-- The channels that may be in a transaction -> the name of the database
local databases = setmetatable({}, { __mode = "k" })
-- The same channels -> the `conn` and the `owner` coroutine of their latest transaction
local transactions, WEAK = setmetatable({}, { __mode = "k" }), { __mode = "v" }

--- Registers a connection that has begun a transaction.
function write_lock.track(conn)
  transactions[conn.channel] = setmetatable({ conn = conn, owner = running() }, WEAK)
  databases[conn.channel] = conn.database
end

-- The pool's own transactions count even on a former leader: they must finish to be retried.
local function is_in_cluster(channel, pool)
  return pool.cluster:may_lead(channel) or channel.observer == pool.observer
end

--- True if a connection goes to the pool's database.
function write_lock.shares_database(conn, pool)
  return conn.database == pool.settings.database and is_in_cluster(conn.channel, pool)
end

--- Returns who has a transaction that holds the write lock.
-- @tparam table pool only connections with the same loop, cluster and database count
-- @tparam[opt] string address if given, only connections to this node count
-- @treturn "caller"|"other"|false "caller" if the running coroutine has taken the lock
function write_lock.holder(pool, address)
  local loop, database, holder = pool.loop, pool.settings.database, false
  for channel, name in pairs(databases) do
    if not (channel.stream and channel.core:transaction()) then
      databases[channel] = nil
    elseif name == database and channel.loop == loop and is_in_cluster(channel, pool)
      and (not address or channel.address == address) then
      local is_held, is_mine = channel.core:has_write_lock()
      -- nginx reuses the coroutines of requests that have ended.
      if is_mine and not channel:check_abandoned() then return "caller" end
      holder = holder or is_held and "other"
    end
  end
  return holder
end

--- Returns a value that identifies an open transaction in the pool's database, if there is one
-- that may write.
-- @tparam table pool
-- @tparam thread|false owner the coroutine that must have begun it; false for any
function write_lock.transaction_of(pool, owner)
  for channel, name in pairs(databases) do
    local begun = transactions[channel]
    local level = begun.conn and begun.conn.level
    if (not owner or begun.owner == owner) and name == pool.settings.database and channel.stream
      and channel.core:transaction() and is_in_cluster(channel, pool)
      and not (level and level.read_only) then
      return begun
    end
  end
end

return write_lock
