-- Ids decide who has responded, whatever the address was.
-- Tags: #waits
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local handshake = require "dqlite.protocol.handshake"
local members = require "spec.support.fake.members"
local search = require "spec.support.search"

local form, three, publish, OTHER = members.form, members.three, members.publish, members.OTHER
local client, reaches, failure = members.client, members.reaches, members.failure

-- Returns staging's published addresses and nodes. Their advertised addresses lead to production.
local function two_namespaces()
  local staging, production = { three() }, { three(OTHER) }
  local given = publish(staging[1], staging[2], staging[3])
  for i = 1, 3 do members.shadow(staging[i], production[i]) end
  return given, staging[1], staging[2], staging[3]
end

describe("a learned address that leads to another cluster", function()
  search.it("counts as no response after a redirect, and the error says so", function()
    local given, a = two_namespaces()
    for _, where in ipairs { given[2], { given[2] }, { given[2], given[3] } } do
      assert.matches(a.address .. ": it belongs to another cluster",
        failure(client(where)), 1, true)
      search.fails("no_leader", client(where):nodes())
    end
  end)

  search.it("counts as no response in the member list of a node without a leader", function()
    local given, a, b, c = two_namespaces()
    form({ a, b, c }, false)
    assert.matches("belongs to another cluster", failure(client(given[2])))
  end)

  search.it("is not used even after the only given address has failed", function()
    local given, a = two_namespaces()
    local cluster = client(given[1])
    reaches(a, cluster)
    members.kill(a)
    assert.matches("belongs to another cluster", failure(cluster))
  end)

  search.it("is not used if its node tells no ids, and shares no member", function()
    local a, b = three()
    local stranger = search.node()
    members.shadow(a, stranger)
    search.says(stranger, a.address)
    search.join(stranger, search.node())
    assert.matches("belongs to another cluster", failure(client(b.address)))
  end)

  search.it("does not keep a client from following a rebuilt cluster", function()
    local given, a, b, c = two_namespaces()
    local cluster = client(given)
    reaches(a, cluster)
    for _, node in ipairs { a, b, c } do node.cluster_id = "5000000000000000003" end
    form({ a, b, c }, c)
    reaches(c, cluster)
  end)

  search.it("is used once the given address redirects there", function()
    local a, b, c = three()
    local cluster = client(b.address)
    reaches(a, cluster)
    for _, node in ipairs { a, b, c } do node.cluster_id = OTHER end
    reaches(a, cluster)
  end)
end)

