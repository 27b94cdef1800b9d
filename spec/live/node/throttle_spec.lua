-- Writes while a member stores a snapshot on a disk that does not keep up. There is only one voter,
-- so that a slow machine cannot cause an election.
local ask = require "spec.support.ask"
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local faults = require "spec.support.fault_control"
local finalizers = require "spec.support.finalizers"
local patient = require "spec.support.patient"
local quota = require "spec.support.quota"
local session = require "dqlite.session"
local uv = require "luv"
local wire = require "dqlite.wire"

local REWRITE = "UPDATE t SET a = randomblob(4000)" -- changes 2 MB
local SMALL = REWRITE .. " WHERE rowid = 1"
local NO_CHANGE = REWRITE .. " WHERE rowid = 0"
local SHORT, AMPLE = "64000000", "4000000000" -- the first allows 3 MB, and then 0.3 MB per second
local SNAPSHOT_ENTRIES = 32
local MAX_OVERDRAFTS = 20 -- the node keeps them all in memory
local IN_LIST = 0x10 -- src/core/extensions.h
local NOT_LEADER = 10250
local AT_ONCE = dqlite.options { busy_timeout = 0 }

describe("while a snapshot hangs, #quota", function()
  local nodes, conn, opened

  local function keep(object)
    opened[#opened + 1] = object
    return object
  end

  -- Sends a statement on a new connection. Returns functions that wait and poll for the response.
  local function send(node, sql, wait_ms, flags)
    local socket, decoder = keep(uv.new_tcp()), wire.decoder "response"
    local function poll()
      uv.run "nowait"
      return decoder:next()
    end
    local function receive() return eventually("a response", poll) end
    local frame = wire.encode("EXEC_SQL", { sql = sql })
    socket:connect("127.0.0.1", tonumber(node.address:match "%d+$"), function()
      socket:read_start(function(_, bytes) decoder:feed(bytes or "") end)
      socket:write { wire.HANDSHAKE, wire.encode("OPEN", { database = "default" }), frame:sub(1, 5),
        string.char(flags or 0, wait_ms % 256, math.floor(wait_ms / 256)), frame:sub(9) }
    end)
    assert.equal("DB", receive().name)
    return receive, poll
  end

  -- Returns the last node. A follower begins as a voter, which makes it catch up. Otherwise it
  -- could be sent the leader's snapshot instead of taking its own.
  local function start(count, memory_limit)
    nodes = cluster.start { nodes = count, faulty = true, latency = cluster.STEADY,
      snapshot_entries = SNAPSHOT_ENTRIES, memory_limit = memory_limit }
    local node = nodes.nodes[count]
    nodes:transfer_to(nodes.nodes[1])
    if count > 1 then nodes:assign(node, "standby") end
    conn = keep(nodes:leader():connect { direct = true })
    assert(conn:execute "CREATE TABLE t (a)")
    assert(conn:execute(quota.INSERT, { 500, 4000 }))
    return node
  end

  local function hang(node)
    node:set_fault("plan", "hang 0 0 create *snapshot*")
    for _ = 1, SNAPSHOT_ENTRIES do assert(conn:execute(SMALL, {}, AT_ONCE)) end
    eventually("a snapshot has begun", function() return faults.first_hit(node.dir) end)
  end

  -- Exceeds the allowance by what takes more than a minute to earn.
  local function overdraw()
    for _ = 1, 13 do assert(conn:execute(REWRITE, {}, AT_ONCE)) end
  end

  -- A pause can end the throttle, since the allowance grows and a follower's report expires.
  local function assert_waits(seconds, write)
    for _ = 1, MAX_OVERDRAFTS do
      local began = core.now()
      write()
      if core.now() - began > seconds then return end
      overdraw()
    end
    error "no write was throttled"
  end

  -- Fails if each write waits as long as it may, which is half of the time of `eventually`.
  local function assert_proceeds(write)
    local count = 0
    eventually("four writes have ended", function()
      count = count + 1
      if write then write(count) else assert(conn:execute(NO_CHANGE)) end
      return count == 4
    end)
  end

  before_each(function()
    opened = {}
    finalizers.collect() -- a transaction that another spec has left open would shorten our waits
  end)

  after_each(function()
    for _, each in ipairs(opened) do each:close() end
    uv.run "nowait"
    cluster.stop_all()
  end)

  it("writes continue at a limited rate, whatever was written before", function()
    local node = start(1, SHORT)
    overdraw()
    local began = core.now()
    hang(node)
    assert_proceeds(function() assert(conn:execute(REWRITE .. " WHERE rowid <= 210")) end) -- 3.4 MB
    assert_proceeds()
    assert.is_true(core.now() - began > 1)
  end)

  for count, name in ipairs { "the leader", "a follower" } do
    it("writes wait until " .. name .. " has stored it, but reads do not", function()
      local node = start(count, SHORT)
      hang(node)
      overdraw()
      assert_waits(0.45, function() assert(conn:execute(SMALL, {},
        dqlite.options { busy_timeout = 1 })) end)
      assert_proceeds(function() assert.equal(500, conn:fetchval "SELECT count(*) FROM t") end)
      node:set_fault "plan"
      assert_proceeds()
    end)
  end

  it("a write without a deadline gets a turn, but only after a client's probe has ended", function()
    local node = start(1, SHORT)
    local raw = keep(assert(session.connect(node.address, patient())))
    assert(raw:request("OPEN", { database = "default" }))
    hang(node)
    overdraw()
    assert_waits(2, function() assert(raw:request("EXEC_SQL", { sql = SMALL })) end)
    assert_waits(2, function()
      assert(conn:execute("BEGIN IMMEDIATE", {}, AT_ONCE))
      assert.equal("busy", select(2, raw:request("EXEC_SQL", { sql = SMALL })).kind)
      assert(conn:execute "ROLLBACK")
    end)
  end)

  it("a write that cannot wait gets a turn before those that can, and alone", function()
    local node = start(1, SHORT)
    hang(node)
    eventually("a write has overtaken another", function()
      overdraw()
      local before = conn:fetchval "SELECT count(*) FROM t"
      send(node, "INSERT INTO t VALUES (1)", 65000)
      -- A list is refused unless it gets a turn.
      local response = send(node, SMALL, 100, IN_LIST)()
      return response.name == "RESULT" and conn:fetchval "SELECT count(*) FROM t" == before
    end)
  end)

  it("writes stop waiting when the leader steps down", function()
    local follower = start(2, SHORT)
    local leader = nodes.nodes[1]
    hang(leader)
    overdraw()
    local _, poll_first = send(leader, SMALL, 65000)
    local receive_second = send(leader, SMALL, 55000) -- the throttle would release this one first
    nodes:assign(follower, "voter")
    follower:kill()
    assert.equal(NOT_LEADER, receive_second().code)
    assert(ask(leader.address, "LEADER")) -- all earlier responses have been sent by now
    assert.equal(NOT_LEADER, assert(poll_first(), "the first write is still waiting").code)
  end)

  it("writes stop waiting for a follower that has crashed", function()
    local node = start(2, SHORT)
    hang(node)
    overdraw()
    node:kill()
    assert_proceeds()
  end)

  for name, limit in pairs { ["with ample memory"] = AMPLE, ["without a quota"] = "0" } do
    it("writes do not wait " .. name, function()
      hang(start(1, limit))
      overdraw()
      assert_proceeds()
    end)
  end
end)
