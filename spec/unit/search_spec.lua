-- The order in which a search asks nodes, and how many at once.
local dqlite = require "dqlite"
local scripted = require "spec.support.scripted"
local search = require "spec.support.search_nodes"

local function stored(list)
  return dqlite.store.memory(list)
end

search.describe("a search", function()
  it("asks voters first, then nodes with unknown roles, standbys and spares", function()
    local spare, standby, unknown = search.silent(), search.silent(), search.silent()
    local voter = search.node()
    local cluster = assert(dqlite.cluster(stored {
      { address = spare.address, role = "spare" },
      { address = standby.address, role = "standby" },
      unknown.address,
      { address = voter.address, role = "voter" },
    }))
    dqlite.run(function() search.reaches(voter, cluster:connect()) end)
    assert.same({ 0, 0, 0 }, { spare.accepted, standby.accepted, unknown.accepted })
  end)

  it("continues with the others in that order", function()
    local order = {}
    local function mute(name)
      local self = search.silent()
      self.source.answers.LEADER = function()
        order[#order + 1] = name
        return {}
      end
      return self.address
    end
    local cluster = assert(dqlite.cluster(stored {
      { address = mute "spare", role = "spare" },
      { address = mute "standby", role = "standby" },
      mute "unknown",
      { address = mute "voter", role = "voter" },
    }))
    dqlite.run(function() search.fails("no_leader", cluster:connect { timeout = 0.3 }) end)
    assert.same({ "voter", "unknown", "standby", "spare" }, order)
  end)

  it("is not needed if a single node leads", function()
    local alone = search.node()
    dqlite.run(function()
      for _ = 1, 3 do search.reaches(alone, dqlite.connect(alone.address)) end
    end)
    assert.same({ 3, 3 }, { alone.asked, alone.accepted })
  end)

  it("uses the answer of a single node, and does not ask it again", function()
    local leader = search.node()
    local alone = search.follower(leader)
    dqlite.run(function() search.reaches(leader, dqlite.connect(alone.address)) end)
    assert.same({ 1, 1, 1 }, { alone.asked, alone.accepted, leader.accepted })
  end)

  it("is not needed again once that node leads", function()
    local alone = search.node()
    dqlite.run(function()
      local tasks = {}
      for i = 1, 4 do
        tasks[i] = dqlite.spawn(function() search.reaches(alone, dqlite.connect(alone.address)) end)
      end
      for i = 1, 4 do tasks[i]:wait() end
    end)
    assert.same({ 4, 4 }, { alone.asked, alone.accepted })
  end)

  it("asks a hundred nodes at most, however many are named, as does health", function()
    local liar, servers, count = search.follower "", {}, 0
    for i = 1, 5000 do
      servers[i] = { id = tostring(i), address = "127.0.0.1:" .. i, role = "voter" }
    end
    liar.source.answers.CLUSTER = { scripted.frame("SERVERS", { servers = servers }) }
    local function redirect()
      count = count + 1
      return count == 1, "it is not ours"
    end
    local cluster = assert(dqlite.cluster({ liar.address }, { timeout = 1, redirect = redirect }))
    for _, call in ipairs { cluster.connect, cluster.health, cluster.health } do
      count = 0
      dqlite.run(call, cluster)
      assert.equal(100, count)
    end
  end)

  it("does not say that a quorum is missing if it had no time to ask", function()
    local list = { search.node().address, search.node().address, search.node().address }
    dqlite.run(function()
      local err = search.fails("no_leader", dqlite.connect(list, { timeout = 1e-9 }))
      assert.matches("(the time was too short to hear from enough nodes; ", err.message, 1, true)
    end)
  end)

  it("lets health end in time, even if no node could be asked", function()
    local cluster = assert(dqlite.cluster(search.node().address, { timeout = 1e-6 }))
    dqlite.run(function() assert.is_false(assert(cluster:health()).quorum) end)
  end)

  it("asks ten nodes at once, and the next one when one of them has failed", function()
    local list, asked = {}, 0
    for i = 1, 13 do
      local self = search.silent()
      self.source.answers.LEADER = function()
        asked = asked + 1
        return {}
      end
      list[i] = self.address
    end
    dqlite.run(function()
      search.fails("no_leader", dqlite.connect(list, { timeout = 0.6 }))
      assert.equal(10, asked)
      asked = 0
      search.fails("no_leader", dqlite.connect(list, { timeout = 0.6, connect_timeout = 0.4 }))
      assert.is_true(asked >= 13, asked)
    end)
  end)
end)
