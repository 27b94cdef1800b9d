--- Shares the leader's address between nginx workers through a `lua_shared_dict`, so that only one
-- worker has to search for the leader. If there is none, they share when the outage began.
-- @module dqlite.nginx.shared_leader

local endpoints = require "dqlite.leader.endpoints"
local errors = require "dqlite.error"

local math, setmetatable = math, setmetatable
local ngx = require "dqlite.util.platform".ngx

local shared_leader = {}

local MIN_OUTAGE_SECONDS = 0.2 -- a shorter search is not recorded

-- Unless it is renewed, the record of an outage expires after a multiple of the outage's duration.
local OUTAGE_TTL_FACTOR, MAX_OUTAGE_TTL_SECONDS = 3, 60

local SharedLeader = {}
SharedLeader.__index = SharedLeader

--- Returns an object that reads and writes a cluster's leader address in the shared dictionary.
-- @tparam table settings from dqlite.config.options: `shared_dict`
-- @param where the cluster's addresses, as passed to dqlite.connect
-- @treturn table|nil nil without the option `shared_dict`
function shared_leader.of(settings, where)
  local name = settings.shared_dict
  if not name then return nil end
  local dict = ngx.shared[name]
  if not dict then
    errors.misuse(("option 'shared_dict': nginx.conf has no `lua_shared_dict %s 1m;`"):format(name))
  end
  return setmetatable({
    dict = dict,
    key = "dqlite leader\n" .. (endpoints.key(where) or ""),
    outage_key = "dqlite outage\n" .. (endpoints.key(where) or ""),
  }, SharedLeader)
end

--- Returns the leader that any of the workers has found.
-- @treturn string|nil the leader's address
function SharedLeader:current()
  return self.dict:get(self.key)
end

--- Stores the new leader's address. If the leader is unknown, deletes the entry instead, unless
-- another worker has already replaced `before` with a newer address.
-- @tparam[opt] string before the previous leader's address
-- @tparam[opt] string name the new leader's address; nil if it is unknown
function SharedLeader:changed(before, name)
  if name then
    self.dict:set(self.key, name)
  elseif self.dict:get(self.key) == before then
    self.dict:delete(self.key)
  end
end

--- Records a period in which a pool has found no leader. Times are on the monotonic clock, which
-- all workers have in common.
-- @tparam number since its start
-- @tparam number seconds its duration
-- @treturn number the earliest start that any worker has recorded
function SharedLeader:merge_outage(since, seconds)
  local earliest = math.min(since, self.dict:get(self.outage_key) or since)
  if seconds >= MIN_OUTAGE_SECONDS then
    local ttl = math.min(OUTAGE_TTL_FACTOR * (since + seconds - earliest), MAX_OUTAGE_TTL_SECONDS)
    self.dict:set(self.outage_key, earliest, ttl)
  end
  return earliest
end

--- Records that a worker has reached a leader.
function SharedLeader:end_outage()
  self.dict:delete(self.outage_key)
end

return shared_leader
