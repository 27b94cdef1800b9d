-- How a node connects to the other members.
local ask = require "spec.support.ask"
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local proxy = require "spec.support.proxy"
local services = require "spec.support.services"
local uv = require "luv"

local POOL_THREADS = 4 -- of libuv, which also write raft's log

-- Returns the established connections to a set of local ports, as a set.
local function connections(ports)
  local found = {}
  for line in io.lines "/proc/net/tcp" do
    local from, port = line:match "^%s*%d+: (%S+) %x+:(%x+) 01 "
    if port and ports[tonumber(port, 16)] then found[from .. port] = true end
  end
  return found
end

-- Reading the list takes time, but what is in two of them has existed at the same moment.
local function count_simultaneous(ports)
  local count, earlier = 0, connections(ports)
  for connection in pairs(connections(ports)) do
    if earlier[connection] then count = count + 1 end
  end
  return count
end

describe("a leader whose standbys never respond", function()
  after_each(cluster.stop_all)

  it("dials more of them at a time than libuv's pool has threads", function()
    local leader = cluster.start { nodes = 1 }:leader()
    local listeners, ports = {}, {}
    finally(function()
      for _, listener in ipairs(listeners) do listener:close() end
      uv.run "nowait" -- luv crashes at exit if a handle is still closing
    end)
    for i = 1, 2 * POOL_THREADS do
      listeners[i] = uv.new_tcp()
      assert(listeners[i]:bind("127.0.0.1", 0))
      assert(listeners[i]:listen(128, function() end))
      local id, port = tostring(100 + i), listeners[i]:getsockname().port
      ports[port] = true
      assert(ask(leader.address, "ADD", { id = id, address = "127.0.0.1:" .. port }))
      assert(ask(leader.address, "ASSIGN", { id = id, role = "standby" }))
    end
    assert(eventually("they are dialed at the same time", function()
      return count_simultaneous(ports) > POOL_THREADS
    end))
  end)
end)

describe("a sole voter", function()
  after_each(cluster.stop_all)

  it("starts while its standby is down", function()
    local two = cluster.start { nodes = 2, roles = { "voter", "standby" } }
    two.nodes[2]:kill()
    two.nodes[1]:restart()
    two.nodes[1]:assert_lives()
  end)
end)

describe("another cluster's node at a member's address", function()
  after_each(cluster.stop_all)
  after_each(proxy.stop_all)

  it("is logged only until that member is removed", function()
    local ours, front = services.start(1), proxy.start(cluster.start { nodes = 1 }:leader().address)
    finally(function() ours:stop() end)
    local function change(name, fields)
      eventually(name, function() return ask(ours[1].address, name, fields) end)
    end
    local function count_after_two_dials()
      front:reset()
      eventually("raft has dialed twice", function() return front:count() >= 2 end)
      return #ours[1]:events "refused"
    end
    change("ADD", { id = "9", address = front.address })
    change("ASSIGN", { id = "9", role = "standby" })
    ours[1]:await_event("refused", "belongs to another cluster")
    change("REMOVE", { id = "9" })
    assert.equal(count_after_two_dials(), count_after_two_dials())
  end)
end)
