-- The order in which a search asks nodes, and how many at once.
-- Tags: #waits
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local search = require "spec.support.search"

local it = search.it

local function stored(list)
  return dqlite.store.memory(list)
end

describe("a search", function()
  it("asks voters first, then nodes with unknown roles, standbys and spares", function()
    local spare, standby, unknown = search.silent(), search.silent(), search.silent()
    local voter = search.node()
    search.join(voter, spare, standby, unknown)
    local cluster = search.cluster(stored {
      { address = spare.address, role = "spare" },
      { address = standby.address, role = "standby" },
      unknown.address,
      { address = voter.address, role = "voter" },
    })
    search.reaches(voter, cluster:connect())
    assert.same({ [voter.address] = 1 }, search.network.accepted)
  end)

  it("continues with the others in that order", function()
    local order = {}
    local function mute(name)
      local self = search.silent()
      self.answers.LEADER = function()
        order[#order + 1] = name
        return {}
      end
      return self.address
    end
    local cluster = search.cluster(stored {
      { address = mute "spare", role = "spare" },
      { address = mute "standby", role = "standby" },
      mute "unknown",
      { address = mute "voter", role = "voter" },
    })
    search.fails("no_leader", cluster:connect { timeout = 0.3 })
    assert.same({ "voter", "unknown", "standby", "spare" }, order)
  end)

  it("is not needed if a single node leads", function()
    local alone = search.node()
    for _ = 1, 3 do search.reaches(alone, search.connect(alone.address)) end
    assert.same({ 3, 3 }, { alone.asked, search.accepted(alone) })
  end)

  it("uses the answer of a single node, and does not ask it again", function()
    local leader = search.node()
    local alone = search.follower(leader)
    search.reaches(leader, search.connect(alone.address))
    assert.same({ 1, 1, 1 }, { alone.asked, search.accepted(alone), search.accepted(leader) })
  end)

  it("is not needed again once that node leads", function()
    local alone = search.node()
    local tasks = {}
    for i = 1, 4 do
      tasks[i] = search.spawn(function() search.reaches(alone, search.connect(alone.address)) end)
    end
    for i = 1, 4 do tasks[i]:wait() end
    assert.same({ 4, 4 }, { alone.asked, search.accepted(alone) })
  end)

  it("asks a hundred nodes at most, however many are named, as does health", function()
    local liar, servers, count = search.follower "", {}, 0
    for i = 1, 5000 do
      servers[i] = { id = tostring(i), address = "127.0.0.2:" .. i, role = "voter" }
    end
    liar.answers.CLUSTER = { fake.frame("SERVERS", { servers = servers }) }
    local function redirect()
      count = count + 1
      return count == 1, "it is not ours"
    end
    local function give_up()
      debug.sethook()
      error "the call runs an instruction for each pair of nodes"
    end
    local cluster = search.cluster({ liar.address }, { timeout = 1, redirect = redirect })
    for _, call in ipairs { cluster.connect, cluster.health, cluster.health } do
      count = 0
      debug.sethook(give_up, "", #servers * #servers)
      call(cluster)
      debug.sethook()
      assert.equal(100, count)
    end
  end)

  it("does not say that a quorum is missing if it had no time to ask", function()
    local list = { search.node().address, search.node().address, search.node().address }
    local err = search.fails("no_leader", search.connect(list, { timeout = 1e-9 }))
    assert.matches("(there was too little time to hear from enough nodes; ", err.message, 1, true)
  end)

  it("lets health end in time, even if no node could be asked", function()
    local cluster = search.cluster(search.node().address, { timeout = 1e-6 })
    assert.is_false(assert(cluster:health()).quorum)
  end)

  it("asks ten nodes at once, and the next one when one of them has failed", function()
    local list, asked = {}, 0
    for i = 1, 13 do
      local self = search.silent()
      self.answers.LEADER = function()
        asked = asked + 1
        return {}
      end
      list[i] = self.address
    end
    search.fails("no_leader", search.connect(list, { timeout = 0.6 }))
    assert.equal(10, asked)
    asked = 0
    search.fails("no_leader", search.connect(list, { timeout = 0.6, connect_timeout = 0.4 }))
    assert.is_true(asked >= 13, asked)
  end)
end)
