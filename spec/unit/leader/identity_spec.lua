-- A member's IP address leads to another cluster, as after a restart with an empty directory.
-- Tags: #waits
local fake = require "spec.support.fake"
local search = require "spec.support.search"

-- Makes nodes the voters of one cluster, with the given ids. The first one leads.
local function form(nodes, ids)
  local servers = {}
  for i, node in ipairs(nodes) do
    servers[i] = { id = ids[i], address = node.address, role = "voter" }
    node.answers.CLUSTER = function() return { fake.frame("SERVERS", { servers = servers }) } end
    search.says(node, nodes[1].address)
  end
end

-- Makes a node a member of no cluster.
local function erase(node)
  node.answers.CLUSTER = function() return { fake.frame("SERVERS", { servers = {} }) } end
  search.says(node, "")
end

local function connected(count)
  local a, b, c = search.node(), search.node(), search.node()
  form({ a, b, c }, { "1", "12", "13" })
  local where = count == 1 and a.address or { a.address, b.address, c.address }
  local cluster = search.cluster(where, { timeout = search.PROMPT })
  search.reaches(a, cluster:connect())
  return cluster, a, b, c
end

local OTHERS = {
  ["leads a new cluster alone"] = function(node) form({ node }, { "1" }) end,
  ["leads another cluster"] = function(node) form({ node, search.node() }, { "22", "1" }) end,
  ["follows another leader"] = function(node) form({ search.node(), node }, { "1", "22" }) end,
}

for _, count in ipairs { 1, 3 } do
  describe(("a client with %d of 3 addresses"):format(count), function()
    for title, replace in pairs(OTHERS) do
      search.it("awaits an election, although a former member " .. title, function()
        local cluster, a, b, c = connected(count)
        replace(c)
        search.says(a, "")
        search.says(b, "")
        search.fails("no_leader", cluster:connect())
        search.fails("no_leader", cluster:nodes())
        search.says(b, b.address)
        search.reaches(b, cluster:connect())
      end)

      search.it("finds the new leader, although the last one now " .. title, function()
        local cluster, a, b, c = connected(count)
        form({ c, a, b }, { "13", "1", "12" })
        search.reaches(c, cluster:connect())
        form({ b, a, c }, { "12", "1", "13" })
        replace(c)
        search.reaches(b, cluster:connect())
      end)
    end

    search.it("follows the last member, although the removed ones keep their list", function()
      local cluster, a, b, c = connected(count)
      form({ c }, { "13" })
      search.says(a, "")
      search.says(b, "")
      search.reaches(c, cluster:connect())
    end)

    search.it("follows the first node after all other members were replaced", function()
      local cluster, a, b, c = connected(count)
      form({ a, search.node(), search.node() }, { "1", "14", "15" })
      erase(b)
      erase(c)
      search.reaches(a, cluster:connect())
    end)

    search.it("follows a cluster that was rebuilt on the same addresses", function()
      local cluster, a, b, c = connected(count)
      form({ c, a, b }, { "1", "22", "23" })
      search.reaches(c, cluster:connect())
    end)
  end)
end

describe("a new client", function()
  local function addresses_of(a, b, c) return { a.address, b.address, c and c.address } end

  search.it("uses the cluster to which most addresses lead, even before it has a leader", function()
    local stray, b, c = search.node(), search.node(), search.node()
    form({ b, c, stray }, { "12", "13", "1" })
    form({ stray, search.node() }, { "1", "22" })
    search.says(b, "")
    search.says(c, "")
    local cluster = search.cluster(addresses_of(stray, b, c), { timeout = search.PROMPT })
    search.fails("no_leader", cluster:connect())
    search.says(b, b.address)
    search.reaches(b, cluster:connect())
  end)

  search.it("names both sides of a tie", function()
    local a, b = search.node(), search.node()
    form({ a, search.node() }, { "1", "12" })
    form({ b, search.node() }, { "1", "22" })
    local _, err = search.cluster(addresses_of(a, b), { timeout = search.PROMPT }):connect()
    local sides = ("%s to one, and %s to another"):format(a.address, b.address)
    assert.matches("different clusters: " .. sides, err.message, 1, true)
  end)

  search.it("needs only one response", function()
    local a, b, c = search.node(), search.node(), search.node()
    form({ a, search.node() }, { "1", "12" })
    erase(b)
    erase(c)
    search.reaches(a, search.cluster(addresses_of(b, c, a)):connect())
  end)
end)

describe("a client whose other nodes are gone", function()
  search.it("follows a new cluster once two of its addresses lead there", function()
    local cluster, a, b, c = connected(3)
    erase(a)
    erase(b)
    form({ c }, { "1" })
    search.fails("no_leader", cluster:connect())
    form({ c, search.node() }, { "1", "22" })
    search.fails("no_leader", cluster:connect())
    form({ c, b }, { "1", "22" })
    search.reaches(c, cluster:connect())
  end)

  search.it("does not take the leader of another cluster for a failover", function()
    local cluster, a, b, c = connected(3)
    local conn = assert(cluster:connect { timeout = 5 })
    a.answers.LEADER, a.answers.QUERY_SQL = {}, {}
    search.says(b, "")
    form({ c, search.node() }, { "1", "22" })
    assert.equal("timeout", select(2, conn:fetchval "SELECT 1").kind)
  end)

  search.it("stays with its cluster as long as one member responds", function()
    local cluster, a, b, c = connected(3)
    form({ b, c }, { "1", "22" })
    search.says(a, "")
    search.fails("no_leader", cluster:connect())
    erase(a)
    search.reaches(b, cluster:connect())
  end)
end)
