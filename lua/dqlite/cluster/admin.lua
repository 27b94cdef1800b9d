--- Implements the administrative calls of a cluster, which go to its leader and are documented in
-- dqlite.cluster. Invalid arguments raise before anything is sent. Each call opens its own
-- connection and takes at most the cluster's `timeout`.
-- @module dqlite.cluster.admin

local capacity = require "dqlite.cluster.capacity"
local admin_checks = require "dqlite.cluster.admin_checks"
local errors = require "dqlite.error"
local health = require "dqlite.cluster.health"
local identity = require "dqlite.leader.identity"
local loops = require "dqlite.loop"
local node_list = require "dqlite.util.node_list"
local probe = require "dqlite.cluster.probe"
local requests = require "dqlite.protocol.requests"
local routes = require "dqlite.protocol.routes"
local cluster_member = require "dqlite.cluster.member"
local views = require "dqlite.cluster.node"

local math, ipairs = math, ipairs
local find = node_list.find_id

local admin = {}

local RETRY_SECONDS = 0.02 -- the pause after a refusal, and between polls of a joining node
local MIN_TRY_SECONDS = 0.1 -- no retry starts with less time left

-- True if the request was definitely not carried out, because the leader has changed or is busy
-- with another membership change.
local function is_refused(err)
  return (err.kind == "not_leader" or err.kind == "busy") and err.retryable
    and not errors.restore_state(err)
end

-- Runs request(channel, deadline, ...) on a channel to the leader.
local function at_leader_until(deadline, cluster, request, ...)
  while true do
    local channel, failed = cluster:reach(cluster.settings, false, deadline)
    if not channel then return nil, failed end
    channel:enter()
    local response, err = request(channel, deadline, ...)
    channel:close()
    if response then return response end
    if not is_refused(err) then return nil, err end
    if err.kind == "not_leader" then cluster:forget(channel.name) end
    if not loops.back_off(cluster.loop, RETRY_SECONDS, deadline - MIN_TRY_SECONDS) then
      return nil, err
    end
  end
end

local function at_leader(cluster, request, ...)
  return at_leader_until(cluster.loop.now() + cluster.settings.timeout, cluster, request, ...)
end

-- ---- read-only calls ----

--- See Cluster:leader.
function admin.leader(cluster)
  return at_leader(cluster, cluster_member.learning, cluster, requests.leader)
end

--- See Cluster:nodes.
function admin.nodes(cluster)
  return at_leader(cluster, cluster_member.learning, cluster, requests.nodes)
end

--- See Cluster:node.
function admin.node(cluster, address)
  return views.new(cluster, address)
end

local function at(cluster, address)
  return address and admin.node(cluster, address)
end

--- See Cluster:describe.
function admin.describe(cluster, address)
  local view = at(cluster, address)
  if view then return view:describe() end
  return at_leader(cluster, requests.describe)
end

--- See Cluster:dump.
function admin.dump(cluster, database, opts)
  local size, path = admin_checks.dump(database, opts)
  if not size then return nil, path end
  local view = at(cluster, opts and opts.address)
  if view then return view:dump(database, opts) end
  return at_leader(cluster, requests.dump, database, size, path)
end

-- ---- membership changes ----

local function refuse(kind, node, message, ...)
  return nil, errors.new {
    kind = kind,
    message = message:format(...),
    address = node.address,
    retryable = kind == "busy",
  }
end

local DONE = "done" -- returned by a check if there is nothing to change

-- Sends a membership change if `check(self, member, fields)` allows it. Then fetches and returns
-- the new member list, so that the caller can update the node store and later leader searches.
local function check_and_change(channel, deadline, cluster, name, fields, check)
  local nodes, err = requests.nodes(channel, deadline)
  if not nodes then return nil, err end
  local self = { cluster = cluster, channel = channel, deadline = deadline, nodes = nodes,
    ours = { members = nodes, cluster_id = channel.identity.cluster_id } }
  local member = find(nodes, fields.id)
  if not member and name ~= "ADD" then
    return refuse("value", channel, "there is no node %s: cluster:nodes() lists them", fields.id)
  end
  local allowed, refused = check(self, member or fields, fields)
  if not allowed then return nil, refused end
  if allowed == DONE then return { nodes = nodes } end
  local done, failed = requests.change(channel, deadline, name, fields)
  if not done then return nil, failed end
  return { nodes = requests.nodes(channel, deadline) }
end

local function change(cluster, deadline, ...)
  local done, err = at_leader_until(deadline, cluster, check_and_change, cluster, ...)
  cluster:changed()
  if not done then return nil, err end
  if done.nodes then cluster:learn(done.nodes) end
  if cluster.unsaved then cluster:save() end
  return true
end

local function deadline_of(cluster)
  return cluster.loop.now() + cluster.settings.timeout
end

