--- Connects to the leader of a cluster. All callers that look for the leader at the same time share
-- one search. Under nginx a socket belongs to the request that opened it: there the search only
-- finds out who leads, and each caller connects by itself. A leader that is already known is
-- dialled at once.
-- @module dqlite.leader.connector

local channels = require "dqlite.protocol.channel"
local cleanup = require "dqlite.util.cleanup"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local handshake = require "dqlite.protocol.handshake"
local loops = require "dqlite.loop"
local probes = require "dqlite.leader.probe"
local reuse = require "dqlite.protocol.nginx_reuse"
local routes = require "dqlite.protocol.routes"

local math = math

local connector = {}

local PAUSE = 0.02 -- seconds until the next search, if the leader could not be reached

local FINAL = { sql = true, value = true, policy = true, protocol = true, pool = true }

-- Under nginx the watch is attached before connecting: if the leader hangs, nothing else would
-- notice that another node has taken over.
local function new_channel(cluster, name, address, settings, deadline)
  local channel, err = channels.reusable(cluster.loop, address, settings, name, deadline)
  if not channel or not cluster.loop.detach then return channel, err end
  channel:attend(cluster.watch, settings)
  channel:enter()
  return channel
end

local function dial_session(cluster, name, address, settings, deadline)
  local channel, err = new_channel(cluster, name, address, settings, deadline)
  if not channel then return nil, err end
  local opened, told, leader = cleanup.on_close(channel.close, handshake.session, channel,
    settings, deadline, cluster:wants_members())
  channel:leave()
  if not opened then return nil, told, leader end
  local admitted, members = cluster:admit(channel, told)
  if admitted and members then cluster:learn(members) end
  return admitted, members
end

local function dial_asking(cluster, name, address, settings, deadline)
  local loop = cluster.loop
  local probe = probes.new(settings, name, address, loop)
  local leader, is_self = probe:ask(math.min(deadline, loop.now() + settings.connect_timeout),
    cluster:wants_members())
  if leader and is_self then return cluster:admit(probe:take(), probe.members) end
  probe:close()
  if leader then
    return nil, errors.new { kind = "not_leader", message = "the node no longer leads" }
  end
  return nil, is_self
end

-- Connects to a node that is believed to lead.
local function dial(cluster, name, settings, opens, deadline)
  local address, err = routes.find(settings, name)
  if not address then return nil, err end
  if not opens then return dial_asking(cluster, name, address, settings, deadline) end
  return dial_session(cluster, name, address, settings, deadline)
end

-- Forgets the leader and pauses before the next search. Returns false if there is no time for one.
local function again(cluster, leader, deadline)
  local pause = loops.jitter(PAUSE)
  cluster:forget(leader)
  if cluster.loop.now() + pause >= deadline then return false end
  local broken = loops.pause(cluster.loop, pause)
  if broken then errors.misuse(broken) end
  return true
end

-- Connects to the leader that the cluster remembers, if any. If that node names another leader, the
-- cluster records it. Returns nothing if a search has to follow.
local function dial_presumed(cluster, settings, opens, deadline)
  local name = cluster:presumed_leader()
  if not name then return nil end
  local channel, err, leader = dial(cluster, name, settings, opens, deadline)
  if channel then
    -- a socket that nginx has kept does not prove that the node still leads
    if not opens or not reuse.is_open(channel) then cluster:found(name) end
    return channel
  end
  if FINAL[err.kind] then return nil, err end
  cluster:forget(name, leader ~= nil)
  if leader then cluster:hint(leader) end
  return nil, cluster.loop.now() + PAUSE >= deadline and err or nil -- no time for a search
end

local function search(cluster, settings, opens, deadline)
  local searched = opens and not cluster.loop.detach -- may the search open it?
  while true do
    local channel, leader, err =
      cluster:current_search(settings, searched):join(deadline, settings, searched)
    if not channel and not leader then return nil, err end
    if not channel then channel, err = dial(cluster, leader, settings, opens, deadline) end
    if channel then return channel end
    if FINAL[err.kind] or not again(cluster, leader, deadline) then return nil, err end
  end
end

--- Connects to the leader.
-- @tparam table cluster of dqlite.cluster, bound to its loop
-- @tparam table settings from dqlite.config.options
-- @tparam boolean opens open the database? Otherwise the channel is only connected
-- @tparam number deadline in terms of the loop's now()
-- @treturn table|nil a channel
-- @treturn table|nil the error
function connector.channel(cluster, settings, opens, deadline)
  local refused = opens and core.database_refusal(settings.database)
  if refused then return nil, errors.new { kind = "value", message = refused } end
  local channel, err
  if cluster.loop.detach then -- a search cannot hand over its connection there
    channel, err = dial_presumed(cluster, settings, opens, deadline)
  end
  if not (channel or err) then
    channel, err = search(cluster, settings, opens, deadline)
  end
  if not channel then return nil, err end
  channel:attend(cluster.watch, settings)
  if cluster.unsaved then cluster:save() end
  return channel
end

return connector
