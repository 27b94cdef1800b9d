-- What a client remembers of the nodes that have responded.
-- Tags: #waits
local admission = require "spec.support.fake.admission"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local members = require "spec.support.fake.members"
local search = require "spec.support.search"

local it, form, three, OTHER = search.it, members.form, members.three, members.OTHER
local client, accepts, identity = admission.client, admission.accepts, admission.identity

local function running()
  local a, b, c = three()
  local cluster = client { a, b, c }
  accepts(a, cluster)
  return cluster, a, b, c
end

describe("a given address", function()
  it("is an alias only if it is forwarded to the client's own cluster", function()
    local a, b, c = three()
    local cluster = client { a, members.publish(b)[1] }
    cluster:observe(identity(a, cluster))
    assert.is_nil(cluster:alias_of(a.address))
    assert.is_false(cluster:is_bypassed(c.address))
    accepts(a, cluster)
    assert.equal(b.published, cluster:alias_of(b.address))
    b.cluster_id = OTHER
    accepts(b.published, cluster)
    assert.is_nil(cluster:alias_of(b.address))
  end)

  it("stays an alias when the store is read again", function()
    local a = three()
    local cluster = members.client(dqlite.store.memory(members.publish(a)))
    members.reaches(a, cluster)
    cluster:known_nodes(cluster.settings)
    assert.equal(a.published, cluster:alias_of(a.address))
  end)

  it("is listed if the node has responded there, or `translate` leads there", function()
    local a, b = three()
    local cluster = client(members.publish(a, b, (three())), { translate = function(address)
      return address == b.address and b.published or nil
    end })
    assert.equal(1, cluster:count_unlisted(identity(a.published, cluster)))
  end)

  it("is not translated if it is listed as it is", function()
    local a, b = three()
    local calls = 0
    local cluster = client({ a, b }, { translate = function() calls = calls + 1 end })
    assert.same({ 0, 0 }, { cluster:count_unlisted(identity(a, cluster)), calls })
  end)

  it("is not taken for a member's because `redirect` forbids both", function()
    local a = three()
    local cluster = client({ a, search.refusing_address() }, { redirect = { a.address } })
    assert.equal(1, cluster:count_unlisted(identity(a, cluster)))
  end)

  it("names the leader if `translate` explains it", function()
    local a = three()
    local cluster = client(members.publish(a), { translate = function() return a.published end })
    accepts(a.published, cluster)
    assert.equal(a.published, cluster.leader_name)
  end)

  it("vouches for other addresses only if it tells a cluster id, a leader or members", function()
    for _, field in ipairs { "cluster_id", "leader", "list", "nothing" } do
      local cluster, _, b = running()
      local other = members.node(22)
      other.cluster_id = OTHER
      form { other }
      b.cluster_id, b.leader, b.list = nil, nil, {}
      b[field] = other[field]
      accepts(b, cluster)
      assert.equal(field ~= "nothing", cluster:observe(identity(other, cluster)), field)
    end
  end)

  it("is believed even if it tells none of these", function()
    local cluster, _, b = running()
    b.cluster_id, b.leader = nil, nil
    b.list = { members.node(22), members.node(0) }
    accepts(b, cluster)
  end)
end)

