-- Administration of real clusters: reading, changing, and changes whose answer is lost. Needs no
-- DQLITE_SERVERS.

local ask = require "spec.support.ask"
local attempts = require "spec.support.attempts"
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local in_loop = require "spec.support.in_loop"
local live = require "spec.support.live"
local node_core = require "dqlite.node_core"
local patient = require "spec.support.patient"
local ports = require "spec.support.ports"
local proxy = require "spec.support.proxy"
local searches = require "dqlite.leader.search"

local LARGEST, HALF = "18446744073709551615", "9223372036854775808"
local NOWHERE = "127.0.0.1:1" -- nobody listens there
local HOUR = 3600 -- a timeout that a call must not wait for

-- ---- shared by all tests ----

-- Returns a cluster object that was given one node.
local function through(node, opts)
  return assert(dqlite.cluster(node.address, patient(opts)))
end

-- Returns a cluster object that knows the nodes by their own addresses and dials their proxies.
local function through_proxies(nodes, opts)
  opts.translate = nodes:translate()
  return assert(dqlite.cluster(nodes:addresses(), patient(opts)))
end

-- Returns a cluster object that finds the cluster whoever leads.
local function of(nodes, opts)
  return through(nodes:followers()[1], opts)
end

-- Makes a voter the leader. After a promotion, it can lead only once it knows that it is a voter.
local function transfers(object, node)
  eventually("the node knows that it may lead", function()
    return cluster.roles(object:node(node.address):nodes())[node.id] == "voter"
  end)
  assert.is_true(object:transfer(node.id))
  assert.same({ id = node.id, address = node.address }, object:leader())
end

local function connects(object)
  local conn = assert(object:connect())
  live.usable(conn)
  conn:close()
end

-- Starts a node with this id that has not joined.
local function outsider(nodes, id)
  return nodes:add_node(nil, id)
end

-- Answers CLUSTER at an address with nodes, each by id, address and role. Only a voter describes
-- itself.
local function stands_in(address, ...)
  local servers = {}
  for i, each in ipairs { ... } do
    servers[i] = { id = each[1], address = each[2], role = each[3] }
  end
  local wire = dqlite.wire
  local described = wire.encode("METADATA", { failure_domain = "0", weight = "0" })
  return assert(node_core.bootstrap_server(address, {
    [wire.messages.requests.CLUSTER.number] = wire.encode("SERVERS", { servers = servers }),
    [wire.messages.requests.LEADER.number] = wire.encode("SERVER", { id = "0", address = "" }),
    [wire.messages.requests.CLIENT.number] = wire.encode("WELCOME", { heartbeat = 15000 }),
    default = servers[1].role == 0 and described
      or wire.encode("FAILURE", { code = 1, message = "no node runs here" }),
  }))
end

local function discard(node)
  node:kill()
  if node.proxy then node.proxy:stop() end
end

local function row_of(health, node)
  for _, row in ipairs(health.nodes) do
    if row.address == node.address then return row end
  end
end

-- ---- reading ----

