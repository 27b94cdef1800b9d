-- The search for the leader among real nodes, from any address, while nodes are frozen, dead or
-- electing. Needs no DQLITE_SERVERS.

local ask = require "spec.support.ask"
local attempts = require "spec.support.attempts"
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local finalizers = require "spec.support.finalizers"
local in_loop = require "spec.support.in_loop"
local live = require "spec.support.live"
local no_probes = require "spec.support.no_probes"
local proxy = require "spec.support.proxy"
local raises = require "spec.support.raises"
local scratch = require "spec.support.scratch"
local searches = require "dqlite.leader.search"
local watchdog = require "spec.support.watchdog"

local IDS = { "18446744073709551615", "9223372036854775809", "3", "4", "5" }
local ROLES = { "voter", "voter", "voter", "standby", "standby" }
local MANY = 200
local HOUR = 3600
local STAGGER_SECONDS = searches.STAGGER_SECONDS

local opened = {} -- connections of the current test

local function close_all()
  for _, conn in ipairs(opened) do conn:close() end
  opened = {}
  finalizers.collect() -- connections to one cluster share what is known about its leader
end

-- Has close_all close a connection.
local function keep(conn)
  opened[#opened + 1] = conn
  return conn
end

-- Asserts that a connection was made to the leader, since no other node would answer.
local function leads(conn, err)
  assert.is_nil(err and tostring(err))
  keep(conn)
  assert.equal(42, conn:fetchval "SELECT 40 + 2")
  return conn
end

-- With these options, a search that waits for a silent node never finds the leader.
local function unhurried(opts)
  opts = opts or {}
  opts.timeout, opts.connect_timeout = watchdog.SECONDS, HOUR
  return opts
end

local function connects(where, opts)
  return leads(dqlite.connect(where, unhurried(opts)))
end

-- Asserts that a call fails with this kind of error, and not before so many seconds have passed.
local function fails_after(expected, kind, fn)
  local seconds, conn, err = live.timed(fn)
  live.fails(kind, conn, err)
  assert.is_true(seconds > expected - 0.05, ("it took %.3f s"):format(seconds))
  return err
end

local function has(text, err)
  assert.is_truthy(err.message:find(text, 1, true), err.message)
end

local function is_worth_another_try(err)
  assert.is_true(err.retryable)
  assert.is_false(err.ambiguous)
end

describe("the leader of a healthy cluster", function()
  local five, leader, followers, standby, spare

  -- A spare knows the other nodes only if it had another role before.
  local function await_standby(node)
    eventually("the standby knows the others", function()
      local answer = ask(node.address, "CLUSTER", { format = 1 })
      return answer and #answer.servers == #IDS
    end)
  end

  setup(function()
    five = cluster.start { nodes = #IDS, ids = IDS, roles = ROLES, proxied = true,
      latency = cluster.STEADY }
    standby, spare = five.nodes[4], five.nodes[5]
    await_standby(standby)
    await_standby(spare)
    five:assign(spare, "spare")
  end)
  teardown(cluster.stop_all)
  teardown(proxy.stop_all)

  local dialled, deadlines -- of a dial function

  local function begin()
    leader, followers, dialled, deadlines = five:leader(), {}, {}, {}
    for i = 1, 3 do
      local node = five.nodes[i]
      if node ~= leader then followers[#followers + 1] = node end
      node.proxy:reset()
    end
  end

  before_each(begin)
  after_each(close_all)
  after_each(no_probes.remove)
  after_each(function() searches.STAGGER_SECONDS = STAGGER_SECONDS end)

  -- A test that counts connections. A client normally asks other nodes as well if an answer is
  -- slow; here it waits. Only its wait for another caller's connection still has a limit.
  local function it_counts(title, body)
    it(title, function()
      searches.STAGGER_SECONDS = HOUR
      no_probes.install()
      attempts.until_undisturbed(function()
        close_all()
        begin()
        body()
      end, { cluster = five })
    end)
  end

  local function counts()
    return { followers[1].proxy:count(), followers[2].proxy:count(), leader.proxy:count() }
  end

  -- Connects through the proxies.
  local function proxied(where, opts)
    opts = unhurried(opts)
    opts.translate = five:translate()
    return assert(dqlite.cluster(where, opts))
  end

  -- Asserts that each follower was asked at most so often, and the leader exactly.
  local function asked_at_most(most, of_leader)
    local found = counts()
    assert.equal(of_leader, found[3])
    assert.is_true(found[1] <= most and found[2] <= most, table.concat(found, " "))
  end

  describe("is found", function()
    it_counts("from its own address", function()
      local conn = leads(proxied(leader.address):connect())
      assert.equal(leader.proxy.address, conn.address)
      assert.same({ 0, 0, 1 }, counts())
    end)

    it_counts("from a follower's address", function()
      assert.equal(leader.address, connects(followers[1].address).address)
      leads(proxied(followers[2].address):connect())
      assert.same({ 0, 1, 1 }, counts())
    end)

    it("from a standby and a spare, which know no leader", function()
      assert.equal("", ask(standby.address, "LEADER").address)
      assert.equal(leader.address, connects(standby.address).address)
      assert.equal("", ask(spare.address, "LEADER").address)
      assert.equal(leader.address, connects(spare.address).address)
    end)

    if live.is_concurrent then
      it("from a node that joins during the search", function()
        local outsider = five:add_node()
        local known = proxied(outsider.address)
        local task = dqlite.spawn(function() return known:connect() end)
        eventually("it was asked again", function() return outsider.proxy:count() > 1 end)
        five:assign(outsider, "standby")
        leads(task:wait())
      end)
    end

    it("from a list of addresses", function()
      assert.equal(leader.address, connects(five:addresses()).address)
      connects { spare.address, followers[1].address }
    end)

    it("in spite of an address that refuses connections", function()
      connects { proxy.unused_address(), followers[1].address }
    end)

    it("in spite of an address that does not answer", function()
      connects { proxy.black_hole_address(), followers[1].address }
    end)

    it_counts("in spite of a node that accepts connections and says nothing", function()
      searches.STAGGER_SECONDS = STAGGER_SECONDS
      local silent = followers[2].proxy
      silent:black_hole()
      leads(proxied { followers[2].address, followers[1].address }:connect())
      silent:pass()
      assert.equal(1, silent:count())
    end)

    it("by a host name with additional addresses where nobody listens", function()
      connects("localhost:" .. followers[1].address:match "%d+$")
    end)
  end)

  describe("if it is at none of the given addresses", function()
    it("makes the call fail at once for a single address that refuses connections", function()
      local address = proxy.unused_address()
      local err = live.fails("connect", dqlite.connect(address, live.patient { timeout = HOUR }))
      has("refused", err)
      is_worth_another_try(err)
    end)

    it("makes the call fail after connect_timeout for a single silent address", function()
      local address = proxy.black_hole_address()
      is_worth_another_try(fails_after(0.2, "timeout", function()
        return dqlite.connect(address, { connect_timeout = 0.2, timeout = HOUR })
      end))
    end)

    it("makes the call fail at the deadline, with an error that describes each address", function()
      attempts.with_growing_timeout(0.6, function(timeout)
        local list = { proxy.unused_address(), proxy.black_hole_address() }
        local err = fails_after(timeout, "no_leader", function()
          return dqlite.connect(list, { timeout = timeout, connect_timeout = HOUR })
        end)
        has(list[1] .. ": Connection refused", err)
        has(list[2] .. ": no response", err)
        has("no node could be reached", err)
        is_worth_another_try(err)
      end)
    end)
  end)

  describe("whose address the policy refuses", function()
    local function is_refused(where, opts, address)
      local conn, err = dqlite.connect(where, unhurried(opts))
      attempts.without_retry(function() assert.equal(0, leader.proxy:count()) end)
      live.fails("policy", conn, err)
      has(address, err)
      assert.is_false(err.retryable)
      assert.is_false(err.ambiguous)
      return err
    end

    it_counts("is not dialled if the policy is a function", function()
      local forbidden, asked = leader.proxy.address, {}
      local err = is_refused(followers[1].address, {
        translate = five:translate(),
        redirect = function(address)
          asked[address] = true
          return address ~= forbidden, "as asked"
        end,
      }, forbidden)
      has("as asked", err)
      assert.is_true(asked[forbidden])
      assert.same({ 1, 1, 0 }, counts()) -- each permitted member is asked once
    end)

    it_counts("is not dialled if the policy is a list", function()
      is_refused(followers[1].address, {
        translate = five:translate(),
        redirect = { followers[1].proxy.address, followers[2].proxy.address },
      }, leader.proxy.address)
      assert.same({ 1, 1, 0 }, counts())
    end)

    it("is not dialled, nor is any other node, if local addresses are refused", function()
      local dials = 0
      local err = is_refused(followers[1].address, {
        redirect = dqlite.policy.safe(),
        dial = function() dials = dials + 1 end,
      }, followers[1].address)
      has("loopback", err)
      assert.equal(0, dials)
    end)

    it_counts("is not dialled by one cluster object, but by another without that policy", function()
      local strict = proxied(followers[1].address, { redirect = { followers[1].proxy.address } })
      live.fails("policy", strict:connect())
      leads(proxied(followers[1].address, { redirect = five:proxied_addresses() }):connect())
      leads(strict:connect { redirect = five:proxied_addresses() })
      assert.same({ 3, 0, 2 }, counts())
    end)
  end)

  describe("with a dial function of the user", function()
    local function dial(address, deadline)
      dialled[#dialled + 1], deadlines[#deadlines + 1] = address, deadline
      return in_loop.module().connect(address, deadline)
    end

    it_counts("is dialled once at each address", function()
      local now = in_loop.module().now()
      leads(dqlite.connect(followers[1].address, { dial = dial, connect_timeout = 10 }))
      assert.same({ followers[1].address, leader.address }, dialled)
      for _, deadline in ipairs(deadlines) do
        assert.is_true(deadline > now + 9.9 and deadline < in_loop.module().now() + 10.1)
      end
    end)

    it("is reported with the reason if the function fails", function()
      local function refuse(address)
        dialled[#dialled + 1] = address
        return nil, "no line to " .. address
      end
      local err = live.fails("connect", dqlite.connect(leader.address, unhurried { dial = refuse }))
      has("no line to " .. leader.address, err)
      assert.same({ leader.address }, dialled)
      attempts.with_growing_timeout(0.2, function(timeout)
        err = live.fails("no_leader",
          dqlite.connect(five:addresses(), { dial = refuse, timeout = timeout }))
        for _, node in ipairs(five.nodes) do has("no line to " .. node.address, err) end
      end)
    end)

    it("is reported with the error if the function raises", function()
      attempts.with_growing_timeout(0.2, function(timeout)
        local function fail() error("the cable is cut", 0) end
        has("the cable is cut",
          live.fails("connect", dqlite.connect(leader.address, { dial = fail })))
        local err = live.fails("no_leader",
          dqlite.connect(five:addresses(), { dial = fail, timeout = timeout }))
        has(followers[2].address .. ": the dial function raised an error: the cable is cut", err)
      end)
    end)

    it_counts("is found even if the function cannot reach other nodes", function()
      local function choosy(address, deadline)
        if address == followers[1].address then return nil, "not that one" end
        return dial(address, deadline)
      end
      connects({ followers[1].address, followers[2].address }, { dial = choosy })
      assert.same({ followers[2].address, leader.address }, dialled)
    end)

    it("is not searched for with the option direct", function()
      local conn, err = dqlite.connect(followers[1].address,
        unhurried { direct = true, dial = dial })
      if conn then
        keep(conn)
        conn, err = conn:fetchval "SELECT 1"
      end
      live.fails("not_leader", conn, err)
      is_worth_another_try(err)
      assert.same({ followers[1].address }, dialled)
      connects(leader.address, { direct = true, dial = dial })
      assert.same({ followers[1].address, leader.address }, dialled)
    end)
  end)

  describe("is found from a store", function()
    local place

    setup(function() place = scratch.new() end)
    teardown(function() place:close() end)

    -- Returns id and role by address.
    local function membership(list)
      local members = {}
      for _, node in ipairs(list) do members[node.address] = { node.id, node.role } end
      return members
    end

    local function real_membership()
      return membership(five.nodes)
    end

    it("in memory", function()
      connects(dqlite.store.memory(five:addresses()))
      connects(dqlite.store.memory { { address = followers[1].address, role = "voter" } })
    end)

    it("of the user", function()
      local gets = 0
      local store = { get = function()
        gets = gets + 1
        return { followers[1].address, { address = followers[2].address } }
      end }
      connects(store)
      assert.is_true(gets > 0)
      connects(store, { refresh = true }) -- its store has no `set`
    end)

    it("of the user that fails, which is reported", function()
      local function fail() error "the disk is gone" end
      has("the disk is gone", live.fails("value", dqlite.connect { get = fail }))
      live.fails("no_leader", dqlite.connect { get = function() return {} end })
    end)

    it("in a file", function()
      local path = place:fresh "yaml"
      assert(dqlite.store.yaml(path):set {
        { id = followers[1].id, address = followers[1].address, role = "voter" },
        { id = spare.id, address = spare.address, role = "spare" },
      })
      local before = dqlite.store.yaml(path):get()
      connects(dqlite.store.yaml(path))
      assert.same(before, dqlite.store.yaml(path):get())
    end)

    it("that is updated with the whole cluster if `refresh` is set", function()
      local store = dqlite.store.memory { followers[1].address }
      connects(store)
      assert.equal(1, #store:get())
      connects(store, { refresh = true })
      assert.same(real_membership(), membership(store:get()))
    end)

    it("in a file that is updated through a node that names the leader", function()
      local path = place:fresh "yaml"
      assert(dqlite.store.yaml(path):set { { address = standby.address, role = "standby" } })
      connects(dqlite.store.yaml(path), { refresh = true })
      assert.same(real_membership(), membership(dqlite.store.yaml(path):get()))
    end)
  end)

  describe("with a cluster object", function()
    it_counts("gets only the session's requests once it is known", function()
      local known = proxied { followers[1].address, followers[2].address }
      for _ = 1, 5 do leads(known:connect()) end
      asked_at_most(2, 5)
      leads(dqlite.connect(known))
      asked_at_most(2, 6)
    end)

    it_counts("serves connections to several databases", function()
      local known = proxied(followers[1].address)
      local names = { live.database(), live.database() }
      local one = leads(known:connect { database = names[1] })
      local other = leads(known:connect { database = names[2] })
      assert(one:execute "CREATE TABLE t (a)")
      assert.equal(0, other:fetchval "SELECT count(*) FROM sqlite_schema")
      assert.equal(1, one:fetchval "SELECT count(*) FROM sqlite_schema")
      assert.same({ 1, 0, 2 }, counts())
    end)

    it("is not used after the object was closed, but open connections stay", function()
      local known = proxied(five:addresses())
      local conn = leads(known:connect())
      assert.is_true(known:close())
      raises("the cluster is closed", function() known:connect() end)
      raises("the cluster is closed", function() dqlite.connect(known) end)
      live.usable(conn)
    end)
  end)

  -- Concurrent calls share a search.
  local function at_once(n, connect)
    local tasks = {}
    for i = 1, n do tasks[i] = dqlite.spawn(connect, i) end
    for i = 1, n do leads(tasks[i]:wait()) end
  end

  if live.is_concurrent then
    describe("is searched for once by many coroutines", function()
      it_counts("with one cluster object", function()
        local known = proxied { followers[1].address, followers[2].address, leader.address }
        at_once(MANY, function() return known:connect() end)
        asked_at_most(1, MANY)
      end)

      it_counts("with one cluster object that has one address", function()
        local known = proxied(followers[2].address)
        at_once(MANY, function() return known:connect() end)
        asked_at_most(1, MANY)
      end)

      it_counts("with the same list", function()
        at_once(MANY, function()
          return dqlite.connect { followers[1].proxy.address, followers[2].proxy.address }
        end)
        -- Without `translate`, they dial the leader directly. It lists neither address, so the
        -- client asks them once more which cluster they lead to.
        asked_at_most(2, 0)
      end)

      it_counts("with the same address", function()
        at_once(MANY, function() return dqlite.connect(followers[2].proxy.address) end)
        asked_at_most(1, 0)
      end)

      -- This one begins the search.
      it_counts("of which one gives up early", function()
        local known = proxied(followers[1].address)
        followers[1].proxy:black_hole()
        local hasty = dqlite.spawn(function()
          local seconds, conn, err = live.timed(function()
            return known:connect { timeout = 0.05 }
          end)
          followers[1].proxy:pass()
          return seconds, conn, err
        end)
        at_once(10, function() return known:connect() end)
        local seconds, conn, err = hasty:wait()
        assert.is_nil(conn)
        is_worth_another_try(err)
        assert.is_true(seconds > 0.04)
        assert.equal(10, leader.proxy:count())
      end)
    end)
  end
end)

describe("the leader of a cluster in trouble", function()
  local three

  setup(function() three = cluster.start() end)
  teardown(cluster.stop_all)
  teardown(proxy.stop_all)
  after_each(close_all)

  local function settle()
    eventually("all nodes name the leader", function()
      local leader = three:leader().address
      for _, node in ipairs(three.nodes) do
        local answer = ask(node.address, "LEADER")
        if not answer or answer.address ~= leader then return false end
      end
      return true
    end)
  end

  it("is found while the previous one is frozen", function()
    local known = assert(dqlite.cluster(three:addresses(), unhurried()))
    local old, followers = three:leader(), three:followers()
    leads(known:connect())
    old:freeze()
    local new = three:wait_for_leader(old)
    for _, where in ipairs {
      three:addresses(),
      followers[1].address,
      followers[2].address,
      { old.address, followers[1].address, followers[2].address },
      { old.address, (new == followers[1] and followers[2] or followers[1]).address },
      known, -- it still considers the frozen node the leader
    } do
      assert.equal(new.address, connects(where).address)
    end
    old:thaw()
    settle()
  end)

  it("is waited for during an election", function()
    local known = assert(dqlite.cluster(three:addresses(), unhurried()))
    local old, follower = three:leader(), three:followers()[1]
    leads(known:connect())
    old:kill()
    local conn = connects { old.address, follower.address }
    assert.not_equal(old.address, conn.address)
    assert.equal(conn.address, leads(known:connect()).address)
    old:restart()
    settle()
  end)

  -- Connects with all three addresses.
  local function tells_of_the_dead(err, dead)
    for _, node in ipairs(three.nodes) do
      has(node.address .. (dead[node] and ": Connection refused" or ": "), err)
    end
    is_worth_another_try(err)
  end

  it("is not found if only one node survives", function()
    local leader, followers = three:leader(), three:followers()
    local dead = { [leader] = true, [followers[1]] = true }
    leader:kill()
    followers[1]:kill()
    for _, where in ipairs { followers[2].address, three:addresses() } do
      attempts.with_growing_timeout(0.6, function(timeout)
        local err = fails_after(timeout, "no_leader", function()
          return dqlite.connect(where, { timeout = timeout })
        end)
        has("there is no quorum: 1 of 3 voters", err)
        tells_of_the_dead(err, dead)
      end)
    end
  end)

  it("is not found if no node survives", function()
    attempts.with_growing_timeout(0.6, function(timeout)
      local dead = {}
      for _, node in ipairs(three.nodes) do
        node:kill()
        dead[node] = true
      end
      local err = fails_after(timeout, "no_leader", function()
        return dqlite.connect(three:addresses(), { timeout = timeout })
      end)
      has("no node could be reached", err)
      tells_of_the_dead(err, dead)
      live.fails("connect", dqlite.connect(three.nodes[1].address, live.patient { timeout = HOUR }))
    end)
  end)
end)
