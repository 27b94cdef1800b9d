--- Polls one node for the current leader, over a connection that stays open. It opens no database,
-- so it costs the server almost nothing.
-- @module dqlite.leader.probe

local channels = require "dqlite.protocol.channel"
local lists = require "dqlite.util.node_list"
local requests = require "dqlite.protocol.requests"
local routes = require "dqlite.protocol.routes"

local setmetatable = setmetatable

local probes = {}

local Probe = {}
Probe.__index = Probe

--- Creates a probe for a node. It connects on first use.
-- @tparam table settings from dqlite.config.options
-- @tparam string name the node's address as the cluster knows it
-- @tparam string address the address to dial
-- @tparam table loop
-- @treturn table
function probes.new(settings, name, address, loop)
  return setmetatable({
    settings = settings,
    name = name,
    address = address,
    loop = loop,
    channel = nil, -- the connection, while there is one
    identity = nil, -- of the node on that connection (dqlite.leader.identity), once it has told
    closed = false,
  }, Probe)
end

local function dial(self, deadline)
  local channel, err = channels.new(self.loop, self.address, self.settings, self.name)
  if not channel then return nil, err end
  self.channel, self.identity = channel, nil
  local dialled, failed = channel:dial(deadline)
  if self.closed and dialled then -- not every loop can interrupt a connect
    channel:close()
    return nil, channel:closed_error()
  end
  return dialled, failed
end

local function queue(self, wants_members)
  requests.send(self.channel, "LEADER", {})
  if not wants_members then return end
  requests.send(self.channel, "CLUSTER", { format = 1 })
  requests.ask_cluster_id(self.channel)
end

--- Requests the leader's address from the node.
-- @tparam number deadline on the loop's clock
-- @tparam[opt] boolean wants_members also request its identity, unless it has told its members
-- @treturn string|nil the address of the leader that the node names; "" if it knows none
-- @treturn table|boolean true if the node itself is the leader; after nil, the error
function Probe:ask(deadline, wants_members)
  if not self.channel or not self.channel:is_open() then
    local dialled, failed = dial(self, deadline)
    if not dialled then return nil, failed end
  end
  wants_members = wants_members and not (self.identity and lists.is_cluster(self.identity.members))
  queue(self, wants_members)
  local leader, err = requests.read_leader(self.channel, deadline)
  if not leader then return nil, err end
  local is_self = leader ~= "" and routes.is_self(self.channel, self.settings, leader)
  self.channel:set_leader_name(is_self and leader or nil)
  if wants_members then
    local members, failed = requests.read_nodes(self.channel, deadline)
    if not members then return nil, failed end
    local cluster_id, lost = requests.read_cluster_id(self.channel, deadline)
    if cluster_id == nil then return nil, lost end
    self.identity = { members = members, cluster_id = cluster_id, leader = leader ~= "" and leader }
  end
  return leader, is_self
end

--- Detaches the probe's connection and returns it. The caller becomes responsible for closing it.
-- @treturn table
function Probe:take()
  local channel = self.channel
  self.channel = nil
  return channel
end

--- Closes the probe. A request in progress fails.
function Probe:close()
  self.closed = true
  if self.channel then self.channel:close() end
  self.channel = nil
end

return probes