describe("the member list of a follower", function()
  local function is_learned(node, cluster)
    local new = members.node(14)
    node.list = { node.list[1], node.list[2], node.list[3], new }
    accepts(node, cluster)
    return cluster.known[#cluster.known].address == new.address
  end

  it("is learned by a new client with one address, or if it has all given ones", function()
    local a, b, c = three()
    assert.is_true(is_learned(b, client { b, c }))
    assert.is_true(is_learned(b, client { search.refusing_address() }))
    assert.is_false(is_learned(b, client { a, b, search.refusing_address() }))
  end)

  it("is learned from the known cluster only, and not after a recovery", function()
    local a, b, c = three()
    local cluster = client { a, b, c, search.refusing_address() }
    accepts(a, cluster)
    assert.is_true(is_learned(b, cluster))
    c.cluster_id = OTHER
    assert.is_false(is_learned(c, cluster))
    cluster:note_generation(1, { a })
    assert.is_false(is_learned(b, cluster))
  end)

  it("is learned before the store has been read", function()
    local _, b = three()
    assert.is_true(is_learned(b, members.client(dqlite.store.memory { b.address })))
  end)

  it("is ignored if it is empty or unchanged", function()
    local cluster, _, b, c = running()
    local before = cluster.members
    c.cluster_id, c.list = nil, {}
    accepts(b, cluster)
    accepts(c, cluster)
    assert.equal(before, cluster.members)
  end)
end)

describe("an unguarded leader", function()
  it("inherits the cluster id, unless it leads another cluster", function()
    local a = three()
    local cluster = client { a }
    accepts(a, cluster)
    admission.unguard(a)
    accepts(a, cluster)
    assert.equal(members.OURS, cluster.trusted.cluster_id)
    for i = 2, 3 do members.kill(a.list[i]) end
    form { a, members.node(22) }
    accepts(a, cluster)
    assert.is_falsy(cluster.trusted.cluster_id)
  end)

  it("without unique ids replaces only an identity that has none either", function()
    local cluster, a = running()
    form { a }
    admission.unguard(a)
    accepts(a, cluster)
    assert.equal(3, #cluster.trusted.members)
    cluster = client { a }
    accepts(a, cluster)
    local before = cluster.trusted
    accepts(a, cluster)
    assert.not_equal(before, cluster.trusted)
  end)
end)

describe("the known leader", function()
  it("is shared once for each route, and a new route is no change of leader", function()
    local a = three()
    local first, second = members.publish(a)[1], members.publish(a)[1]
    local cluster = client { first, second }
    local routes = admission.share_leader(cluster)
    for _, route in ipairs { first, first, second } do accepts(route, cluster) end
    assert.same({ { first, second }, 1 }, { routes, cluster.changes })
    routes[3] = first
    assert.equal(first, cluster:known_leader())
    routes[4] = false
    assert.equal(second, cluster:known_leader())
  end)

  it("changes if a load balancer leads to a new one", function()
    local a, b, c = three()
    local cluster = client(members.publish(a))
    accepts(a.published, cluster)
    form({ a, b, c }, b)
    search.network.nodes[a.published] = b
    accepts(a.published, cluster)
    assert.equal(b.address, cluster.leader_name)
  end)

  it("is forgotten by its name or its route, and by no other address", function()
    local a, b = three()
    local cluster = client(members.publish(a))
    for _, name in ipairs { a.address, a.published } do
      accepts(a.published, cluster)
      cluster:forget(b.address)
      assert.equal(a.published, cluster:known_leader())
      cluster:forget(name)
      assert.is_nil(cluster:known_leader())
    end
  end)

  it("survives a failure elsewhere, but not a redirect from its own route", function()
    local a, b = three()
    local cluster = client(members.publish(a))
    accepts(a.published, cluster)
    cluster:note_miss(a.address)
    assert.equal(a.published, cluster:known_leader())
    a.leader = b
    cluster:note_miss(a.published, identity(a.published, cluster))
    assert.is_nil(cluster:known_leader())
  end)

  it("survives an SQL error under a translated name", function()
    local a = three()
    local cluster = client(members.publish(a), { translate = function() return a.published end })
    a.answers.OPEN = { fake.failure(14, "refused") }
    search.fails("sql", cluster:connect())
    assert.equal(a.published, cluster:known_leader())
  end)

  it("makes channels to other nodes stale, and its own once it is deposed", function()
    local cluster, a, b = running()
    local since = cluster.changes
    assert.is_true(cluster:is_stale({ name = b.address }, since))
    assert.is_false(cluster:is_stale({ name = a.address }, since))
    assert.is_false(cluster:is_stale({ name = "db:1", leader_name = a.address }, since))
    cluster:forget(a.address, true)
    assert.is_true(cluster:is_stale({ name = a.address }, since))
    assert.is_false(cluster:is_stale({ name = b.address, leader_name = b.address }, since))
  end)

  it("is not needed to refresh the store", function()
    local a = three()
    local store = dqlite.store.memory { a.address }
    local cluster = members.client(store, { refresh = true })
    cluster:learn(identity(a, cluster).members)
    cluster:save()
    assert.equal(3, #store:get())
  end)
end)

describe("a ping", function()
  local function connected()
    local cluster, a = running()
    local channel = assert(cluster:reach(cluster.settings, true, search.loop.now() + 2))
    return function() return cluster:ping(channel, search.loop.now() + 2) end, channel, a
  end

  it("fails without a response", function()
    local ping, channel, a = connected()
    members.kill(a)
    assert.is_false(ping())
    channel:close()
  end)

  it("checks the leader again once the member list expires, despite earlier pings", function()
    local ping, channel, a = connected()
    form { a }
    search.loop.sleep(6)
    assert.is_true(ping())
    search.loop.sleep(6)
    assert.is_false(ping())
    channel:close()
  end)
end)
