-- Administrative calls never take another node for a member.
-- Tags: #waits
local admission = require "spec.support.fake.admission"
local members = require "spec.support.fake.members"
local search = require "spec.support.search"
local write_probe = require "dqlite.command.write_probe"

local it, form, three, client = search.it, members.form, members.three, members.client

-- Returns a client that has used the first of these nodes as its leader.
local function running(...)
  local given = {}
  for i, node in ipairs { ... } do given[i] = node.address end
  local cluster = client(given)
  members.reaches((...), cluster)
  return cluster
end

local function start_over(node)
  node.cluster_id = members.OTHER
  form { node }
end

describe("a request to a member", function()
  it("does not go to a recovered copy with the same id", function()
    local a, b = three()
    local cluster, copy = running(a), members.node(b.id)
    form { copy }
    copy.generation, search.network.nodes[b.address] = 1, copy
    search.fails("value", cluster:describe(b.address))
  end)

  it("does not go to another member to which its address leads", function()
    local a, b, c = three()
    local cluster = running(a)
    search.network.nodes[b.address] = c
    search.fails("value", cluster:describe(b.address))
  end)

  it("does not go to another cluster whose member list was merely read", function()
    local a, b = three()
    local cluster, other, twin = running(a), three(members.OTHER)
    members.shadow(b, twin)
    assert(cluster:node(other.address):nodes())
    search.fails("value", cluster:describe(b.address))
  end)
end)

describe("the health report", function()
  it("does not count another cluster's node with a member's id and advertised address", function()
    local a, b, c = three()
    local _, _, twin = three(members.OTHER)
    local port = twin.address
    twin.address = c.address
    members.kill(c)
    local health = client { a.address, b.address, port }:health()
    local found = {}
    for _, node in ipairs(health.nodes) do found[node.address] = node.membership end
    assert.same({ [a.address] = "member", [b.address] = "member", [port] = "foreign" }, found)
  end)

  it("of a local node's client is never that of another cluster", function()
    local cluster = client(three(members.OTHER).address)
    cluster:commit_to { members = {}, cluster_id = members.OURS }
    assert.is_nil(cluster:health().leader)
  end)

  it("is not that of a machine which has started over while the others are down", function()
    local a, b, c = three()
    local cluster = running(a, b, c)
    members.kill(b)
    members.kill(c)
    start_over(a)
    assert.is_false(cluster:health().quorum)
  end)

  it("is not that of a side which the client has rejected", function()
    local a, b, c = three()
    form({ a, b, c }, b)
    form { a }
    local cluster = running(b, a, c)
    admission.refuses("different", a, cluster)
    members.kill(b)
    members.kill(c)
    local health = cluster:health()
    assert.same({ 3, 0 }, { health.voters, health.answering })
  end)
end)

describe("the test write", function()
  it("does not go to another cluster that has taken the leader's address", function()
    local a = three()
    local cluster = client(a.address)
    local health = cluster:health()
    start_over(a)
    assert.matches("another cluster", members.failure(write_probe.client(cluster, health)))
  end)
end)
