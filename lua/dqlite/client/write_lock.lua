--- Finds out whether a connection of this Lua state holds the write lock of a database.
-- @module dqlite.client.write_lock

local pairs, setmetatable = pairs, setmetatable

local write_lock = {}

local databases = setmetatable({}, { __mode = "k" }) -- channel -> the name of its database

--- Registers the channel of a new connection.
function write_lock.track(channel, database)
  databases[channel] = database
end

local function is_at(channel, leader)
  return not leader or leader == channel.name or leader == channel.leader_name
end

--- Returns who has a transaction that holds the write lock.
-- @tparam table loop only its connections count
-- @tparam string database
-- @tparam[opt] string leader the name of the cluster's leader, if it is known
-- @treturn "caller"|"other"|false "caller" if the running coroutine has taken the lock
function write_lock.holder(loop, database, leader)
  local holder = false
  for channel, name in pairs(databases) do
    if not channel.stream then
      databases[channel] = nil
    elseif name == database and channel.loop == loop and is_at(channel, leader) then
      local is_held, is_mine = channel.core:has_write_lock()
      if is_mine then return "caller" end
      holder = holder or is_held and "other"
    end
  end
  return holder
end

return write_lock
