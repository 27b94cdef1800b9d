-- The search for the leader among several nodes, as callers see it.
-- Tags: #waits
local fake = require "spec.support.fake"
local search = require "spec.support.search"

local it = search.it

describe("the search for the leader", function()
  search.each_way("nodes that do not answer delay nobody, and are disconnected", function(make)
    local first, second, leader = search.silent(), search.silent(), search.node()
    search.join(first, second, leader)
    local connect = make { first.address, second.address, leader.address }
    local seconds, conn = search.timed(connect)
    assert.equal(leader.address, conn.address)
    assert.is_true(seconds < search.PROMPT, seconds)
    assert.equal(1, search.network.open)
    assert.same({ 1, 1 }, { search.accepted(first), search.accepted(second) })
    assert.equal(1, conn:fetchval "SELECT 1")
    conn:close()
  end)

  search.each_way("nodes that do not even accept connections delay nobody", function(make)
    local deaf, leader = search.deaf_address(), search.node()
    local connect = make { deaf, leader.address }
    local seconds, conn = search.timed(connect)
    assert.equal(leader.address, conn.address)
    assert.is_true(seconds < search.PROMPT, seconds)
    assert.equal(1, search.network.open)
    conn:close()
  end)

  search.each_way("a leader that was not a member at first is found during a call", function(make)
    local first, second = search.node(), search.follower ""
    search.join(first)
    local connect = make { first.address, second.address }
    local conn = assert(connect { timeout = 5 })
    first.answers.LEADER, first.answers.QUERY_SQL = {}, {}
    search.says(second, second.address)
    local answer, err = conn:fetchval "SELECT 1"
    assert.is_nil(answer)
    assert.same({ "not_leader", second.address }, { err.kind, err.leader })
  end)

  describe("with a dial function whose streams cannot be interrupted", function()
    local function dial(address, deadline)
      local stream, plain = assert(search.loop.connect(address, deadline)), {}
      for _, name in ipairs { "recv", "send", "alive", "close" } do
        plain[name] = function(_, ...) return stream[name](stream, ...) end
      end
      return plain
    end

    search.each_way("a call to a silent leader ends with its timeout", function(make)
      local first, second = search.node(), search.follower ""
      search.join(first)
      local conn = assert(make { first.address, second.address } { timeout = 5, dial = dial })
      first.answers.LEADER, first.answers.QUERY_SQL = {}, {}
      search.says(second, second.address)
      assert.equal("timeout", select(2, conn:fetchval "SELECT 1").kind)
      conn:close()
    end)

    search.each_way("closing the connection ends the call of another coroutine", function(make)
      local node = search.node()
      local conn = assert(make { node.address } { timeout = 5, dial = dial })
      node.answers.QUERY_SQL = {}
      local task = search.spawn(function() return conn:fetchval "SELECT 1" end)
      conn:close()
      assert.equal("closed", select(2, task:wait()).kind)
    end)
  end)

  search.each_way("a node that does not answer a second time is disconnected", function(make)
    local mute, leader = search.follower "", search.node()
    search.says(leader, "")
    mute.answers.CLUSTER = function()
      search.says(leader, leader.address)
      return {}
    end
    local connect = make { mute.address, leader.address }
    local seconds, conn = search.timed(connect)
    assert.equal(leader.address, conn.address)
    assert.is_true(seconds < search.PROMPT, seconds)
    assert.equal(1, search.network.open)
    conn:close()
  end)

  search.each_way("a connection that a user's dial returns too late is closed", function(make)
    local late, leader = search.node(), search.node()
    local connect = make { late.address, leader.address }
    local over = search.loop.cond()
    local function dial(address, deadline)
      if address == late.address then over:wait() end
      return search.loop.connect(address, deadline)
    end
    local conn = assert(connect { dial = dial })
    assert.equal(leader.address, conn.address)
    over:signal()
    search.eventually("it was left", function()
      return search.accepted(late) == 1 and search.peers(late) == 0
    end)
    assert.equal(0, search.count_requests(late, "OPEN"))
    conn:close()
  end)

  search.each_way("a named leader that names nobody is passed over", function(make)
    local stale, leader = search.follower "", search.node()
    local misled = search.follower(stale)
    search.connects_to(leader, make { misled.address, leader.address })
    assert.is_true(misled.asked >= 1 and stale.asked >= 1)
  end)

  search.each_way("a named leader that names the other node is passed over", function(make)
    local stale, leader = search.node(), search.node()
    local misled = search.follower(stale)
    search.says(stale, misled.address)
    search.connects_to(leader, make { misled.address, stale.address, leader.address })
  end)

  search.each_way("the node that named it is asked again", function(make)
    local leader, stale = search.node(), search.node()
    local misled = search.follower(stale)
    local frame = fake.frame("SERVER", { id = "0", address = "" })
    stale.answers.LEADER = function()
      search.says(misled, leader.address)
      return { frame }
    end
    search.connects_to(leader, make(misled.address))
  end)

  search.each_way("an id without an address is not a leader", function(make)
    local unsure, leader = search.node(), search.node()
    search.says(unsure, "", "7")
    search.connects_to(leader, make { unsure.address, leader.address })
    assert.is_true(unsure.asked >= 1)
  end)

  search.each_way("an address without an id is a mistake of that node alone", function(make)
    local named, broken, leader = search.node(), search.node(), search.node()
    search.says(broken, named.address, "0")
    search.connects_to(leader, make { broken.address, leader.address })
    assert.is_true(broken.asked >= 1)
    assert.equal(0, search.accepted(named))
  end)

  search.each_way("an address without an id is reported for that node alone", function(make)
    local broken = search.node()
    search.says(broken, broken.address, "0")
    local seconds, conn, err = search.timed(make(broken.address))
    search.fails("protocol", conn, err)
    assert.is_true(seconds < search.PROMPT, seconds)
    assert.equal(1, search.accepted(broken))
  end)

  local function policy()
    local self = { asked = {}, refuses = {} }
    function self.ask(address)
      self.asked[#self.asked + 1] = address
      return not self.refuses[address], "it is not ours"
    end
    return self
  end

  search.each_way("the policy is asked about a leader that names itself", function(make)
    local leader, rules = search.node(), policy()
    local connect = make(leader.address)
    assert(connect { redirect = rules.ask }):close()
    assert.same({ leader.address }, rules.asked)
    rules.refuses[leader.address] = true
    local seconds, conn, err = search.timed(connect, { redirect = rules.ask })
    assert.matches("it is not ours", search.fails("policy", conn, err).message)
    assert.is_false(err.retryable)
    assert.is_true(seconds < search.PROMPT, seconds)
    assert.same({ leader.address, leader.address }, rules.asked)
    assert.equal(1, search.accepted(leader))
  end)

  it("the policy is asked about a leader that is remembered", function()
    local leader, rules = search.node(), policy()
    local other = search.follower(leader)
    local cluster = search.cluster({ other.address, leader.address },
      { redirect = rules.ask })
    search.reaches(leader, cluster:connect())
    rules.asked, rules.refuses[leader.address], other.asked = {}, true, 0
    local seconds, conn, err = search.timed(cluster.connect, cluster)
    search.fails("policy", conn, err)
    assert.is_true(seconds < search.PROMPT, seconds)
    assert.equal(leader.address, rules.asked[1])
    assert.same({ 1, 1 }, { search.accepted(leader), other.asked })
  end)

  search.each_way("a leader that the policy refuses is not asked again", function(make)
    local leader, rules = search.node(), policy()
    local other = search.follower(leader)
    rules.refuses[leader.address] = true
    local seconds, conn, err = search.timed(make { other.address }, { redirect = rules.ask })
    search.fails("policy", conn, err)
    assert.is_true(seconds < search.PROMPT, seconds)
    assert.same({ other.address, leader.address }, rules.asked)
    assert.same({ 0, 1 }, { search.accepted(leader), other.asked })
  end)

  search.each_way("a refused leader does not keep the search from another one", function(make)
    local leader, refused, rules = search.node(), search.node(), policy()
    local misled = search.follower(refused)
    rules.refuses[refused.address] = true
    search.connects_to(leader, make { misled.address, leader.address }, { redirect = rules.ask })
    assert.equal(0, search.accepted(refused))
  end)

  local MALFORMED = {
    garbage = "garbage", blank = "a b:9001", ["no port"] = "127.0.0.1:",
    ["port 0"] = "127.0.0.1:0", ["port 65536"] = "127.0.0.1:65536", ["no host"] = ":9001",
    ["no path"] = "/", ["no abstract name"] = "@", ["half of brackets"] = "[::1:9001",
    controls = "127.0.0.1:9001\r\n\27[2J", bidi = "\226\128\174:9001", bytes = "\255\254:9001",
    long = ("x"):rep(65536), ["long with a port"] = ("x"):rep(65536) .. ":9001",
  }

  for name, address in pairs(MALFORMED) do
    search.each_way(name .. " as the leader's address does not end the search", function(make)
      local leader = search.node()
      local liar = search.follower(address)
      search.connects_to(leader, make { liar.address, leader.address })
      assert.is_true(liar.asked >= 1)
    end)
  end

  search.each_way("a single node that has named such a leader is asked again", function(make)
    local leader, asked = search.node(), 0
    local liar = search.follower ""
    liar.answers.LEADER = function()
      asked = asked + 1
      local address = asked == 1 and MALFORMED.controls or leader.address
      return { fake.frame("SERVER", { id = "1", address = address }) }
    end
    search.connects_to(leader, make(liar.address))
  end)

  search.each_way("addresses that refuse connections are passed over", function(make)
    local leader = search.node()
    search.connects_to(leader, make { search.refusing_address(), leader.address })
    local refusing = { search.refusing_address(), search.refusing_address(), leader.address }
    search.connects_to(leader, make(refusing))
  end)

  search.each_way("a follower's leader that refuses connections is passed over", function(make)
    local leader = search.node()
    local misled = search.follower(search.refusing_address())
    search.connects_to(leader, make { misled.address, leader.address })
  end)
end)
