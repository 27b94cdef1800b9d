-- What the search repeats, how it uses a store, and what it sends at once.
-- Tags: #waits
local fake = require "spec.support.fake"
local search = require "spec.support.search"

local it = search.it

describe("the search and the handshake", function()
  -- Gives this answer to a request of the handshake once, and valid ones from then on.
  local function once(self, name, frames)
    local answers = self.answers
    local right = answers[name]
    answers[name] = function(...)
      answers[name] = right
      return type(frames) == "function" and frames(...) or frames
    end
  end

  local WELCOME = fake.frame("WELCOME", { heartbeat = 15000 })
  local TORN = {
    ["a hang-up in place of LEADER"] = { "LEADER", { "close" } },
    ["a hang-up in place of WELCOME"] = { "CLIENT", { "close" } },
    ["a hang-up in place of DB"] = { "OPEN", { "close" } },
    ["a torn WELCOME"] = { "CLIENT", { WELCOME:sub(1, 11), "close" } },
    ["a torn DB"] = { "OPEN", { fake.frame("DB", {}):sub(1, 5), "close" } },
    ["a message of no kind"] = { "OPEN", { ("\1\0\0\0\99\0\0\0"):rep(2), "close" } },
    ["a reset"] = { "OPEN", function(_, peer)
      peer:cut()
      return {}
    end },
  }

  for name, torn in pairs(TORN) do
    search.each_way(name .. " is followed by another attempt", function(make)
      local leader = search.node()
      local other = search.follower(leader)
      once(leader, torn[1], torn[2])
      search.connects_to(leader, make { leader.address, other.address })
      assert.equal(2, search.count_requests(leader, "OPEN"))
    end)

    it(name .. " is followed by another attempt at a single address", function()
      local leader = search.node()
      once(leader, torn[1], torn[2])
      search.connects_to(leader, search.WAYS[2].make { leader.address })
    end)
  end

  search.each_way("an OPEN that the leader refuses is not repeated", function(make)
    local leader = search.node()
    local other = search.follower(leader)
    leader.answers.OPEN = { fake.failure(14, "unable to open database file") }
    local seconds, conn, err = search.timed(make { other.address, leader.address })
    assert.equal(14, search.fails("sql", conn, err).code)
    assert.is_true(seconds < search.PROMPT, seconds)
    assert.equal(1, search.count_requests(leader, "OPEN"))
  end)

  search.each_way("an invalid database name is not tried again", function(make)
    local leader, other = search.node(), search.node()
    local connect = make { leader.address, other.address }
    for _, name in ipairs { "", ":memory:", "file:x", ("x"):rep(505), "a\0b" } do
      local seconds, conn, err = search.timed(connect, { database = name })
      search.fails("value", conn, err)
      assert.is_true(seconds < search.PROMPT, seconds)
    end
    assert.equal(0, search.count_requests(leader, "OPEN") + search.count_requests(other, "OPEN"))
  end)

  search.each_way("the search ends at its deadline, whatever the nodes do", function(make)
    local deaf, hung = search.deaf_address(), search.silent()
    local leaderless, unreachable = search.follower "", search.refusing_address()
    local connect = make { deaf, hung.address, leaderless.address, unreachable }
    local seconds, conn, err = search.timed(connect, { timeout = 0.3, connect_timeout = 5 })
    search.fails("no_leader", conn, err)
    assert.is_true(seconds >= 0.3 and seconds < 0.31, seconds)
    assert.is_true(leaderless.asked > 3, leaderless.asked)
  end)

  -- Makes a store that returns each of `lists` once, and then never returns.
  local function hanging_store(lists)
    local asked = 0
    return {
      get = function()
        asked = asked + 1
        if lists and lists[asked] then return lists[asked] end
        coroutine.yield() -- nobody will resume it
      end,
    }
  end

  search.each_way("a store that does not return leads to an error that says so", function(make)
    local connect = make(hanging_store())
    local seconds, conn, err = search.timed(connect, { connect_timeout = 0.03, timeout = 10 })
    search.fails("timeout", conn, err)
    assert.matches("the store did not respond within 0.03 s", err.message)
    assert.is_true(seconds >= 0.03 and seconds < search.PROMPT, seconds)
  end)

  it("a store that does not return is not needed if the leader is remembered", function()
    local leader = search.node()
    local cluster = search.cluster(hanging_store { { leader.address } }, { connect_timeout = 0.03 })
    search.reaches(leader, cluster:connect())
    local seconds, conn, err = search.timed(cluster.connect, cluster)
    search.reaches(leader, conn, err)
    assert.is_true(seconds >= 0.03 and seconds < search.PROMPT, seconds)
  end)

  it("a store that does not return is not needed after it has named nodes", function()
    local leader = search.node()
    local old = search.follower(leader)
    local cluster = search.cluster(hanging_store { { old.address } }, { connect_timeout = 0.03 })
    search.join(leader, old)
    leader.answers.TRANSFER = { fake.frame("EMPTY", {}) }
    search.reaches(leader, cluster:connect())
    assert(cluster:transfer "2")
    assert.equal("dqlite cluster (no leader known)", tostring(cluster))
    search.reaches(leader, cluster:connect())
    assert.is_true(old.asked >= 1)
  end)

  -- Dials, and counts the writes before the first answer.
  local function counting_dial(counts)
    return function(address, deadline)
      local stream, kind, reason = search.loop.connect(address, deadline)
      if not stream then return nil, kind, reason end
      local own = getmetatable(stream).__index
      local sends = 0
      function stream:send(...)
        sends = sends + 1
        return own.send(self, ...)
      end
      function stream:recv(...)
        counts[address] = counts[address] or sends
        return own.recv(self, ...)
      end
      return stream
    end
  end

  local function names(self)
    local list = {}
    for i, request in ipairs(self.sent) do list[i] = request.name end
    return table.concat(list, " ")
  end

  search.each_way("version, identity and OPEN are sent in one write", function(make)
    local leader, counts = search.node(), {}
    local other = search.follower(leader)
    assert(make { other.address } { dial = counting_dial(counts) }):close()
    assert.same({ [other.address] = 1, [leader.address] = 1 }, counts)
    assert.matches("^HANDSHAKE LEADER CLUSTER CLIENT CLIENT CLIENT OPEN", names(leader))
    assert.matches("^HANDSHAKE LEADER CLUSTER CLIENT CLIENT CLIENT OPEN", names(other))
  end)
end)
