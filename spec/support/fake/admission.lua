--- Presents the nodes of spec.support.fake.members to a client one at a time, without a search.
local assert = require "luassert"
local members = require "spec.support.fake.members"
local probes = require "dqlite.leader.probe"
local search = require "spec.support.search"

local admission = {}

--- Returns a client that was given these nodes or addresses.
function admission.client(given, opts)
  local list = {}
  for i, each in ipairs(given) do list[i] = each.address or each end
  local cluster = members.client(list, opts)
  cluster:bind(cluster.settings)
  return cluster
end

--- Gives a client a stand-in for the dictionary of nginx, and returns the routes written to it.
function admission.share_leader(cluster)
  local routes = {}
  cluster.leaders = {
    current = function() return routes[#routes] end,
    changed = function(_, _, route) routes[#routes + 1] = route or false end,
    end_outage = function() end,
  }
  return routes
end

--- Keeps nodes from telling their ids and generation.
function admission.unguard(...)
  for _, node in ipairs { ... } do
    local plain = search.node()
    plain.answers.LEADER, plain.answers.CLUSTER = node.answers.LEADER, node.answers.CLUSTER
    search.network.nodes[node.address] = plain
  end
end

--- Returns a probe for a node or an address.
function admission.probe(where, cluster)
  local address = where.address or where
  return probes.new(cluster.settings, address, address, search.loop)
end

--- Returns the identity of a node, without telling the client.
function admission.identity(where, cluster)
  local probe = admission.probe(where, cluster)
  local theirs = assert(probe:ask(math.huge))
  probe:close()
  return theirs
end

local function admit(where, cluster, timeout)
  return cluster:admit(admission.identity(where, cluster), search.loop.now() + (timeout or 2))
end

--- Asserts that the client believes a node. Returns how many addresses it has polled for that.
function admission.accepts(where, cluster, timeout)
  local before = search.network.dials
  assert.is_nil(admit(where, cluster, timeout))
  return search.network.dials - before - 1
end

--- Asserts that the client refuses a node for this reason, and returns the error.
function admission.refuses(reason, where, cluster, timeout)
  local err = admit(where, cluster, timeout)
  assert.matches(reason, err and err.message or "accepted", 1, true)
  return err
end

return admission
