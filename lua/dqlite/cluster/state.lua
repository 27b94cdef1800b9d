--- The state of a cluster object: what it knows about the nodes and the leader, and the loop it is
-- bound to. Searches and pools read and update it through these methods. dqlite.cluster adds the
-- public ones.
-- @module dqlite.cluster.state

local addresses = require "dqlite.util.address"
local connector = require "dqlite.leader.connector"
local endpoints = require "dqlite.leader.endpoints"
local errors = require "dqlite.error"
local events = require "dqlite.config.events"
local failovers = require "dqlite.leader.failover"
local fork = require "dqlite.util.fork"
local identity = require "dqlite.leader.identity"
local lists = require "dqlite.util.node_list"
local loops = require "dqlite.loop"
local shared_leader = require "dqlite.nginx.shared_leader"
local no_leader = require "dqlite.leader.no_leader_error"
local stores = require "dqlite.store"
local tls = require "dqlite.config.tls"

local math, ipairs, pairs, setmetatable, type = math, ipairs, pairs, setmetatable, type

local state = {}

local Cluster = {}
Cluster.__name = "dqlite.cluster"
state.class = Cluster

local MEMBERS_TTL_SECONDS = 30 -- an older member list is fetched again

--- Creates a cluster. Returns nil and an error of kind "value" for a malformed address.
function state.new(where, settings, home)
  local given, err = endpoints.read(where)
  if not given then return nil, err end
  local store, listed = given.store, given.nodes
  return setmetatable({
    settings = settings,
    process = fork.current(), -- the only process that may use the cluster
    store = store, -- nil if addresses were given
    single_address = type(where) == "string" and where, -- set if only one address was given
    is_direct = false, -- true for the `direct` option: one fixed node, leader or not
    home = home, -- the event loop whose connections share this object; nil if not shared
    loop = nil, -- set on first use
    failover = nil, -- dqlite.leader.failover; set on first use if the loop runs coroutines
    observer = events.of(settings) or events.none,
    leader_name = nil, -- the last known leader
    changes = 0, -- incremented when a leader is found or lost; pools check it before each call
    deposed = {}, -- node name -> the value of `changes` when it lost leadership
    leaders = shared_leader.of(settings, where), -- the leader as known to all nginx workers
    listed = listed, -- nodes from the user or the store
    members = nil, -- nodes as reported by the cluster
    known = listed or {}, -- `listed` and `members`, merged
    trusted = nil, -- the identity of the last leader (dqlite.leader.identity)
    own = nil, -- the identity in a local node's directory; no other cluster is ever used then
    recovery = nil, -- the `generation`, `cluster_id` and `members` of a recovered cluster
    members_read_at = -math.huge,
    unsaved = false, -- `members` must be written to the store
    refresh_error = nil, -- the error of the last write to the store
    closed = false,
  }, Cluster)
end

--- Creates a cluster that stands for one node, for the option `direct`.
function state.new_direct(address, settings)
  local cluster, err = state.new(address, settings)
  if cluster then cluster.is_direct = true end
  return cluster, err
end

-- ---- the nodes and the leader ----

-- Merges two lists of nodes. An entry of the second replaces one of the first with the same
-- address.
local function merge(listed, members)
  local nodes, indexes = {}, {}
  for _, list in ipairs { listed or {}, members or {} } do
    for _, each in ipairs(list) do
      local index = indexes[each.address] or #nodes + 1
      nodes[index], indexes[each.address] = each, index
    end
  end
  return nodes
end

-- Rereads the store. Returns the error if that fails.
local function read_store(self, settings)
  local list, err = endpoints.read_store(self.store, self.loop, settings.connect_timeout)
  if not list then return err end
  self.listed, self.known = list, merge(list, self.members)
end

--- Returns the known nodes, after rereading the store if there is one.
-- @tparam table settings
-- @treturn table list of address, role
-- @treturn dqlite.error|nil the error of the store
-- @local
function Cluster:known_nodes(settings)
  local err = self.store and read_store(self, settings)
  return self.known, err
end

--- Returns the member list, or the known nodes if none was reported yet; or nil and an error.
function state.members(self)
  if self.members then return self.members end
  local err = self.store and read_store(self, self.settings)
  if err or not self.known[1] then return nil, err or no_leader.no_nodes() end
  return self.known
end

--- Returns the leader's name, if this process or another nginx worker knows it.
-- @local
function Cluster:known_leader()
  return self.leaders and self.leaders:current() or self.leader_name