-- ---- checks before a change ----

-- Sends a request directly to a node, using at most half of the remaining time. Without an id,
-- it goes to whichever node has the address.
local function ask_node(self, node, request)
  local settings, loop = self.cluster.settings, self.cluster.loop
  local timeout = math.min(settings.connect_timeout, (self.deadline - loop.now()) / 2)
  local target = { address = node.address, id = node.id, ours = node.id and self.ours }
  return cluster_member.ask(self.cluster, target, timeout, request)
end

local function read_members_and_disk(channel, deadline)
  local known, err = requests.nodes(channel, deadline)
  return known and { nodes = known,
    has_fault = probe.storage_fault(probe.node_row(channel, deadline)) }, err
end

-- Returns the member list of a node that is to vote or lead, unless it cannot store writes.
local function ask_candidate(self, node)
  local state, err = ask_node(self, node, read_members_and_disk)
  if not (state and state.has_fault) then return state and state.nodes, err end
  return refuse("value", node, "node %s cannot store writes because its disk is full, failing or"
    .. " hung: fix that, or choose another node", node.id)
end

-- Checks that the other voters have a quorum without this member.
local function check_quorum(self, member)
  local report = health(self.cluster, (self.cluster.loop.now() + self.deadline) / 2, self.nodes)
  local voters, answering = report.voters - 1, report.answering
  for _, node in ipairs(report.nodes) do
    local is_counted = node.answers and node.membership == "member"
    if node.id == member.id and is_counted then answering = answering - 1 end
  end
  if answering > voters / 2 then return true end
  return refuse("value", member, "without node %s the cluster has no quorum, because only %d of the"
    .. " %d other voters respond: start or remove those that do not", member.id, answering, voters)
end

-- Checks that a member can be removed or demoted. libdqlite 1.11.1 would remove even the leader,
-- leaving the cluster leaderless until the other nodes notice.
local function may_leave(self, member)
  if not self.nodes[2] then
    return refuse("value", member, "node %s is the only node in its cluster and cannot be removed:"
      .. " to start over, stop the node and move its directory aside", member.id)
  end
  if member.address == self.channel.leader_name then
    return refuse("value", member, "node %s is the leader: transfer leadership to another voter"
      .. " first", member.id)
  end
  if member.role ~= "voter" then return true end
  return check_quorum(self, member)
end

-- Checks that a member can take over the leadership. With libdqlite 1.11.1, a node that becomes
-- leader before it has seen the last membership change undoes that change.
local function may_lead(self, member)
  if member.address == self.channel.leader_name then return DONE end
  if member.role ~= "voter" then
    return refuse("value", member, "node %s is a %s, and only a voter can lead: choose"
      .. " another node", member.id, member.role)
  end
  local known, err = ask_candidate(self, member)
  if not known then return nil, err end
  if node_list.equal(known, self.nodes) then return true end
  return refuse("busy", member, "the node has not seen the latest membership change yet: try"
    .. " again")
end

-- Returns the member, if any, that already runs at the new node's address under a different id. It
-- tests where `channel` is actually connected, since one address can be written in several ways.
local function find_alias(self, channel, node)
  for _, each in ipairs(self.nodes) do
    if each.id ~= node.id and routes.is_at(channel, self.cluster.settings, each.address) then
      return each
    end
  end
end

-- Checks that a node can join, by querying it. It must not belong to another cluster: it would
-- crash, never replicate, or mix the data of both. Nor may it be an existing member under a new id,
-- since it replicates only under its original one.
local function is_free(self, node)
  local alias
  local function identify(channel, deadline)
    alias = find_alias(self, channel, node)
    return requests.identity(channel, deadline, self.cluster.settings)
  end
  local theirs, err = ask_node(self, node, identify)
  if err and err.kind == "value" then -- find out who has responded instead
    theirs, err = ask_node(self, { address = node.address }, identify)
  end
  if not theirs then return nil, err end
  if alias then
    return refuse("value", node, "the address belongs to node %s (%s): if that node was replaced,"
      .. " remove it first", alias.id, errors.visible(alias.address))
  end
  local ours, has_data = self.ours, node_list.is_cluster(theirs.members)
  if has_data and (theirs.leads or not identity.agree(ours, theirs, node.id))
    or ours.cluster_id and theirs.cluster_id and identity.differ(ours, theirs) then
    return refuse("value", node, "the node belongs to another cluster%s. To add that machine, move"
      .. " its directory aside, and start it with an id other than 1",
      has_data and ", which includes " .. errors.visible(theirs.members[1].address) or "")
  elseif theirs.id and theirs.id ~= node.id then
    return refuse("value", node, "the node at this address has the id %s", theirs.id)
  end
  return true
end

-- Like `is_free`, but accepts a node that does not respond: it may not have been started yet.
local function may_follow(self, node)
  local free, err = is_free(self, node)
  return free or err.kind ~= "value", err
