--- Connects to the leader of a cluster: directly if only one node is known, otherwise through a
-- search (dqlite.leader.search).
-- @module dqlite.leader.connector

local cleanup = require "dqlite.util.cleanup"
local core = require "dqlite.core"
local coroutines = require "dqlite.util.coroutine"
local errors = require "dqlite.error"
local handshake = require "dqlite.protocol.handshake"
local loops = require "dqlite.loop"
local probes = require "dqlite.leader.probe"
local routes = require "dqlite.protocol.routes"
local searches = require "dqlite.leader.search"

local math, error, pairs, setmetatable = math, error, pairs, setmetatable

local connector = {}

local RETRY_SECONDS = 0.02 -- the pause before a new search if the leader was unreachable
local MAX_WAIT_SECONDS = 1 -- the longest wait for another caller's connect; that caller may be dead

local FINAL = searches.FINAL

-- The probes that are in their handshake. nginx gives no notice when it aborts a request, so each
-- new connection closes those whose requests have ended.
local opening = setmetatable({}, { __mode = "k" })

local function track_opening(probe)
  for other in pairs(opening) do
    if other.channel and other.channel:was_left() then
      opening[other] = nil
      other:close()
    end
  end
  opening[probe] = true
end

-- Connects to one node. Returns a channel if it is the leader; otherwise nil, the error, and the
-- node's identity if that is to be believed.
local function dial(cluster, name, settings, opens, deadline)
  local address, refusal = routes.find(settings, name)
  if not address then return nil, refusal end
  local probe = probes.new(settings, name, address, cluster.loop)
  if cluster.loop.is_per_worker then track_opening(probe) end
  local theirs, err = cleanup.on_close(probe.close, probe.try, probe, cluster, opens, deadline)
  if opening[probe] then opening[probe] = nil end
  if not err then return probe:take() end
  probe:close()
  return nil, err, theirs
end

-- True if the one address that was given is the only known node.
local function is_only_node(cluster, settings, leader)
  local address, known = cluster.single_address, cluster.known
  local other = known[2] and known[2].address or leader or address
  return not known[3] and (other == address
    or settings.translate and routes.find(settings, other) == routes.find(settings, address))
end

local first_dials = setmetatable({}, { __mode = "k" }) -- cluster -> connect in progress

local function end_first(first)
  if first_dials[first.cluster] == first then first_dials[first.cluster] = nil end
  for i = 1, #first do first[i]:signal() end
end

local function dial_first(first, settings, opens, deadline)
  local channel, err, theirs = dial(first.cluster, first.cluster.single_address, settings, opens,
    deadline)
  first.err, first.theirs = not channel and err, theirs
  return channel, err, theirs
end

-- Connects to the only known node while it is not known to be the leader. Only one caller tries at
-- a time, so that a follower is not flooded by many coroutines.
local function dial_single(cluster, settings, opens, deadline)
  local loop, first = cluster.loop, first_dials[cluster]
  if loop.name == "blocking" or not loop.start then
    return dial(cluster, cluster.single_address, settings, opens, deadline)
  end
  if first and loop.now() < first.limit then
    local cond = loops.cond(loop)
    first[#first + 1] = cond
    local _, kind, reason = cond:wait(math.min(deadline, first.limit))
    if kind == "misuse" then errors.misuse(reason) end
    if first.err and searches.TRANSIENT[first.err.kind] then return nil, first.err, first.theirs end
    return dial(cluster, cluster.single_address, settings, opens, deadline)
  end
  first = { cluster = cluster, limit = loop.now() + MAX_WAIT_SECONDS }
  first_dials[cluster] = first
  local ok, channel, err, theirs = coroutines.pcall(cleanup.on_close, end_first, dial_first,
    first, settings, opens, deadline)
  end_first(first)
  if not ok then error(channel, 0) end
  return channel, err, theirs
end

local function search(cluster, settings, opens, deadline, first, outage)
  while true do
    local channel, err, leader = searches.join(cluster, settings, opens, deadline, first, outage)
    if channel or err then return channel, err end
    if leader then
      channel, err = dial(cluster, leader, settings, opens, deadline)
      if channel or FINAL[err.kind] then return channel, err end
      if not loops.back_off(cluster.loop, RETRY_SECONDS, deadline) then return nil, err end
    end
    first = nil
  end
end

--- Connects to the leader.
-- @tparam table cluster a dqlite.cluster that is bound to a loop
-- @tparam table settings from dqlite.config.options
-- @tparam boolean opens true to open the database as well
-- @tparam number deadline on the loop's clock
-- @tparam[opt] table outage passed by a pool that has no leader. `since` is when its outage began,
-- for the error message. If `is_probe` is set, the search ends once every node has responded or
-- failed
-- @treturn table|nil a channel
-- @treturn table|nil the error
function connector.channel(cluster, settings, opens, deadline, outage)
  local refused = opens and core.database_refusal(settings.database)
  if refused then return nil, errors.new { kind = "value", message = refused } end
  if settings.direct then return handshake.direct(cluster.single_address, settings, deadline) end
  local channel, err, theirs
  local leader = cluster.single_address and cluster:known_leader()
  if cluster.single_address and is_only_node(cluster, settings, leader) then
    if leader then
      channel, err, theirs = dial(cluster, cluster.single_address, settings, opens, deadline)
    elseif not searches.of(cluster) then
      channel, err, theirs = dial_single(cluster, settings, opens, deadline)
    end
    if not channel and err and not searches.TRANSIENT[err.kind] then return nil, err end
  end
  if not channel then
    local first = err and { err = err, theirs = theirs }
    channel, err = search(cluster, settings, opens, deadline, first, outage)
  end
  if not channel then return nil, err end
  channel:set_failover(cluster.failover, settings)
  if cluster.unsaved then cluster:save() end
  return channel
end

return connector
