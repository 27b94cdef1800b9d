-- Searches that several callers share, and the memory of the leader.
-- Tags: #waits
local fake = require "spec.support.fake"
local search = require "spec.support.search"

local it = search.it

describe("a search that is shared", function()
  search.each_way("concurrent callers share a search", function(make)
    local leader = search.node()
    local other = search.follower(leader)
    local connect = make { other.address }
    local tasks = {}
    for i = 1, 12 do tasks[i] = search.spawn(connect) end
    for i = 1, 12 do search.reaches(leader, tasks[i]:wait()) end
    assert.same({ 1, 1 }, { other.asked, search.accepted(other) })
    assert.equal(12, search.accepted(leader))
  end)

  search.each_way("a caller that times out leaves the search to the others", function(make)
    local leader = search.follower ""
    local connect = make { leader.address }
    local hasty = search.spawn(connect, { timeout = 0.3 })
    local patient = search.spawn(connect)
    search.fails("no_leader", hasty:wait())
    local accepted = search.accepted(leader)
    search.says(leader, leader.address)
    search.reaches(leader, patient:wait())
    assert.equal(accepted + 1, search.accepted(leader)) -- a session for each, one of them the probe
  end)

  -- Returns a cluster of one node that cannot be reached until `open` is called.
  local function slow_cluster(leader)
    local is_open = false
    local cluster = search.cluster({ leader.address }, {
      dial = function(address, deadline)
        while not is_open do
          if search.loop.now() >= deadline then return nil, "timeout", "it is slow" end
          search.loop.sleep(0.002)
        end
        return search.loop.connect(address, deadline)
      end,
    })
    return cluster, function() is_open = true end
  end

  for hasty = 1, 3 do
    it("one of three callers gives up on a slow node: no. " .. hasty, function()
      local leader = search.node()
      local cluster, open = slow_cluster(leader)
      local tasks = {}
      for i = 1, 3 do
        tasks[i] = search.spawn(cluster.connect, cluster, { timeout = i == hasty and 0.02 or 9 })
      end
      search.fails("no_leader", tasks[hasty]:wait())
      open()
      table.remove(tasks, hasty)
      for _, task in ipairs(tasks) do
        local seconds, conn, err = search.timed(task.wait, task)
        search.reaches(leader, conn, err)
        assert.is_true(seconds < search.PROMPT, seconds)
      end
    end)
  end

  it("a slow node gets the longest connect_timeout of all callers", function()
    local leader = search.node()
    local function dial(address, deadline)
      search.loop.sleep(0.05)
      return search.loop.connect(address, deadline)
    end
    local cluster = search.cluster({ leader.address }, { dial = dial })
    local hasty = search.spawn(cluster.connect, cluster, { connect_timeout = 0.02 })
    local patient = search.spawn(cluster.connect, cluster, { connect_timeout = 9 })
    search.reaches(leader, patient:wait())
    search.reaches(leader, hasty:wait())
  end)

  local close = rawget(coroutine, "close")
  if not close then
    pending "callers that are closed: this Lua has no coroutine.close"
  else
    local function begun(connect)
      local thread = coroutine.create(connect)
      assert(coroutine.resume(thread))
      return thread
    end

    search.each_way("a caller that is closed leaves the search to the others", function(make)
      local leader = search.follower ""
      local connect = make { leader.address }
      local first = begun(connect)
      local second = search.spawn(connect)
      local asked = 0
      search.eventually("an answer was read, and no request is in progress", function()
        local before = asked
        asked = leader.asked
        return asked >= 2 and asked == before
      end)
      local accepted = search.accepted(leader)
      assert(close(first))
      search.loop.sleep(0.1)
      assert.equal(accepted, search.accepted(leader)) -- the search did not start over
      search.says(leader, leader.address)
      search.reaches(leader, second:wait())
    end)

    it("a caller that is closed leaves a slow node to the others", function()
      local leader = search.node()
      local cluster, open = slow_cluster(leader)
      local first = begun(function() return cluster:connect() end)
      local second = search.spawn(cluster.connect, cluster)
      search.loop.sleep(0.01)
      assert(close(first))
      open()
      local seconds, conn, err = search.timed(second.wait, second)
      search.reaches(leader, conn, err)
      assert.is_true(seconds < search.PROMPT, seconds)
    end)

    search.each_way("a caller that is closed and was the only one ends the search", function(make)
      local leader = search.follower ""
      local connect = make { leader.address }
      local first = begun(connect)
      search.eventually("the server is asked", function() return leader.asked >= 2 end)
      assert(close(first))
      assert.equal(0, search.network.open)
      search.says(leader, leader.address)
      search.reaches(leader, connect())
    end)
  end

  search.each_way("a failure is not remembered", function(make)
    local leader = search.follower ""
    local connect = make { leader.address, search.refusing_address() }
    for _ = 1, 2 do
      local accepted = search.accepted(leader)
      search.fails("no_leader", connect { timeout = 0.3 })
      assert.is_true(search.accepted(leader) > accepted)
    end
    search.says(leader, leader.address)
    search.reaches(leader, connect())
  end)

  it("a caller does not get the error of another one's database", function()
    local leader = search.node()
    local open = leader.answers.OPEN
    leader.answers.OPEN = function()
      leader.answers.OPEN = open
      return { fake.failure(14, "unable to open database file") }
    end
    local cluster = search.cluster { leader.address }
    local first = search.spawn(cluster.connect, cluster, { database = "wrong" })
    local second = search.spawn(cluster.connect, cluster)
    search.fails("sql", first:wait())
    search.reaches(leader, second:wait())
  end)

  it("a caller's policy also applies to a leader that another caller has found", function()
    local leader = search.node()
    local cluster = search.cluster { leader.address }
    local free = search.spawn(function() return cluster:connect() end)
    local bound = search.spawn(function()
      return cluster:connect { redirect = { "127.0.0.1:1" } }
    end)
    search.reaches(leader, free:wait())
    search.fails("policy", bound:wait())
    bound = search.spawn(function()
      return cluster:connect { redirect = { "127.0.0.1:1" } }
    end)
    search.fails("policy", bound:wait())
  end)

  local function knows(cluster, leader)
    local expected = leader and "leader " .. leader.address or "no leader known"
    assert.equal(("dqlite cluster (%s)"):format(expected), tostring(cluster))
  end

  local function of_three()
    local leader = search.node()
    local second, third = search.follower(leader), search.follower(leader)
    return leader, second, third,
      search.cluster { second.address, third.address, leader.address }
  end

  it("a remembered leader that hangs up leads to a new search", function()
    local old, new, third, cluster = of_three()
    search.reaches(old, cluster:connect())
    knows(cluster, old)
    old.answers.LEADER = { "close" }
    search.says(new, new.address)
    search.says(third, new.address)
    search.reaches(new, cluster:connect())
    knows(cluster, new)
  end)

  it("a remembered leader that no longer leads is replaced by a new search", function()
    local old, new, third, cluster = of_three()
    search.reaches(old, cluster:connect())
    for _, each in ipairs { old, new } do search.says(each, new.address) end
    third.answers.LEADER = {} -- so that it is the old one that says so
    search.reaches(new, cluster:connect())
    knows(cluster, new)
  end)

  it("a remembered leader that does not answer leads to a new search", function()
    local old, new, third, cluster = of_three()
    search.reaches(old, cluster:connect())
    old.answers.LEADER = {}
    for _, each in ipairs { new, third } do search.says(each, new.address) end
    local seconds, conn = search.timed(cluster.connect, cluster)
    assert.is_true(seconds < search.PROMPT, seconds)
    search.reaches(new, conn)
  end)

  local READS = {
    leader = {}, nodes = {}, describe = {}, dump = { "default" },
  }
  local CHANGES = {
    add = { { id = "4", address = "127.0.0.1:9004" } }, assign = { "2", "voter" },
    remove = { "2" }, transfer = { "2" },
  }

  local function administer(leader)
    local answers, done = leader.answers, { fake.frame("EMPTY", {}) }
    for _, name in ipairs { "ADD", "ASSIGN", "REMOVE", "TRANSFER" } do answers[name] = done end
    answers.DESCRIBE = { fake.frame("METADATA", { failure_domain = 1, weight = 2 }) }
    answers.DUMP = { fake.frame("FILES",
      { files = { { name = "default", content = ("x"):rep(4096) } } }) }
  end

  local unpack = table.unpack or rawget(_G, "unpack")

  for name, args in pairs(READS) do
    it("the leader is remembered after " .. name, function()
      local leader, _, _, cluster = of_three()
      administer(leader)
      search.reaches(leader, cluster:connect())
      assert(cluster[name](cluster, unpack(args)))
      knows(cluster, leader)
    end)
  end

  for name, args in pairs(CHANGES) do
    it("the leader is forgotten after " .. name, function()
      local leader, second, third, cluster = of_three()
      administer(leader)
      search.join(leader, second, third)
      search.reaches(leader, cluster:connect())
      assert(cluster[name](cluster, unpack(args)))
      knows(cluster, nil)
      for _, each in ipairs { leader, second, third } do search.says(each, second.address) end
      search.reaches(second, cluster:connect())
    end)

    it("the leader is forgotten even if " .. name .. " fails", function()
      local leader, second, third, cluster = of_three()
      search.join(leader, second, third)
      leader.answers[name:upper()] = { fake.failure(1, "no") }
      search.reaches(leader, cluster:connect())
      search.fails("sql", cluster[name](cluster, unpack(args)))
      knows(cluster, nil)
    end)
  end

  it("a leader that could not be reached is not remembered", function()
    local old, second, third, cluster = of_three()
    search.reaches(old, cluster:connect())
    old.answers.LEADER = { "close" }
    for _, each in ipairs { second, third } do search.says(each, "") end
    search.fails("no_leader", cluster:connect { timeout = 0.3 })
    knows(cluster, nil)
  end)

  it("a leader that a pool has lost is not remembered", function()
    local leader, _, _, cluster = of_three()
    local pool = assert(cluster:pool())
    leader:on("DELETE FROM t", { "close" })
    search.fails("closed", pool:execute "DELETE FROM t")
    knows(cluster, nil)
    pool:close()
  end)
end)
