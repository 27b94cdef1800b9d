-- What proves a split, what a client remembers of it, and what its checks may cost.
-- Tags: #waits
local dqlite = require "dqlite"
local members = require "spec.support.fake.members"
local search = require "spec.support.search"
local split = require "dqlite.leader.split"

local form, three, client, reaches = members.form, members.three, members.client, members.reaches

-- Returns the identity of a node that lists these letters. Capitals are standbys.
local function says(id, letters, generation)
  local list = {}
  for letter in letters:gmatch "." do
    local name = letter:lower()
    list[#list + 1] = { id = name, address = name, role = name == letter and "voter" or "standby" }
  end
  return { id = id, address = id, members = list, cluster_id = "1", generation = generation or 0 }
end

describe("the proof of a split", function()
  local function count_sides(ours, ...)
    local nodes = {}
    for i, theirs in ipairs { ours, ... } do nodes[i] = { identity = theirs } end
    return #split.mark(nodes, ours)
  end

  it("needs a majority of each side's voters", function()
    assert.equal(0, count_sides(says("a", "a"), says("b", "abc")))
    assert.equal(1, count_sides(says("a", "a"), says("b", "abcDE"), says("c", "abcDE")))
  end)

  it("is not given by a recovery, a role change, or a node that knows of its removal", function()
    assert.equal(0, count_sides(says("a", "a"), says("b", "b", 1)))
    assert.equal(0, count_sides(says("a", "aB"), says("b", "Ab")))
    assert.equal(0, count_sides(says("a", "a"), says("b", "a")))
  end)
end)

describe("a rejected side", function()
  local function is_rejected(known, theirs)
    theirs.side = "outdated"
    split.recognize({ says("a", "a") }, known, theirs)
    return theirs.side ~= nil
  end

  it("is recognized after it has grown", function()
    assert.is_true(is_rejected(says("b", "abc"), says("d", "ad")))
  end)

  it("is not confused with a recovery, or with the client's own side", function()
    assert.is_false(is_rejected(says("b", "abc"), says("a", "a", 1)))
    assert.is_false(is_rejected(says("b", "abc"), says("b", "b")))
    assert.is_false(is_rejected(says("b", "abc"), says("b", "ab")))
    assert.is_false(is_rejected(says("a", "a"), says("a", "a")))
  end)
end)

local function refuses(cluster, timeout)
  return search.fails("no_leader", cluster:connect { timeout = timeout or 0.1 }).message
end

local function count_dials(fn, ...)
  local before = search.network.dials
  fn(...)
  return search.network.dials - before
end

describe("a client that checks a leader", function()
  local function start()
    local a, b, c = three()
    return client { a.address, b.address, c.address }, a, b, c
  end

  search.it("does not return to a side that it has left", function()
    local cluster, a, b, c = start()
    form({ a, b, c }, false)
    form { a }
    b.list, c.list = {}, {}
    reaches(a, cluster)
    form { b, c }
    search.loop.sleep(2)
    reaches(a, cluster)
    members.kill(a)
    reaches(b, cluster)
    assert.equal(1, count_dials(reaches, b, cluster))
    search.network.nodes[a.address] = a
    members.kill(b)
    members.kill(c)
    assert.matches("no second address", refuses(cluster))
  end)

  search.it("forgets that it rejected the side which it then began with", function()
    local cluster, a, b, c = start()
    form({ a, b, c }, false)
    form { a }
    refuses(cluster)
    form { a, b }
    members.kill(c)
    reaches(a, cluster)
    form { a }
    reaches(a, cluster)
  end)

  search.it("polls omitted addresses at most once a second, and is not failed by that", function()
    local cluster, a, b, c = start()
    form { a }
    b.list, c.list = {}, {}
    reaches(a, cluster)
    assert.equal(1, count_dials(reaches, a, cluster))
    search.loop.sleep(2)
    members.freeze(b)
    assert(cluster:connect { timeout = 0.1 }):close()
  end)

  search.it("awaits a slow majority if most of the known members are omitted", function()
    local a, b, c = three()
    local d, e = members.node(14), members.node(15)
    local cluster = client { a.address, b.address, c.address, d.address, e.address }
    reaches(a, cluster)
    form({ a, b, c }, b)
    form { a, d, e }
    function search.network.arrival(stream)
      return (stream.source == b or stream.source == c) and search.loop.now() + 0.1
    end
    reaches(b, cluster)
  end)

  search.it("does not wait for a removed member at either of its addresses", function()
    local a, b, c = three()
    local cluster = client(members.publish(a, b, c))
    members.freeze(c)
    reaches(a, cluster)
    form { a, b }
    assert.is_true(search.timed(reaches, a, cluster) < 0.02)
  end)

  search.it("does not dismiss a suspicion for lack of time", function()
    local a, b, c = three()
    form { a }
    members.freeze(c)
    refuses(client { a.address, b.address }, 0.08)
  end)

  search.it("drops the connections to a cluster that it has left", function()
    local a, other = three(), members.node(1)
    form { a }
    local cluster = client(a.address)
    local pool = assert(cluster:pool { min_size = 1 })
    other.cluster_id = members.OTHER
    form { other }
    members.shadow(a, other)
    cluster:changed()
    reaches(other, cluster)
    assert.equal(other.label, pool:fetchval "SELECT label")
    pool:close()
  end)

  search.it("no longer believes an address that has left its store", function()
    local a, b = three()
    local other = three(members.OTHER)
    other.leader = false
    local store = dqlite.store.memory { other.address }
    local cluster = client(store)
    refuses(cluster)
    assert(store:set { b.address })
    members.shadow(a, other)
    other.leader = other
    assert.matches("than the node that named it", refuses(cluster))
  end)

  search.it("does not leave its cluster before a silent member has had time", function()
    local a, b, c = three()
    local cluster = client(a.address)
    reaches(a, cluster)
    members.freeze(b)
    members.freeze(c)
    a.cluster_id = members.OTHER
    form { a }
    refuses(cluster, 0.3)
  end)

  search.it("does not take two addresses of a stray leader for a rebuilt cluster", function()
    local a = members.node(1)
    form { a }
    local cluster = client(members.publish(a, a))
    search.network.deaf = {}
    reaches(a, cluster)
    a.cluster_id = members.OTHER
    assert.matches("no second address", refuses(cluster))
  end)

  search.it("does not end a tie because one cluster is briefly silent", function()
    local a, other = three(), three(members.OTHER)
    local cluster = client { a.address, other.address }
    refuses(cluster)
    members.freeze(other)
    refuses(cluster, 0.3)
  end)

  search.it("opens the connection on which a load balancer has chosen the leader", function()
    local a, b, c = three()
    local turns = { b, c, a }
    members.publish(a, b, c)
    function search.network.any() return table.remove(turns, 1) end
    reaches(a, client(search.refusing_address()))
    assert.equal(1, search.count_requests(c, "LEADER"))
  end)

  search.it("seldom reconnects to a published port during an election", function()
    local a, b, c = three()
    form({ a, b, c }, false)
    assert.is_true(count_dials(refuses, client(members.publish(a, b, c)[1]), 1) < 30)
  end)
end)

describe("a pool whose member list has expired", function()
  search.it("renews it once for all callers, and refreshes its store", function()
    local a, b, c = three()
    form { a }
    local store = dqlite.store.memory { a.address }
    local pool = assert(client(store, { refresh = true }):pool { min_size = 4, max_size = 4 })
    form { a, b, c }
    search.loop.sleep(11)
    local before, tasks = search.count_requests(a, "CLUSTER"), {}
    for i = 1, 4 do tasks[i] = search.spawn(pool.transaction, pool, function() return true end) end
    for _, task in ipairs(tasks) do assert(task:wait()) end
    assert.same({ before + 1, 3 }, { search.count_requests(a, "CLUSTER"), #store:get() })
    pool:close()
  end)
end)