end

--- True if a new connection should also fetch the member list. It does whenever the list could
-- reveal a node of another cluster. Otherwise it does when the list is out of date and is needed,
-- for failover detection or for refreshing the node store.
-- @treturn boolean
-- @local
function Cluster:wants_members()
  if self.known[2] or self.own or self.recovery or self.leaders then return true end
  if not self.failover and not self.settings.refresh then return false end
  return self.loop.now() - self.members_read_at > MEMBERS_TTL_SECONDS
end

--- Returns the identity of the cluster that this client knows, or nil. The ids in a store count if
-- it has host names, which can come to lead elsewhere while the cluster is unchanged.
-- @local
function Cluster:known_identity()
  if self.own or self.trusted then return self.trusted or self.own end
  for _, each in ipairs(self.listed or {}) do
    if each.id and addresses.is_name(each.address) then return { members = self.listed } end
  end
end

--- True if a node of another cluster would be recognized.
-- @local
function Cluster:is_identified()
  return identity.is_known(self:known_identity())
end

--- True if a node with this identity is known to belong to another cluster.
-- @local
function Cluster:is_foreign(theirs)
  local known = self:known_identity()
  return known ~= nil and identity.differ(known, theirs)
end

--- Commits the client to the cluster that a node's directory belongs to.
-- @tparam table own `members`, and the `cluster_id` if the directory has one
-- @local
function Cluster:commit_to(own)
  if self.trusted and identity.differ(self.trusted, own) then self.trusted = nil end
  self.own = identity.is_known(own) and own or nil
end

--- Records that these members belong to a generation, unless a later one is known.
-- @tparam number generation
-- @tparam table members
-- @local
function Cluster:note_generation(generation, members)
  if generation < (self.recovery and self.recovery.generation or 1) then return end
  self.recovery = { generation = generation, members = members }
end

-- Returns the error if a leader belongs to another cluster.
local function check_identity(self, channel, members, deadline)
  local before, theirs = self.trusted,
    { members = members, cluster_id = channel.cluster_id, leader = channel.leader_name }
  local err = identity.refusal(self, channel, theirs, deadline)
  if err then return err end
  if self.trusted ~= before then return check_identity(self, channel, members, deadline) end
  local known = self:known_identity()
  if known and not identity.differ(known, theirs) then
    if not identity.is_known(theirs) and identity.is_known(known) then return nil end
    theirs.cluster_id = theirs.cluster_id or known.cluster_id
  end
  self.trusted = theirs
end

--- Accepts a new channel to a leader, or closes it if that node belongs to another cluster, or to
-- the one that a recovery has replaced.
-- @tparam table channel
-- @tparam[opt] table members the member list that the node reported
-- @tparam number deadline on the loop's clock
-- @treturn table|nil the channel
-- @treturn table|nil the members; or the error
-- @local
function Cluster:admit(channel, members, deadline)
  if channel.generation == 0 and not (members or self.recovery) then return channel end
  local generation, result = identity.check_generation(self, channel, deadline)
  local before = self.recovery
  local err = not generation and result
    or members and check_identity(self, channel, members, deadline)
  -- Another coroutine may have seen a later generation meanwhile.
  if not err and self.recovery ~= before then return self:admit(channel, members, deadline) end
  if err then
    channel:close()
    return nil, err
  end
  self.recovery = generation > 0 and { generation = generation, cluster_id = result,
    members = members or { { address = channel.name } } } or nil
  return channel, members
end

--- Records the member list that a node reported. The list is empty if the node has not joined a
-- cluster.
-- @tparam table members list of id, address, role
-- @local
function Cluster:learn(members)
  if not lists.is_cluster(members) then return end
  self.members_read_at = self.loop.now()
  if lists.equal(self.members, members) then return end
  self.members, self.known = members, merge(self.listed, members)
  self.unsaved = self.store and self.settings.refresh or false
end

--- Records the member list of a node that may not be the leader, unless it may be from before a
-- recovery, or from a cluster that the client is not going to choose.
-- @tparam table theirs the identity of the node
-- @local
function Cluster:learn_from(theirs)
  local is_ours = self:is_identified() or not (self.listed and self.listed[2])
    or identity.lists_given(self, theirs)
  if is_ours and not self.recovery then self:learn(theirs.members) end
end

-- Sets the known leader, and reports a change.
local function set_leader(self, name)
  local before = self.leader_name
  self.leader_name = name
  if self.leaders then self.leaders:changed(before, name) end
  if before ~= name then self.observer:leader_changed(before, name) end