end

local function may_join(self, member, node)
  if member ~= node and member.address == node.address then
    return refuse("exists", node, "node %s is already a member, as a %s", node.id, member.role)
  end
  return may_follow(self, node)
end

-- Waits until the node's own member list shows it as a standby or voter, which proves that it is
-- replicating from the leader. (It is a voter if another client has promoted it meanwhile.)
local function await_following(self, node)
  repeat
    local known, err = ask_candidate(self, node)
    if not known and err.kind == "value" then return nil, err end
    local itself = find(known or {}, node.id)
    if itself and itself.role ~= "spare" then return true end
  until not loops.back_off(self.cluster.loop, RETRY_SECONDS, self.deadline)
  return refuse("timeout", node, "the node is not following the leader yet: was it started with an"
    .. " id other than %s, or is the leader unable to reach this address? (A large database needs a"
    .. " longer timeout)", node.id)
end

-- A node that is too small would lower the quota and so stop all writes, or be killed.
local function check_memory(self, member)
  local leader, err = probe.node_row(self.channel, self.deadline)
  if not leader then return nil, err end
  local problem, advice = capacity.diagnose_candidate(member, self.nodes, leader,
    function(node) return ask_node(self, node, probe.node_row) end)
  if not problem then return true end
  return refuse("value", member, "%s. To fix this, %s", problem, advice)
end

local function has_been_promoted(self, id)
  local nodes, err = requests.nodes(self.channel, self.deadline)
  local member = nodes and find(nodes, id)
  return member and member.role ~= "spare", err
end

-- Makes a spare a standby, unless another client promotes it first, as both the leader and a new
-- member try to. The role is read again because the checks take time, and ASSIGN would demote a
-- voter.
local function make_standby(self, id)
  local done, err = has_been_promoted(self, id)
  if done or err then return done, err end
  done, err = requests.change(self.channel, self.deadline, "ASSIGN", { id = id, role = "standby" })
  if done or has_been_promoted(self, id) then return true end
  return nil, err
end

-- A node becomes a standby before it becomes a voter: promoting a node that cannot follow the
-- leader blocks all other membership changes for 50 s.
local function may_vote(self, member)
  if member.role == "voter" then return true end
  local free, err = is_free(self, member)
  if free and member.role == "spare" then free, err = ask_candidate(self, member) end
  if free then free, err = check_memory(self, member) end
  if free and member.role == "spare" then free, err = make_standby(self, member.id) end
  if not free then return nil, err end
  return await_following(self, member)
end

-- ---- assign, remove, transfer, add and set_weight ----

local function may_stand_by(self, member)
  if member.role ~= "spare" then return may_leave(self, member) end
  local allowed, err = may_follow(self, member)
  if err then return allowed, err end -- a node that does not respond is allowed
  return check_memory(self, member)
end

local ROLE_CHECKS = { voter = may_vote, standby = may_stand_by, spare = may_leave }

local function assign(cluster, deadline, id, role)
  return change(cluster, deadline, "ASSIGN", { id = id, role = role }, ROLE_CHECKS[role])
end

--- See Cluster:assign.
function admin.assign(cluster, id, role)
  return assign(cluster, deadline_of(cluster), admin_checks.id(id), admin_checks.role(role))
end

--- See Cluster:remove.
function admin.remove(cluster, id)
  return change(cluster, deadline_of(cluster), "REMOVE", { id = admin_checks.id(id) }, may_leave)
end

--- See Cluster:transfer.
function admin.transfer(cluster, id)
  return change(cluster, deadline_of(cluster), "TRANSFER", { id = admin_checks.id(id) }, may_lead)
end

--- See Cluster:add.
function admin.add(cluster, given)
  local node, deadline = admin_checks.added(given), deadline_of(cluster)
  local id, role = node.id, node.role
  local added, err = change(cluster, deadline, "ADD", { id = id, address = node.address }, may_join)
  if not added or role == "spare" then return added, err end
  -- time kept for removing the node if the role assignment fails
  local reserve = (deadline - cluster.loop.now()) / 4
  local assigned, failed = assign(cluster, deadline - reserve, id, role)
  if assigned then return true end
  local removed = change(cluster, deadline, "REMOVE", { id = id }, may_leave)
  local state = removed and "not added" or "added, but not as a " .. role
  return nil, errors.with(failed, {
    message = ("node %s was %s: %s"):format(id, state, failed.message),
    retryable = false,
    ambiguous = not removed,
  })
end

--- See Cluster:set_weight.
function admin.set_weight(cluster, weight, address)
  admin_checks.weight(weight)
  local view = at(cluster, address)
  if view then return view:set_weight(weight) end
  return at_leader(cluster, requests.set_weight, weight)
end

return admin