describe("a cluster object with a follower's address", function()
  local three, object, spare, stranger

  setup(function()
    three = cluster.start { ids = { LARGEST, HALF, "3" }, latency = cluster.STEADY }
    spare, stranger = three:add_node("spare", "4"), outsider(three, "5")
  end)
  teardown(cluster.stop_all)
  before_each(function() object = of(three) end)

  it("returns the leader with its id", function()
    local leader = three:leader()
    assert.same({ id = leader.id, address = leader.address }, object:leader())
    assert.same({ id = leader.id, address = leader.address }, object:leader())
  end)

  it("lists the nodes with their ids, addresses and roles", function()
    local expected = {}
    for i, node in ipairs { three.nodes[1], three.nodes[2], three.nodes[3], spare } do
      expected[i] = { id = node.id, address = node.address, role = i < 4 and "voter" or "spare" }
    end
    assert.same(expected, object:nodes())
  end)

  it("connects", function() connects(object) end)

  it("asks the follower itself through a view", function()
    local leader, follower = three:leader(), three:followers()[1]
    local view = object:node(follower.address)
    assert.same({ id = leader.id, address = leader.address }, view:leader())
    eventually("it knows of all", function() return #assert(view:nodes()) == 4 end)
    assert.same(cluster.roles(object:nodes()), cluster.roles(view:nodes()))
    assert.matches(follower.address, tostring(view), 1, true)
    assert.matches("no leader known", tostring(dqlite.cluster(follower.address)))
  end)

  it("asks a spare, which knows no leader", function()
    local view = object:node(spare.address)
    local err = live.fails("no_leader", view:leader())
    assert.is_true(err.retryable)
    assert.equal(spare.address, err.address)
    assert.same({ failure_domain = 0, weight = 0 }, view:describe())
  end)

  it("asks a node that has not joined, which knows no other nodes", function()
    local view = object:node(stranger.address)
    live.fails("no_leader", view:leader())
    assert.same({}, view:nodes())
    assert.same({ failure_domain = 0, weight = 0 }, view:describe())
  end)

  it("reports at once that a missing node cannot be asked", function()
    local nowhere = proxy.unused_address()
    local waiting = of(three, { timeout = HOUR, connect_timeout = HOUR })
    local leader, err = waiting:node(nowhere):leader()
    proxy.stop_all()
    live.fails("connect", leader, err)
    assert.equal(nowhere, err.address)
  end)

  it("sets the weight of the leader, of any node, and through a view", function()
    local leader, follower = three:leader(), three:followers()[1]
    assert.is_true(object:set_weight(7))
    assert.is_true(object:set_weight(2 ^ 53, follower.address))
    assert.is_true(object:node(spare.address):set_weight(3))
    assert.equal(7, object:describe().weight)
    assert.equal(7, object:describe(leader.address).weight)
    assert.equal(2 ^ 53, object:describe(follower.address).weight)
    assert.equal(3, object:describe(spare.address).weight)
    assert.is_true(object:set_weight(0))
    assert.same({ failure_domain = 0, weight = 0 }, object:describe())
  end)
end)

-- ---- three voters: health, changes, the leader, and lost answers ----

-- The same numbers as strings, and as Lua's own values.
local function written_ids()
  if rawget(_G, "jit") then
    return {
      [LARGEST] = load("return " .. LARGEST .. "ULL")(),
      [HALF] = load("return " .. HALF .. "ULL")(),
      ["9223372036854775807"] = load "return 9223372036854775807LL"(),
      ["41"] = 41,
    }
  end
  if math.maxinteger then return { ["9223372036854775807"] = math.maxinteger, ["41"] = 41.0 } end
  return { ["41"] = 41 }
end

local encode = dqlite.wire.encode

-- The leader's answers to a search and to the request for the nodes that precedes a change.
local function bytes_of_answers(leader, nodes)
  local servers = {}
  for i, node in ipairs(nodes) do
    servers[i] = { id = node.id, address = node.address, role = 0 }
  end
  return #encode("SERVER", { id = leader.id, address = leader.address })
    + 2 * #encode("SERVERS", { servers = servers }) + 3 * #encode("WELCOME", { heartbeat = 15000 })
end

describe("three voters", function()
  local three
  local VOTERS = { ["1"] = "voter", ["2"] = "voter", ["3"] = "voter" }

  local function with(role, id)
    local expected = { [id] = role }
    for voter in pairs(VOTERS) do expected[voter] = "voter" end
    return expected
  end

  local function remove_others()
    local object = of(three)
    for id in pairs(cluster.roles(object:nodes())) do
      if not VOTERS[id] then assert(object:remove(id)) end
    end
  end

  setup(function() three = cluster.start { proxied = true, latency = cluster.STEADY } end)
  teardown(cluster.stop_all)
  teardown(proxy.stop_all)
  after_each(function()
    remove_others()
    while #three.nodes > 3 do discard(table.remove(three.nodes)) end
  end)

  -- ---- health ----

  describe("the health of a cluster", function()
    local object, leader, follower

    before_each(function()
      leader, follower = three:settle(), three:followers()[1]
      object = through(follower)
    end)

    local function is_well(row)
      assert.is_true(row.answers)
      assert.is_nil(row.error)
      assert.equal("voter", row.role)
      assert.equal(leader.address, row.leader)
      assert.equal(0, row.failure_domain)
      assert.equal(0, row.weight)
      assert.is_number(row.seconds)
    end

    it("is good if all nodes are up, even if it was given only one of them", function()
      local health = assert(object:health())
      assert.equal(3, #health.nodes)
      assert.equal(follower.address, health.nodes[1].address)
      for _, node in ipairs(three.nodes) do
        is_well(row_of(health, node))
        assert.equal(node.id, row_of(health, node).id)
      end
      assert.same({ 3, 3, true, leader.address },
        { health.voters, health.answering, health.quorum, health.leader })
    end)

    it("reports a frozen node after connect_timeout, and the others as they are", function()
      attempts.with_growing_timeout(0.6, function(timeout)
        three:settle()
        local frozen = three:followers()[2]
        frozen:freeze()
        local hurried = through(follower, { timeout = HOUR, connect_timeout = timeout })
        local seconds, health, err = live.timed(function() return hurried:health() end)
        frozen:thaw()
        assert(health, err)
        assert.is_true(seconds > 0.9 * timeout)
        assert.is_false(row_of(health, frozen).answers)
        assert.is_nil(row_of(health, frozen).seconds)
        live.fails("timeout", nil, row_of(health, frozen).error)
        is_well(row_of(health, leader))
        is_well(row_of(health, follower))
        assert.same({ 3, 2, true }, { health.voters, health.answering, health.quorum })
      end)
    end)

    it("reports a dead node", function()
      local dead = three:followers()[2]
      object = through(follower, { timeout = HOUR, connect_timeout = HOUR })
      assert(object:nodes())
      dead:kill()
      local health = assert(object:health())
      dead:restart()
      live.fails("connect", nil, row_of(health, dead).error)
      assert.equal(dead.id, row_of(health, dead).id)
      is_well(row_of(health, leader))
      assert.same({ 3, 2, true }, { health.voters, health.answering, health.quorum })
    end)

    it("is returned in time if no node answers", function()
      local hurried = assert(dqlite.cluster(three:addresses(),
        { timeout = 0.2, connect_timeout = HOUR }))
      for _, node in ipairs(three.nodes) do node:freeze() end
      local health, err = hurried:health()
      for _, node in ipairs(three.nodes) do node:thaw() end
      assert(health, err)
      assert.same({ 3, 0, false }, { health.voters, health.answering, health.quorum })
      three:settle()
    end)

    it("covers the members, whatever addresses were given", function()
      local removed = outsider(three, "4")
      assert.is_true(object:add { id = "4", address = removed.address, role = "voter" })
      assert.is_true(object:remove "4")
      eventually("the follower knows of the removal", function()
        return not cluster.roles(object:node(follower.address):nodes())["4"]
      end)
      local function health_of(...)
        local health = assert(assert(dqlite.cluster({ removed.address, ... }, patient())):health())
        assert.same({}, { row_of(health, removed).id, row_of(health, removed).role })
        return health
      end
      local health = health_of(NOWHERE, follower.address)
      assert.same({ 3, 3, true }, { health.voters, health.answering, health.quorum })
      assert.equal(5, #health.nodes)
      local dead = { leader, three:followers()[2] }
      for _, node in ipairs(dead) do node:kill() end
      eventually("the survivor knows of no leader", function()
        health = health_of()
        return row_of(health, follower).leader == nil
      end)
      assert.same({ 3, 1, false }, { health.voters, health.answering, health.quorum })
      for _, node in ipairs(dead) do node:restart() end
      three:settle()
    end)

    it("is unknown to a node that has not joined", function()
      local stranger = outsider(three, "4")
      local health = assert(through(stranger):health())
      assert.is_true(row_of(health, stranger).answers)
      assert.same({ 0, 0, false }, { health.voters, health.answering, health.quorum })
      assert.is_nil(health.leader)
    end)

    it("is not that of a machine which waits for the others (dqlite.app.membership)", function()
      local waiting, member = "127.0.0.1:" .. ports.free(), "127.0.0.1:" .. ports.free()
      local fakes = {
        stands_in(waiting, { "5", waiting, 2 }, { "0", member, 2 }, { "0", NOWHERE, 2 }),
        stands_in(member, { "1", member, 0 }, { "2", waiting, 0 }, { "3", NOWHERE, 0 }),
      }
      finally(function()
        for _, each in ipairs(fakes) do each:stop() end
      end)
      local given = assert(dqlite.cluster({ waiting, member }, patient()))
      local health = assert(given:health())
      assert.same({ 3, 1, false }, { health.voters, health.answering, health.quorum })
      attempts.with_growing_timeout(0.6, function(timeout)
        local err = live.fails("no_leader", given:connect { timeout = timeout })
        assert.matches("1 of 3 voters responds, 2 are needed", err.message)
      end)
    end)

    it("has no quorum with a single survivor, until the others are back", function()
      local dead = { leader, three:followers()[2] }
      for _, node in ipairs(dead) do node:kill() end
      local health
      eventually("the survivor knows of no leader", function()
        health = assert(object:health())
        return row_of(health, follower).leader == nil
      end)
      assert.is_true(row_of(health, follower).answers)
      assert.same({ 3, 1, false }, { health.voters, health.answering, health.quorum })
      assert.is_nil(health.leader)
      for _, node in ipairs(dead) do node:restart() end
      local again = three:settle().address
      health = assert(object:health())
      assert.same({ 3, true, again }, { health.answering, health.quorum, health.leader })
    end)
  end)

  -- ---- changing ----

  describe("the members of a cluster", function()
    local object

    before_each(function() object = of(three) end)

    it("can be added with any role, and removed", function()
      for role, id in pairs { spare = LARGEST, standby = HALF, voter = "9223372036854775807" } do
        local node = outsider(three, id)
        assert.is_true(object:add { id = id, address = node.address, role = role })
        assert.same(with(role, id), cluster.roles(object:nodes()))
        connects(object)
        assert.is_true(object:remove(id))
        assert.same(VOTERS, cluster.roles(object:nodes()))
        assert.is_nil(row_of(assert(object:health()), node))
        connects(object)
      end
    end)

    it("can be named by numbers that Lua holds exactly", function()
      for id, number in pairs(written_ids()) do
        assert.is_true(object:add { id = number, address = NOWHERE })
        assert.same(with("spare", id), cluster.roles(object:nodes()))
        assert.is_true(object:assign(number, "standby"))
        assert.same(with("standby", id), cluster.roles(object:nodes()))
        assert.is_true(object:remove(number))
        assert.same(VOTERS, cluster.roles(object:nodes()))
      end
    end)

    it("can be promoted, made the leader, and demoted", function()
      local node = outsider(three, LARGEST)
      assert.is_true(object:add { id = LARGEST, address = node.address })
      for _, role in ipairs { "standby", "voter" } do
        assert.is_true(object:assign(LARGEST, role))
        assert.same(with(role, LARGEST), cluster.roles(object:nodes()))
        connects(object)
      end
      transfers(object, node)
      connects(object)
      transfers(object, three.nodes[1])
      for _, role in ipairs { "standby", "spare" } do
        assert.is_true(object:assign(LARGEST, role))
        assert.same(with(role, LARGEST), cluster.roles(object:nodes()))
        connects(object)
      end
      assert.is_true(object:remove(LARGEST))
      assert.same(VOTERS, cluster.roles(object:nodes()))
    end)

    it("can be removed after their death", function()
      local node = outsider(three, "4")
      assert.is_true(object:add { id = "4", address = node.address, role = "voter" })
      node:kill()
      assert.is_true(object:remove "4")
      assert.same(VOTERS, cluster.roles(object:nodes()))
      connects(object)
    end)

    it("do not change if the server refuses", function()
      local leader = object:leader()
      assert.is_true(object:add { id = "4", address = NOWHERE })
      local function refused(result, err)
        live.fails("sql", result, err)
        assert.equal(1, err.code)
        assert.is_false(err.fatal or err.retryable or err.ambiguous)
        assert.same(with("spare", "4"), cluster.roles(object:nodes()))
        assert.same(leader, object:leader())
      end
      refused(object:assign("4", "spare"))
      refused(object:assign("1", "voter"))
      refused(object:add { id = "4", address = "127.0.0.1:2" })
      refused(object:add { id = "99", address = NOWHERE })
      connects(object)
    end)

    it("must exist to be changed, and must be voters to lead", function()
      assert.is_true(object:add { id = "4", address = NOWHERE })
      for _, role in ipairs { "voter", "standby", "spare" } do
        assert.matches("no node 99", live.fails("value", object:assign("99", role)).message)
      end
      for _, call in ipairs { "remove", "transfer" } do
        assert.matches("no node 99", live.fails("value", object[call](object, "99")).message)
      end
      assert.matches("a spare", live.fails("value", object:transfer "4").message)
      assert.same(with("spare", "4"), cluster.roles(object:nodes()))
    end)

    it("can be made the leader if they already are", function()
      local leader = object:leader()
      assert.is_true(object:transfer(leader.id))
      assert.same(leader, object:leader())
    end)

    it("are written to the store with their roles", function()
      local store = dqlite.store.memory { three:followers()[1].address }
      local keeping = assert(dqlite.cluster(store, patient { refresh = true }))
      assert.is_true(keeping:add { id = "4", address = NOWHERE })
      assert.same(with("spare", "4"), cluster.roles(store:get()))
      assert.is_true(keeping:assign("4", "standby"))
      assert.same(with("standby", "4"), cluster.roles(store:get()))
      assert.equal(3, assert(keeping:health()).voters)
      assert.is_true(keeping:remove "4")
      assert.same(VOTERS, cluster.roles(store:get()))
      assert.is_nil(keeping.refresh_error)
    end)

    it("cannot be removed or demoted while they lead", function()
      local leader = object:leader()
      for _, err in ipairs {
        live.fails("value", object:remove(leader.id)),
        live.fails("value", object:assign(leader.id, "spare")),
      } do
        assert.equal(leader.address, err.address)
        assert.matches("transfer", err.message)
      end
      assert.same(leader, object:leader())
      assert.same(VOTERS, cluster.roles(object:nodes()))
    end)

    it("cannot be removed or demoted if the others would not be a quorum", function()
      local followers = three:followers()
      local alive, dead = followers[1], followers[2] -- `object` was told of the first
      dead:kill()
      for _, err in ipairs {
        live.fails("value", object:remove(alive.id)),
        live.fails("value", object:assign(alive.id, "standby")),
        live.fails("value", object:assign(alive.id, "spare")),
      } do
        assert.matches("1 of the 2 other voters", err.message)
      end
      connects(object)
      assert.is_true(object:assign(dead.id, "standby"))
      assert.is_true(object:assign(alive.id, "standby"))
      assert.is_true(object:assign(alive.id, "voter"))
      dead:restart()
      assert.is_true(object:assign(dead.id, "voter"))
      three:settle()
    end)

    -- 1.11.1 forgets the last change if it becomes the leader before it has applied it.
    it("stay the same if another one becomes the leader at once", function()
      local node = outsider(three, "4")
      for _ = 1, 3 do
        local first, second = three:followers()[1].id, three:leader().id
        assert.is_true(object:add { id = "4", address = node.address, role = "standby" })
        assert.is_true(object:transfer(first))
        assert.same(with("standby", "4"), cluster.roles(object:nodes()))
        assert.is_true(object:remove "4")
        assert.is_true(object:transfer(second))
        assert.same(VOTERS, cluster.roles(object:nodes()))
      end
    end)

    it("cannot be added twice", function()
      local node = outsider(three, "4")
      local function exists(member)
        local added = { id = member.id, address = member.address, role = "voter" }
        local err = live.fails("exists", object:add(added))
        assert.equal(member.address, err.address)
        assert.is_false(err.fatal or err.retryable or err.ambiguous)
      end
      exists(three.nodes[1])
      assert.is_true(object:add { id = "4", address = node.address })
      exists(node)
      node:kill()
      exists(node)
      assert.same(with("spare", "4"), cluster.roles(object:nodes()))
    end)

    if live.is_concurrent then
      it("can be added several at once", function()
        local tasks, expected = {}, with("voter", "4")
        expected["5"], expected["6"] = "voter", "standby"
        for id, role in pairs { ["4"] = "voter", ["5"] = "voter", ["6"] = "standby" } do
          local node = outsider(three, id)
          tasks[id] = dqlite.spawn(function()
            return of(three):add { id = id, address = node.address, role = role }
          end)
        end
        for _, task in pairs(tasks) do assert(task:wait()) end
        assert.same(expected, cluster.roles(object:nodes()))
      end)

      it("can be promoted by two at once, of whom the slower one is refused", function()
        local node, promoted = outsider(three, "4"), nil
        -- The slower one dials the node after it has made it a standby.
        local function dial(address, deadline)
          if address == node.address and cluster.roles(object:nodes())["4"] == "standby" then
            promoted = object:assign("4", "voter")
          end
          return in_loop.module().connect(address, deadline)
        end
        assert.is_true(object:add { id = "4", address = node.address })
        live.fails("sql", of(three, { dial = dial }):assign("4", "voter"))
        assert.is_true(promoted)
        assert.same(with("voter", "4"), cluster.roles(object:nodes()))
      end)
    end
  end)

  -- ---- nodes that cannot join ----

  describe("a node that cannot join", function()
    local object

    before_each(function() object = of(three) end)

    -- Checks that nothing was changed, that all nodes are alive, and that the next change works at
    -- once.
    local function refused(kind, node, added, err)
      live.fails(kind, added, err)
      assert.equal(node.address, err.address)
      assert.is_false(err.retryable or err.ambiguous)
      assert.same(VOTERS, cluster.roles(object:nodes()))
      assert.is_true(node:is_running())
      assert.is_true(object:add { id = "9", address = NOWHERE })
      assert.is_true(object:remove "9")
      return err
    end

    it("belongs to another cluster, whether it leads that or not", function()
      local other = cluster.start { nodes = 2, ids = { "1", "12" } }
      for _, node in ipairs(other.nodes) do
        for _, role in ipairs { "spare", "standby", "voter" } do
          local err = refused("value", node,
            object:add { id = node.id == "1" and "4" or "12", address = node.address, role = role })
          assert.matches("another cluster", err.message)
        end
      end
      local leader, node = other:leader(), other:followers()[1]
      leader:kill()
      eventually("the other follows nobody", function()
        return ask(node.address, "LEADER").address == ""
      end)
      refused("value", node, object:add { id = node.id, address = node.address, role = "voter" })
      other:stop()
    end)

    it("is already a member under another name of its host", function()
      for _, node in ipairs(three.nodes) do
        local name = node.address:gsub("^[%d.]+", "localhost")
        for _, role in ipairs { "spare", "standby", "voter" } do
          local err = live.fails("value", object:add { id = "4", address = name, role = role })
          assert.matches("node " .. node.id, err.message)
          assert.same(VOTERS, cluster.roles(object:nodes()))
        end
      end
    end)

    it("was a spare that did not run, and leads a cluster of its own", function()
      local other = cluster.start { nodes = 1 }
      local node = other.nodes[1]
      node:kill()
      assert.is_true(object:add { id = "4", address = node.address })
      node:restart()
      eventually("it leads", function() return object:node(node.address):leader() end)
      for _, role in ipairs { "standby", "voter" } do
        live.fails("value", object:assign("4", role))
      end
      assert.same(with("spare", "4"), cluster.roles(object:nodes()))
      assert.is_true(node:is_running())
      assert.is_true(object:remove "4")
      other:stop()
    end)

    it("was started with a different id", function()
      local node = outsider(three, "5")
      if not node.guarded then return pending "the node does not tell its id" end
      local err = refused("value", node, object:add { id = "4", address = node.address })
      assert.matches("has the id 5", err.message)
    end)

    it("was started with a different id, and does not tell it", function()
      three.guarded = false
      local node = outsider(three, "5")
      three.guarded = three.nodes[1].guarded
      local function times_out(check)
        attempts.with_growing_timeout(1, function(timeout)
          remove_others()
          check(of(three, { timeout = timeout }))
        end)
      end
      times_out(function(hurried)
        local err = refused("timeout", node,
          hurried:add { id = "4", address = node.address, role = "voter" })
        assert.matches("an id other than 4", err.message)
      end)
      times_out(function(hurried)
        local err = live.fails("timeout", hurried:add {
          id = "5", address = node.address:gsub("^[%d.]+", "localhost"), role = "voter" })
        assert.matches("reach this address", err.message)
      end)
      times_out(function(hurried)
        assert.is_true(object:add { id = "4", address = node.address })
        live.fails("timeout", hurried:assign("4", "voter"))
        assert.same(with("standby", "4"), cluster.roles(object:nodes()))
      end)
      assert.is_true(object:remove "4")
      assert.is_true(object:add { id = "5", address = node.address, role = "voter" })
    end)

    it("is not running", function()
      live.fails("connect", object:add { id = "4", address = NOWHERE, role = "voter" })
      assert.same(VOTERS, cluster.roles(object:nodes()))
      assert.is_true(object:add { id = "4", address = NOWHERE })
      for _, role in ipairs { "spare", "standby" } do
        if role == "standby" then assert.is_true(object:assign("4", role)) end
        live.fails("connect", object:assign("4", "voter"))
        assert.same(with(role, "4"), cluster.roles(object:nodes()))
      end
    end)
  end)

  -- ---- the leader ----

  describe("the leader that was found", function()
    before_each(function()
      for _, node in ipairs(three.nodes) do node.proxy:reset() end
    end)

    local function count(node)
      return node.proxy:count()
    end

    it("is the only node that is asked from then on, as long as calls only read", function()
      local object = through_proxies(three, {})
      -- If the leader is slow, the other nodes are asked as well: by a search after the stagger,
      -- and by a connection when a response is overdue.
      local stagger = searches.STAGGER_SECONDS
      finally(function() searches.STAGGER_SECONDS = stagger end)
      searches.STAGGER_SECONDS = HOUR
      attempts.until_undisturbed(function()
        local leader = three:leader()
        assert(object:leader())
        for _, node in ipairs(three.nodes) do node.proxy:reset() end
        assert(object:nodes())
        assert(object:leader())
        assert(object:describe())
        assert(object:set_weight(0))
        connects(object)
        local others = 0
        for _, node in ipairs(three.nodes) do
          if node ~= leader then others = others + count(node) end
        end
        assert.same({ 0, 5 }, { others, count(leader) })
      end, { margin = 0.25, cluster = three })
    end)

    it("is searched for again after each change, including refused ones", function()
      local object = through_proxies(three, {})
      local function forgets(call, ...)
        assert(object:leader())
        assert.matches("leader 127", tostring(object))
        object[call](object, ...)
        assert.matches("no leader known", tostring(object))
      end
      forgets("remove", "99")
      forgets("assign", "99", "voter")
      forgets("transfer", "99")
      forgets("add", { id = "1", address = NOWHERE })
      assert.equal(three:leader().id, object:leader().id)
    end)

    it("is waited for after it has just died", function()
      local object, old = of(three), three:leader()
      assert.equal(old.id, object:leader().id)
      old:kill()
      assert.is_true(object:add { id = "4", address = NOWHERE })
      assert.not_equal(old.id, object:leader().id)
      old:restart()
      assert.same(with("spare", "4"), cluster.roles(object:nodes()))
    end)
  end)

  -- ---- lost answers ----

  describe("a change", function()
    local object, leader

    before_each(function()
      object, leader = through_proxies(three, {}), three:settle()
    end)

    it("may have been made if the answer is lost", function()
      local seen = attempts.with_growing_timeout(1, function(timeout)
        remove_others()
        local hurried = through_proxies(three, { timeout = timeout })
        leader.proxy:hang_after(bytes_of_answers(leader, three.nodes))
        local seconds, added, err = live.timed(function()
          return hurried:add { id = "4", address = NOWHERE }
        end)
        leader.proxy:pass()
        assert.equal("spare", cluster.roles(object:nodes())["4"])
        return { added = added, err = err, has_waited = seconds > 0.8 * timeout }
      end)
      local err = live.fails("timeout", seen.added, seen.err)
      assert.same({ true, false, true }, { err.ambiguous, err.retryable, err.fatal })
      assert.is_true(seen.has_waited)
    end)

    -- On the blocking loop, nothing can be done during a call.
    if live.is_concurrent then
      local function beside(begun, act)
        return dqlite.spawn(function()
          eventually("the request is there", begun)
          act()
        end)
      end

      it("may have been made if the connection ends", function()
        local near = of(three)
        leader.proxy:hang_after(bytes_of_answers(leader, three.nodes))
        local cutting = beside(function() return cluster.roles(near:nodes())["4"] end,
          function() leader.proxy:cut() end)
        local err = live.fails("closed", object:add { id = "4", address = NOWHERE })
        cutting:wait()
        leader.proxy:pass()
        assert.is_true(err.ambiguous)
      end)

      it("may have been made if another node leads by now", function()
        local near = of(three)
        leader.proxy:hang_after(bytes_of_answers(leader, three.nodes))
        local freezing = beside(function() return cluster.roles(near:nodes())["4"] end,
          function() leader:freeze() end)
        local added, err = object:add { id = "4", address = NOWHERE }
        freezing:wait()
        leader:thaw()
        leader.proxy:pass()
        live.fails("not_leader", added, err)
        assert.is_true(err.ambiguous)
        eventually("the old leader follows", function() return #three:followers() == 2 end)
      end)
    end

    -- The server tries for 50 seconds to promote a node that was started with a different id.
    it("is refused while another one is under way, with an error that says so", function()
      local one = cluster.start { nodes = 1 }
      local first, node = one.nodes[1], outsider(one, "5")
      assert(ask(first.address, "ADD", { id = "4", address = node.address }))
      local promotion = first:send("ASSIGN", { id = "4", role = "voter" })
      attempts.with_growing_timeout(1, function(timeout)
        local added = { id = "9", address = NOWHERE }
        live.fails("busy", through(first, { timeout = timeout }):add(added))

        -- even if the pause before the next try takes the rest of the time, as on a busy machine
        local loop = require "dqlite.loop".select()
        local late = setmetatable({ sleep = function() return loop.sleep(timeout) end },
          { __index = loop })
        live.fails("busy", through(first, { timeout = timeout, loop = late }):add(added))
      end)
      promotion:close()
      one:stop()
    end)

    it("has certainly not been made if no leader was found", function()
      for _, node in ipairs(three.nodes) do node.proxy:black_hole() end
      local hurried = through_proxies(three, { timeout = 0.2 })
      local err = live.fails("no_leader", hurried:add { id = "4", address = NOWHERE })
      for _, node in ipairs(three.nodes) do node.proxy:pass() end
      assert.is_true(err.retryable)
      assert.is_false(err.ambiguous)
      assert.is_nil(cluster.roles(object:nodes())["4"])
    end)
  end)
end)
