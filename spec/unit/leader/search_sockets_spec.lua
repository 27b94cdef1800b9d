-- The search for the leader on real sockets and luv's loop. The other specs of the search run on a
-- virtual network.
-- Tags: #waits
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local fake = require "spec.support.fake"
local fake_tcp = require "spec.support.fake.tcp"
local handles = require "spec.support.handles"
local search = require "spec.support.search"
local uv = require "luv"

local HOST = "127.0.0.1"
local FOR_EVER = { timeout = 3600, connect_timeout = 3600 } -- a search that waits for these hangs

local sockets

local function new_socket()
  sockets[#sockets + 1] = handles.except(uv.new_tcp())
  return sockets[#sockets]
end

-- Returns an address that refuses connections, and the socket that keeps its port taken.
local function refusing_address()
  local socket = new_socket()
  assert(socket:bind(HOST, 0))
  return ("%s:%d"):format(HOST, socket:getsockname().port), socket
end

-- Returns an address whose queue is full, so that the kernel drops connection attempts.
local function deaf_address()
  local address, listener = refusing_address()
  assert(listener:listen(1, function() end))
  for _ = 1, 4 do
    new_socket():connect(HOST, listener:getsockname().port, function() end)
    handles.turn(2)
  end
  return address
end

describe("a search on real sockets", function()
  local other, leader

  before_each(function()
    sockets = {}
    other = fake_tcp.start(fake.scripted())
    leader = fake_tcp.start(fake.server())
  end)

  after_each(function()
    for _, socket in ipairs(sockets) do socket:close() end
    other:hang_up()
    leader:finish()
    other:stop()
  end)

  it("passes over nodes that refuse, drop or ignore connections, and disconnects", function()
    other.source.answers.LEADER = {}
    local list = { (refusing_address()), deaf_address(), other.address, leader.address }
    dqlite.run(function()
      local conn, err = dqlite.connect(list, FOR_EVER)
      assert.equal(1, handles.count "poll")
      eventually("the silent node is left", function() return other.peers == 0 end)
      search.reaches(leader, conn, err)
    end)
  end)

  it("tries again after a reset during the handshake", function()
    local answers = leader.source.answers
    local open = answers.OPEN
    function answers.OPEN(_, peer)
      answers.OPEN = open
      peer:reset()
      return {}
    end
    dqlite.run(function() search.reaches(leader, dqlite.connect({ leader.address }, FOR_EVER)) end)
    assert.equal(2, search.count_requests(leader.source, "OPEN"))
  end)

  it("looks up the host name by which a follower knows the leader", function()
    local name = leader.address:gsub(HOST, "localhost")
    local answer = { fake.frame("SERVER", { id = "1", address = name }) }
    other.source.answers.LEADER, leader.source.answers.LEADER = answer, answer
    dqlite.run(function()
      search.reaches({ address = name }, dqlite.connect(other.address, FOR_EVER))
    end)
  end)

  it("ends a call to a leader that has fallen silent once another node leads", function()
    local old, new = leader.source.answers, other.source.answers
    local leads = new.LEADER
    new.LEADER = old.LEADER
    dqlite.run(function()
      local conn = assert(dqlite.connect({ leader.address, other.address }, FOR_EVER))
      old.LEADER, old.QUERY_SQL, new.LEADER = {}, {}, leads
      local err = search.fails("not_leader", conn:fetchval "SELECT 1")
      assert.equal(other.address, err.leader)
      leader:hang_up() -- otherwise the client waits some seconds for the overdue answer
    end)
  end)

  it("ends when its only caller is closed", function()
    local close = rawget(coroutine, "close")
    if not close then return pending "this Lua has no coroutine.close" end
    other.source.answers.LEADER = {}
    dqlite.run(function()
      local caller = coroutine.create(dqlite.connect)
      assert(coroutine.resume(caller, { other.address, (refusing_address()) }, FOR_EVER))
      eventually("the node is asked", function() return other.received > 0 end)
      assert(close(caller))
      assert.equal(0, handles.count "poll")
    end)
  end)
end)