describe("a client behind published ports", function()
  search.it("follows a failover without waiting for an advertised address", function()
    local a, b, c = three()
    local cluster = client(publish(b, c, a))
    reaches(a, cluster)
    members.kill(a)
    form({ a, b, c }, c)
    assert.is_true(search.timed(reaches, c, cluster) < 0.02)
  end)

  for title, arrange in pairs {
    ["all nodes respond"] = function() end,
    ["a node is dead"] = function(_, _, c) members.kill(c) end,
    ["a node hangs"] = function(_, _, c) members.freeze(c) end,
    ["the cluster has no id"] = function(a, b, c)
      a.cluster_id, b.cluster_id, c.cluster_id = nil, nil, nil
    end,
  } do
    search.it("then connects in one round trip if " .. title, function()
      local a, b, c = three()
      local cluster = client(publish(a, b, c))
      arrange(a, b, c)
      reaches(a, cluster)
      search.loop.sleep(60)
      local dials = search.network.dials
      reaches(a, cluster)
      assert.equal(dials + 1, search.network.dials)
    end)
  end

  search.it("asks its only address once if that redirects to a reachable leader", function()
    for _, cluster_id in ipairs { members.OURS, false } do
      local a, b, c = three()
      a.cluster_id, b.cluster_id, c.cluster_id = cluster_id, cluster_id, cluster_id
      local name = "db" .. b.address:match ":.*"
      search.network.nodes[name] = b
      reaches(a, client(name))
      assert.equal(1, search.count_requests(b, "LEADER"))
    end
  end)

  search.it("gives up on a frozen leader, whatever the advertised addresses lead to", function()
    local given, a, b, c = two_namespaces()
    local conn = assert(client(given):connect())
    members.freeze(a)
    form({ a, b, c }, b)
    search.fails("not_leader", conn:fetchval "SELECT 1")
  end)

  search.it("works if `redirect` allows only those ports", function()
    local a, b, c = three()
    local given = publish(b, c, a)
    reaches(a, client(given, { redirect = given }))
  end)

  search.it("is told what to do if it reaches only followers", function()
    local a, b, c = three()
    local given = publish(a, b, c)
    for _, where in ipairs { given[2], { given[2], given[3] } } do
      local message = failure(client(where))
      assert.matches("advertised address " .. a.address .. " is unreachable from here", message)
      assert.matches("give an address for each node", message)
      assert.not_matches("quorum", message)
    end
  end)

  search.it("is told the same if it reaches only a standby", function()
    local a, b, c = three()
    c.role = "standby"
    form { a, b, c }
    assert.matches("unreachable from here", failure(client(publish(a, b, c)[3])))
  end)

  search.it("counts the voters that respond there", function()
    local a, b, c = three()
    local given = publish(a, b, c)
    form({ a, b, c }, false)
    members.kill(a)
    assert.matches("2 of 3 voters respond, which is a quorum", failure(client(given)))
    members.kill(b)
    assert.matches("no quorum: 1 of 3 voters responds", failure(client(given)))
  end)

  search.it("refreshes its store only if the advertised addresses work", function()
    local a, b, c = three()
    local store = dqlite.store.memory(publish(a, b, c))
    reaches(a, client(store, { refresh = true }))
    assert.equal(a.published, store:get()[1].address)
    search.network.deaf = {}
    reaches(a, client(store, { refresh = true }))
    assert.equal(a.address, store:get()[1].address)
  end)
end)