end

--- Records that a node is the leader.
-- @tparam string name
-- @tparam[opt] table members the member list that it reported
-- @local
function Cluster:found(name, members)
  if self.failover then self.failover:confirm() end
  if self.leaders then self.leaders:end_outage() end
  if self.leader_name ~= name then
    self.changes = self.changes + 1
    set_leader(self, name)
  end
  if members then self:learn(members) end
end

--- Tells the other nginx workers about a period in which no leader was found.
-- @tparam number from on the loop's clock
-- @tparam number to on the loop's clock
-- @treturn number when the outage began: `from`, or earlier if another worker knows better
-- @local
function Cluster:share_outage(from, to)
  if not (self.leaders and self.failover) then return from end
  local since = self.leaders:merge_outage(from, to - from)
  return since > self.failover.confirmed_at and since or from
end

--- Forgets a leader that may have lost its leadership.
-- @tparam string name
-- @tparam[opt] boolean is_deposed true if that is certain: the node said so, or another one leads
-- @local
function Cluster:forget(name, is_deposed)
  self.changes = self.changes + 1
  if is_deposed then self.deposed[name] = self.changes end
  if self.leader_name == name then set_leader(self, nil) end
end

--- True if a channel goes to a node that is known to be no longer the leader.
-- @tparam table channel
-- @tparam number since the value of `changes` when the channel was last known to reach the leader
-- @local
function Cluster:is_stale(channel, since)
  local leader = self.leader_name
  return leader and leader ~= channel.name and leader ~= channel.leader_name
    or (self.deposed[channel.name] or since) > since
end

--- Invalidates the known leader and members, after a membership change.
-- @local
function Cluster:changed()
  self.leader_name, self.members_read_at = nil, -math.huge
end

-- ---- the loop ----

--- Raises if the cluster is closed or belongs to another process.
-- @local
function Cluster:check_open()
  fork.check(self.process, "the cluster", "create one in this process, after the fork")
  if self.closed then errors.misuse("the cluster is closed") end
end

--- Binds the cluster to `loop` on first use, like `bind`, but without checking that the cluster is
-- open and not bound to another loop. The caller must already know that.
function state.use_loop(self, settings, loop)
  loops.check_wait(loop)
  if settings.tls then tls.check_loop(settings, loop) end
  if self.loop then return end
  self.loop = loop
  if loop.start then self.failover = failovers.new(self, loop, self.settings) end
end

--- Binds the cluster to a loop on first use. Raises if it is closed, is bound to another loop or
-- was created in another process, or if waiting is not possible here.
-- @tparam table settings
-- @tparam[opt] table loop the loop that the settings select, if the caller already knows it
-- @local
function Cluster:bind(settings, loop)
  local is_nginx = not self.loop and loops.is_nginx(settings.loop)
  if is_nginx then self.process = fork.current() end -- it may have been created before the fork
  self:check_open()
  if settings.direct and not self.is_direct then
    errors.misuse("option 'direct' applies only to a single node:"
      .. " dqlite.connect(address, { direct = true })")
  end
  loop = loop or loops.select(settings.loop)
  if self.loop and self.loop ~= loop then
    errors.misuse("the cluster is already used with another loop: create a cluster for each loop")
  end
  state.use_loop(self, settings, loop)
end

--- Returns the cluster itself, or a copy for a pool that runs in another loop.
-- @tparam table loop
-- @treturn table
-- @local
function Cluster:for_loop(loop)
  local home = self.loop or self.home
  if not home or home == loop then return self end
  local other = setmetatable({}, Cluster)
  for name, value in pairs(self) do other[name] = value end
  other.home, other.loop, other.failover, other.deposed = loop, nil, nil, {}
  return other
end

--- Connects a channel to the leader: `reach(settings, opens, deadline, outage)`, see
-- dqlite.leader.connector.
-- @local
Cluster.reach = connector.channel

--- Writes the members to the store. A failure does not fail the call; it is recorded in
-- `refresh_error`.
-- @local
function Cluster:save()
  self.unsaved = false
  local _
  _, self.refresh_error = stores.write(self.store, self.members)
end

function Cluster:close()
  self.closed = true
  return true
end

Cluster.__close = Cluster.close

function Cluster:__tostring()
  return ("dqlite cluster (%s)"):format(self.closed and "closed"
    or self.leader_name and "leader " .. errors.visible(self.leader_name) or "no leader known")
end

return state
