-- The polls for the leader while a response is overdue, on a virtual clock.
-- Tags: #waits
local dqlite = require "dqlite"
local search = require "spec.support.search"

local nodes, pool

-- Starts three nodes, and a call to which their leader never responds.
local function start_call(timeout)
  local leader = search.node()
  nodes = { leader, search.follower(leader), search.follower(leader) }
  search.join(nodes[1], nodes[2], nodes[3])
  pool = assert(dqlite.create_pool({ leader.address }, { loop = search.loop, max_size = 1 }))
  leader.answers.EXEC_SQL, leader.answers.PREPARE = {}, {}
  return search.spawn(pool.execute, pool, "DELETE FROM t", {}, dqlite.options { timeout = timeout })
end

local function finish(call)
  local _, err = call:wait()
  pool:close(0)
  return err
end

local function polls_in_a_second(node)
  local before = node.asked
  search.loop.sleep(1)
  return node.asked - before
end

local function elect_second(first_to_know)
  for i = first_to_know, 3 do search.says(nodes[i], nodes[2].address, "2") end
end

describe("a client whose response is overdue", function()
  search.it("polls all nodes slowly while its leader responds", function()
    local call = start_call(5)
    search.loop.sleep(0.5)
    for _, node in ipairs(nodes) do assert.near(4, polls_in_a_second(node), 2) end
    assert.equal("timeout", finish(call).kind)
  end)

  for event, cause in pairs {
    ["its leader hangs"] = function() nodes[1].answers.LEADER = {} end,
    ["its leader steps down"] = function() search.says(nodes[1], "") end,
    ["the followers have elected another leader"] = function() elect_second(2) end,
    ["a follower names another leader"] = function() elect_second(3) end,
  } do
    search.it("polls quickly again once " .. event, function()
      local call = start_call(5)
      search.loop.sleep(1)
      cause()
      search.loop.sleep(1.7)
      assert.near(40, polls_in_a_second(nodes[3]), 10)
      finish(call)
    end)
  end

  search.it("does not slow down for a new leader", function()
    local call = start_call(5)
    elect_second(1)
    search.loop.sleep(0.5)
    assert.near(40, polls_in_a_second(nodes[2]), 10)
    assert.is_true(finish(call).ambiguous)
  end)

  search.it("does not count its pauses as an outage", function()
    local call = start_call(12)
    function search.network.arrival() return search.loop.now() + 0.45 end
    search.loop.sleep(3)
    for _ = 1, 200 do search.fails("pool", pool:acquire { timeout = 0.03 }) end
    finish(call)
  end)

  search.it("notices an outage although the followers respond", function()
    local call = start_call(20)
    search.loop.sleep(1)
    nodes[1].answers.LEADER = {}
    search.loop.sleep(12)
    search.fails("no_leader", pool:acquire { timeout = 0.03 })
    finish(call)
  end)

  -- Such a coroutine would delay the end of a program, and occupy a timer under nginx.
  search.it("leaves no coroutine in a pause once the call has ended", function()
    local start, running = search.loop.start, 0
    function search.loop.start(fn)
      running = running + 1
      start(function()
        fn()
        running = running - 1
      end)
    end
    finish(start_call(1))
    search.loop.sleep(0.001)
    assert.equal(0, running)
  end)
end)