describe("a client behind a load balancer", function()
  local function balance(nodes)
    local turn = 0
    function search.network.any()
      turn = turn % #nodes + 1
      return nodes[turn]
    end
    return search.refusing_address()
  end

  for _, is_hidden in ipairs { false, true } do
    local title = is_hidden and "that hides the nodes" or "with reachable nodes"

    search.it(title .. " finds the leader each time, and reports it once", function()
      local a, b, c = three()
      if is_hidden then publish(a, b, c) end
      local leaders = {}
      local cluster = client(balance { a, b, c }, { on_event = function(event)
        if event.name == "leader_change" then leaders[#leaders + 1] = event.leader or "none" end
      end })
      for _ = 1, 6 do reaches(a, cluster) end
      assert.same({ a.address }, leaders)
    end)

    search.it(title .. " awaits an election", function()
      local a, b, c = three()
      if is_hidden then publish(a, b, c) end
      for _, winner in ipairs { a, b, c } do
        form({ a, b, c }, false)
        local task = search.spawn(reaches, winner, client(balance { a, b, c }))
        search.loop.sleep(1)
        form({ a, b, c }, winner)
        task:wait()
      end
    end)
  end
end)

describe("an SQL error in the handshake", function()
  local ERRORS = {
    ["a missing database"] = function(node)
      node:on(handshake.EXISTS, { fake.rows { columns = { "1" } } })
    end,
    ["a refused OPEN"] = function(node) node.answers.OPEN = { fake.failure(14, "refused") } end,
  }

  for title, arrange in pairs(ERRORS) do
    search.it("such as " .. title .. " is final only from the accepted cluster", function()
      local a, b, c = three()
      for _, node in ipairs { a, b } do
        node:on(handshake.EXISTS, { fake.rows { columns = { "1" }, { 1 } } })
      end
      local given = { a.address, b.address, c.address }
      local running = client(given, { create = false })
      reaches(a, running)
      form({ a, b, c }, b)
      a.cluster_id = OTHER
      form { a }
      arrange(a)
      reaches(b, running)
      reaches(b, client(given, { create = false }))
      arrange(b)
      search.fails("sql", running:connect())
    end)
  end
end)

describe("a tie between clusters", function()
  search.it("is the reason of the error, whenever the deadline comes", function()
    local a, other = three(), three(OTHER)
    for timeout = 0.2, 0.3, 0.003 do
      local message = failure(client({ a.address, other.address }, { timeout = timeout }))
      assert.matches("s (the addresses lead to different clusters", message, 1, true)
      assert.not_matches("election", message)
      assert.not_matches("no time", message)
    end
  end)
end)

describe("a pool whose cluster grows", function()
  local USES = {
    reads = function(pool) assert(pool:fetchval "SELECT 1") end,
    transactions = function(pool) assert(pool:transaction(function() return true end)) end,
    ["cached reads"] = function(pool) assert(pool:fetchval("SELECT 1",
      dqlite.options { max_age = 0.1 })) end,
  }

  local function grown()
    local a, b, c = three()
    a:on("PRAGMA data_version", { fake.rows { columns = { "data_version" }, { 1 } } })
    form { a }
    local pool = assert(client(a.address):pool { min_size = 1, max_size = 1 })
    return pool, a, b, c
  end

  for title, use in pairs(USES) do
    search.it("learns the members during " .. title .. ", without a new connection", function()
      local pool, a, b, c = grown()
      use(pool)
      form { a, b, c }
      local dials = search.network.dials
      for _ = 1, 300 do
        use(pool)
        search.loop.sleep(0.05)
      end
      assert.equal(dials, search.network.dials)
      members.kill(a)
      form({ a, b, c }, b)
      assert.equal(b.label, pool:fetchval "SELECT label")
      pool:close()
    end)
  end

  search.it("sends nothing while it is idle", function()
    local pool, a = grown()
    local sent = #a.sent
    search.loop.sleep(120)
    assert.equal(sent, #a.sent)
    pool:close()
  end)
end)

describe("the cache of a pool", function()
  search.it("is not confirmed by a former leader that still responds", function()
    local a, b, c = three()
    for _, node in ipairs { a, b } do
      node:on("PRAGMA data_version", { fake.rows { columns = { "data_version" }, { 1 } } })
    end
    local cluster = client(a.address)
    local pool = assert(cluster:pool())
    for _, leader in ipairs { a, a, a, b } do
      form({ a, b, c }, leader)
      reaches(leader, cluster)
      assert.equal(leader.label, pool:fetchval("SELECT label", dqlite.options { max_age = 0.1 }))
      search.loop.sleep(0.2)
    end
    pool:close()
  end)
end)

describe("the health check of a running client", function()
  local function check(given, leader)
    local cluster = client(given, { timeout = 10, connect_timeout = 2 })
    reaches(leader, cluster)
    return search.timed(cluster.health, cluster)
  end

  search.it("waits only briefly for a retired address that hangs", function()
    local a, b, c = three()
    local seconds, health = check({ a.address, b.address, c.address, search.deaf_address() }, a)
    assert.same({ 3, 3, true }, { #health.nodes, health.answering, seconds < 0.5 })
  end)

  search.it("does not wait for the two addresses of a frozen node in turn", function()
    local a, b, c = three()
    members.freeze(c)
    local seconds, health = check(publish(a, b, c), a)
    assert.same({ 3, 2, true }, { #health.nodes, health.answering, seconds < 2.5 })
  end)

  search.it("waits for a slow member, whichever address it has", function()
    for _, is_published in ipairs { false, true } do
      local a, b, c = three()
      function search.network.arrival(stream)
        return stream.source == c and search.loop.now() + 1
      end
      local _, health = check(is_published and publish(a, b, c) or { a.address, c.address }, a)
      assert.same({ 3, 3 }, { #health.nodes, health.answering })
    end
  end)
end)
