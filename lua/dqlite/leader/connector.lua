--- Connects to the leader of a cluster. All callers that look for the leader at the same time share
-- one search.
-- @module dqlite.leader.connector

local channels = require "dqlite.protocol.channel"
local cleanup = require "dqlite.util.cleanup"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local handshake = require "dqlite.protocol.handshake"
local loops = require "dqlite.loop"
local outcome = require "dqlite.leader.not_found"
local probes = require "dqlite.leader.probe"
local routes = require "dqlite.protocol.routes"

local math = math

local connector = {}

local PAUSE = 0.02 -- seconds until the next search, if the leader could not be reached

local FINAL = { sql = true, value = true, policy = true, protocol = true }

local function dial_session(cluster, name, address, settings, deadline)
  local channel, err = channels.new(cluster.loop, address, settings, name)
  if not channel then return nil, err end
  local opened, told = cleanup.on_close(channel.close, handshake.session, channel,
    settings, deadline, cluster:wants_members())
  if not opened then return nil, told end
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

local function search(cluster, settings, opens, deadline)
  local searched = opens and outcome.can_hand_over(cluster.loop, settings) -- does it open it?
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
  if settings.direct then return handshake.direct(cluster.lone, settings, deadline) end
  local channel, err = search(cluster, settings, opens, deadline)
  if not channel then return nil, err end
  channel:attend(cluster.watch, settings)
  if cluster.unsaved then cluster:save() end
  return channel
end

return connector
