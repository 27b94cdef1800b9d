--- Contacts one address in search of the leader. Polls use a connection that stays open and has no
-- database, so they cost the server almost nothing.
-- @module dqlite.leader.probe

local channels = require "dqlite.protocol.channel"
local handshake = require "dqlite.protocol.handshake"
local requests = require "dqlite.protocol.requests"
local turns = require "dqlite.protocol.turns"

local setmetatable = setmetatable

local probes = {}

local Probe = {}
Probe.__index = Probe

-- An address that its node does not advertise may be a load balancer's, where another connection
-- leads to another node. So this many polls of a follower reconnect, and then one in this many.
local RECONNECT_POLLS = 8

--- Creates a probe for a node. It connects on first use.
-- @tparam table settings from dqlite.config.options
-- @tparam string name the node's address, as given or learned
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
    polls = 0,
    closed = false,
  }, Probe)
end

-- Returns the open channel, or else one that has yet to be dialled; or nil and an error.
local function channel_of(self)
  if self.channel and self.channel:is_open() then return self.channel end
  local err
  self.channel, err = channels.new(self.loop, self.address, self.settings, self.name)
  return self.channel, err
end

local function dial(self, channel, deadline)
  local dialled, err = channel:dial(deadline)
  if not (self.closed and dialled) then return dialled and channel, err end
  channel:close() -- not every loop can interrupt a connect
  return nil, channel:closed_error()
end

--- Asks the node who it is and who leads.
-- @tparam number deadline on the loop's clock
-- @treturn table|nil its identity (dqlite.leader.identity)
-- @treturn table|nil the error
function Probe:ask(deadline)
  local channel, err = channel_of(self)
  if channel and not channel.stream then channel, err = dial(self, channel, deadline) end
  if not channel then return nil, err end
  local theirs, failed = requests.update_identity(channel, deadline, self.settings)
  self.polls = self.polls + 1
  local may_reconnect = self.polls < RECONNECT_POLLS or self.polls % RECONNECT_POLLS == 0
  if not theirs or may_reconnect and theirs.is_forwarded and not theirs.leads then
    channel:close()
  end
  return theirs, failed
end

local function ask(_, deadline, self)
  return self:ask(deadline)
end

-- Returns the node's identity, if it tells one, and an error unless the channel is ready for use.
local function greet(self, opens, deadline, connect_timeout)
  local channel, invalid = channel_of(self)
  if not channel then return nil, invalid end
  if opens then
    local _, err, theirs = handshake.open(channel, self.settings, deadline, connect_timeout)
    return theirs, err
  end
  local theirs, err = turns.run(channel, connect_timeout, deadline, ask, self)
  return theirs, err or not theirs.leads and handshake.not_leader(self.channel) or nil
end

--- Tests whether the node is the leader that a client may use. What the node has said, including an
-- SQL error, counts only after its identity has been checked.
-- @tparam table cluster see dqlite.cluster.state
-- @tparam boolean opens true to open the database as well
-- @tparam number deadline on the loop's clock
-- @tparam[opt] number connect_timeout seconds to get the node's identity, instead of the setting
-- @treturn table|nil the identity, unless the node has not responded or must not be believed
-- @treturn table|nil the error; without one, `take` returns a channel to the leader
function Probe:try(cluster, opens, deadline, connect_timeout)
  local theirs, err = greet(self, opens, deadline, connect_timeout or self.settings.connect_timeout)
  if theirs and theirs.leads and err and err.kind ~= "sql" then theirs = nil end
  local refusal = theirs and not self.closed and cluster:admit(theirs, deadline)
  if refusal then
    self.channel:close()
    theirs, err = nil, refusal
  end
  if err and not self.closed then cluster:note_miss(self.name, theirs) end
  return theirs, err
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
end

return probes
