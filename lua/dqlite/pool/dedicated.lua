--- Keeps a channel to the leader outside the pool's slots, for the cache or the listener. A caller
-- takes the channel out while using it, so one that never returns cannot block the others.
-- @module dqlite.pool.dedicated

local setmetatable = setmetatable

local Dedicated = {}
Dedicated.__index = Dedicated

--- Takes the channel out, or closes it if it is unusable or no longer goes to the leader.
-- @treturn table|nil nil if the caller has to connect
function Dedicated:take()
  local channel, leader = self.channel, self.pool.cluster.leader_name
  self.channel = false
  if channel and channel:is_usable() and (not leader or channel.name == leader) then
    return channel
  end
  if channel then channel:close() end
end

--- Keeps a channel, in place of any that another caller has left in the meantime.
function Dedicated:put(channel)
  local pool = self.pool
  self:close()
  if not pool:is_open() then return channel:close() end
  self.channel = channel
  channel.loop.every_tick(pool.maintain) -- it may have stopped while the channel was taken out
end

--- Closes the channel, unless a caller has taken it out.
function Dedicated:close()
  if self.channel then self.channel:close() end
  self.channel = false
end

return function(pool)
  return setmetatable({ pool = pool, channel = false }, Dedicated)
end
