--- Fake guarded nodes that tell their ids, on the virtual network of spec.support.search.
local assert = require "luassert"
local fake = require "spec.support.fake"
local guarded = require "spec.support.fake.guarded"
local search = require "spec.support.search"

local members = { OURS = "5000000000000000001", OTHER = "5000000000000000002" }

local ASK_CLUSTER_ID, ASK_NODE_ID = "4571828122562161763", "4154473"

--- Starts a node. Its responses follow its fields `cluster_id`, `generation`, `leader` and `list`,
-- of which the last two refer to nodes. Its `address` is the advertised one.
function members.node(id)
  local node = guarded(search.node())
  node.id, node.cluster_id, node.generation, node.list = tostring(id), members.OURS, 0, {}
  function node.answers.LEADER()
    local leader = node.leader or { id = "0", address = "" }
    return { fake.frame("SERVER", { id = leader.id, address = leader.address }) }
  end
  function node.answers.CLIENT(request)
    local ids = { [ASK_CLUSTER_ID] = node.cluster_id, [ASK_NODE_ID] = node.id }
    local answer = ids[tostring(request.id)] or 15000 + node.generation
    return { fake.frame("WELCOME", { heartbeat = answer }) }
  end
  function node.answers.CLUSTER()
    local servers = {}
    for i, each in ipairs(node.list) do
      servers[i] = { id = each.id, address = each.address, role = each.role or "voter" }
    end
    return { fake.frame("SERVERS", { servers = servers }) }
  end
  node.answers.DESCRIBE = { fake.frame("METADATA", { failure_domain = 0, weight = 0 }) }
  node.label = tostring(node)
  node:on("SELECT label", { fake.rows { columns = { "label" }, { node.label } } })
  return node
end

--- Makes nodes list each other and follow `leader`: by default the first, and none for false.
function members.form(nodes, leader)
  if leader == nil then leader = nodes[1] end
  for _, node in ipairs(nodes) do node.list, node.leader = nodes, not node.role and leader end
end

--- Starts a cluster of three voters, of which the first leads.
function members.three(cluster_id)
  local nodes = { members.node(1), members.node(12), members.node(13) }
  for _, node in ipairs(nodes) do node.cluster_id = cluster_id or members.OURS end
  members.form(nodes)
  return nodes[1], nodes[2], nodes[3]
end

--- Gives each node another address, `published`, and returns those. The advertised ones hang.
function members.publish(...)
  local list = {}
  for i, node in ipairs { ... } do
    node.published = search.refusing_address()
    list[i], search.network.nodes[node.published] = node.published, node
    search.network.deaf[node.address] = true
  end
  return list
end

--- Makes the address that `node` advertises lead to `other`, which then advertises it too.
function members.shadow(node, other)
  other.address, search.network.nodes[node.address] = node.address, other
  search.network.deaf[node.address] = nil
end

--- Closes a node's connections, and refuses new ones.
function members.kill(node)
  for address, each in pairs(search.network.nodes) do
    if each == node then search.network.nodes[address] = nil end
  end
  for stream in pairs(search.network.streams) do
    if stream.source == node then stream:cut() end
  end
end

--- Makes a node accept connections, but respond to nothing.
function members.freeze(node)
  function node.receive() end
end

-- ---- the client ----

function members.client(where, opts)
  opts = opts or {}
  opts.timeout = opts.timeout or 2
  return search.cluster(where, opts)
end

--- Asserts that a new connection goes to this node.
function members.reaches(node, cluster)
  local conn, err = cluster:connect()
  assert.equal(node.label, assert(conn, tostring(err)):fetchval "SELECT label")
  conn:close()
end

--- Asserts that no leader is found, and returns the message.
function members.failure(cluster)
  return search.fails("no_leader", cluster:connect()).message
end

return members
