-- The search on a clock that moves only when told to: its pauses, and the answers meanwhile.
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local search = require "spec.support.search"

local LIST = { "127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003" }

local NO_LEADER = { fake.frame("SERVER", { id = "0", address = "" }) }

local function scripted_ways(title, body)
  for _, way in ipairs(search.WAYS) do
    it(title .. ", by " .. way.name, function()
      local server = fake.scripted()
      body(server, way.name == "a cluster" and function(where, opts)
        return assert(dqlite.cluster(where, { loop = server.loop })):connect(opts)
      end or function(where, opts)
        opts.loop = server.loop
        return dqlite.connect(where, opts)
      end)
    end)
  end
end

-- Returns the longest pause between the times of a list, and how many pauses differ.
local function pauses(times)
  local longest, kinds, seen = 0, 0, {}
  for i = 2, #times do
    local key = ("%.6f"):format(times[i] - times[i - 1])
    if not seen[key] then kinds = kinds + 1 end
    seen[key], longest = true, math.max(longest, times[i] - times[i - 1])
  end
  return longest, kinds
end

describe("the search for the leader, on a simulated clock,", function()
  scripted_ways("does not accept an id without an address", function(server, connect)
    server.answers.LEADER = { fake.frame("SERVER", { id = "7", address = "" }) }
    for _, where in ipairs { LIST, LIST[1] } do
      local err = search.fails("no_leader", connect(where, { timeout = 2 }))
      assert.matches("the node has no known leader", err.message)
      assert.is_true(err.retryable)
    end
  end)

  scripted_ways("ends exactly at its deadline", function(server, connect)
    server.answers.LEADER = NO_LEADER
    for _, where in ipairs { LIST, LIST[1], { LIST[1] } } do
      local began = server.time
      search.fails("no_leader", connect(where, { timeout = 7 }))
      assert.is_true(math.abs(server.time - began - 7) < 1e-6, server.time - began)
    end
  end)

  scripted_ways("makes short pauses of varying length", function(server, connect)
    local times = {}
    server.answers.LEADER = function()
      times[#times + 1] = server.time
      return NO_LEADER
    end
    search.fails("no_leader", connect(LIST[1], { timeout = 120 }))
    local longest, kinds = pauses(times)
    assert.is_true(longest <= 1, longest)
    assert.is_true(#times > 120 and #times < 2400, #times)
    assert.is_true(kinds > #times / 2, kinds)
  end)

  -- A pause that is too long adds to the time in which the program cannot write.
  scripted_ways("asks more often while an election may be under way", function(server, connect)
    local early, late, began = {}, {}, server.time
    server.answers.LEADER = function()
      local list = server.time - began < 8 and early or late
      list[#list + 1] = server.time
      return NO_LEADER
    end
    search.fails("no_leader", connect(LIST[1], { timeout = 15 }))
    assert.is_true(pauses(early) < 0.04, (pauses(early)))
    assert.is_true(#early < 500 and #late < 220, #early .. " and " .. #late)
  end)

  scripted_ways("makes such pauses also if nodes cannot be reached", function(server, connect)
    local times = {}
    server.loop.connect = function(address)
      times[address] = times[address] or {}
      table.insert(times[address], server.time)
      return nil, "connect", "Connection refused"
    end
    search.fails("no_leader", connect(LIST, { timeout = 120 }))
    for _, address in ipairs(LIST) do
      local longest, kinds = pauses(times[address])
      assert.is_true(longest <= 1, longest)
      assert.is_true(#times[address] > 120 and #times[address] < 2400)
      assert.is_true(kinds > #times[address] / 2, kinds)
    end
  end)

  scripted_ways("sends the whole opening in its first write", function(server, connect)
    assert(connect(LIST[1], { database = "shop" }))
    assert.equal(1, #server.writes)
    local list = {}
    for i, request in ipairs(server.sent) do list[i] = request.name end
    assert.matches("^HANDSHAKE LEADER CLUSTER CLIENT CLIENT CLIENT OPEN", table.concat(list, " "))
    assert.equal("shop", server.sent[7].database)
  end)
end)
