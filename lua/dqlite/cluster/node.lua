--- One node, from `cluster:node(address)`. Calls go directly to that node, whether or not it is the
-- leader. Each call opens its own connection, without a database. If the address was learned from
-- the cluster, the call goes to that member, wherever it responds, and never to another node.
-- @classmod dqlite.view
-- @tfield string address the node's address

local admin_checks = require "dqlite.cluster.admin_checks"
local classes = require "dqlite.util.class"
local errors = require "dqlite.error"
local loops = require "dqlite.loop"
local cluster_member = require "dqlite.cluster.member"
local requests = require "dqlite.protocol.requests"

local setmetatable = setmetatable

local views = {}

local View = {}
View.__name = "dqlite.cluster.node"

--- Creates a view of a node. Nothing is sent until it is used.
-- @tparam table cluster one that is bound to a loop
-- @tparam string name the node's address as the cluster knows it
-- @treturn table
-- @local
function views.new(cluster, name)
  local address, reason = admin_checks.address(name)
  if not address then errors.misuse(reason) end
  return setmetatable({ cluster = cluster, address = name }, View)
end

local function call(self, request, ...)
  local cluster = self.cluster
  loops.check_wait(cluster.loop)
  local target = cluster_member.named(cluster, self.address)
  return cluster_member.ask(cluster, target, cluster.settings.timeout, request, ...)
end

--- Returns the leader according to this node. Only voters know the leader.
-- @treturn Leader|nil
-- @treturn dqlite.error|nil the error; "no_leader" if the node knows of no leader
function View:leader()
  return call(self, cluster_member.learning, self.cluster, requests.leader, true)
end

--- Returns the nodes of the cluster as this node lists them. A follower's list may be out of date.
-- It is empty if the node has not joined a cluster.
-- @treturn {Member,...}|nil
-- @treturn dqlite.error|nil the error
function View:nodes()
  return call(self, cluster_member.learning, self.cluster, requests.nodes, true)
end

--- Returns the node's failure domain and weight.
-- @treturn Description|nil
-- @treturn dqlite.error|nil the error
function View:describe()
  return call(self, requests.describe)
end

--- Sets the node's weight. The setting is lost when the node stops.
-- @tparam int weight a whole number
-- @treturn true|nil
-- @treturn dqlite.error|nil the error
function View:set_weight(weight)
  return call(self, requests.set_weight, admin_checks.weight(weight))
end

--- Dumps this node's copy of a database. See `cluster:dump`.
-- @tparam string database
-- @tparam[opt] ViewDumpOptions opts
-- @tparam[opt] string opts.to a directory in which to write the copy, as one file named after the
-- database, replacing any older copy
-- @tparam[opt] int opts.max_size in bytes; without `to`, 256 MiB by default
-- @treturn {[string]=string|int}|nil the files by name; with `to`, the size of the one file
-- @treturn dqlite.error|nil the error
function View:dump(database, opts)
  local size, path = admin_checks.dump(database, opts)
  if not size then return nil, path end
  return call(self, requests.dump, database, size, path)
end

function View:__tostring()
  return "dqlite node " .. errors.visible(self.address)
end

classes.lock(View)

return views
