--- Keeps a channel to the leader outside the pool's slots, for the cache or the listener. A caller
-- takes the channel out while using it, so one that never returns cannot block the others.
-- @module dqlite.pool.dedicated

local setmetatable = setmetatable

local Dedicated = {}
Dedicated.__index = Dedicated

-- A pool may use no other channel for a long time, so this one also renews the member list.
local function works(cluster, channel, deadline)
  if not (channel:is_usable() and cluster:may_lead(channel)) then return false end
  if channel.loop.now() < cluster.members_expire_at then return true end
  return cluster:ping(channel, deadline)
end

--- Takes the channel out, or closes it if it is unusable or no longer goes to the leader.
-- @tparam number deadline on the loop's clock
-- @treturn table|nil nil if the caller has to connect
function Dedicated:take(deadline)
  local channel = self.channel
  self.channel = false
  if channel and works(self.pool.cluster, channel, deadline) then return channel end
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
