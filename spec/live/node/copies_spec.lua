-- Snapshots and dumps each need a copy of the data. There is only one voter, so that a slow machine
-- cannot cause an election.
local ask = require "spec.support.ask"
local cluster = require "spec.support.cluster"
local consistently = require "spec.support.consistently"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local faults = require "spec.support.fault_control"
local files = require "dqlite.node.files"
local quota = require "spec.support.quota"
local raft_wire = require "spec.support.raft_wire"
local scratch = require "spec.support.scratch"
local uv = require "luv"
local wire = require "dqlite.wire"

local DATA_BYTES = 24 * 250 * 4096 -- much more than the buffers of a connection
local SHORT, AMPLE = "193000000", "4000000000" -- the first leaves room for one copy
local DUMP = wire.encode("DUMP", { database = "default" })

local nodes, leader, sockets

local function write(times, sql, ...)
  local conn = leader:connect()
  for _ = 1, times do assert(conn:execute(sql, ...)) end
  conn:close()
end

local function start(memory_limit)
  nodes = cluster.start { nodes = 1, faulty = true, latency = cluster.STEADY, snapshot_entries = 8,
    memory_limit = memory_limit }
  leader = nodes:leader()
  write(1, "CREATE TABLE t (a)")
  write(1, quota.INSERT, { DATA_BYTES / 4096 / 2, 4000 })
  write(3, quota.INSERT, { DATA_BYTES / 4096 / 6, 4000 })
  nodes:compact_log()
end

local function dump(node)
  local response = ask(node.address, "DUMP", { database = "default" })
  return response and response.files and response.files[1].content
end

local function await_data(node)
  local wanted = assert(dump(leader))
  eventually("the node has the data", function() return dump(node) == wanted end)
end

-- ---- connections that read only on demand ----

local function await(what, fn)
  eventually(what, function()
    for _ = 1, 20 do uv.run "nowait" end
    return fn()
  end)
end

-- Sends bytes on a new connection. Returns a function that reads until it has so many bytes in all,
-- which returns false if the connection ends first.
local function send(node, bytes)
  local socket, received, is_sent, has_ended = uv.new_tcp(), 0, false, false
  sockets[#sockets + 1] = socket
  socket:connect("127.0.0.1", tonumber(node.address:match "%d+$"), function()
    socket:recv_buffer_size(256 * 1024)
    socket:write(wire.HANDSHAKE .. bytes, function() is_sent = true end)
  end)
  await("the bytes are sent", function() return is_sent end)
  return function(wanted)
    socket:read_start(function(_, chunk)
      received, has_ended = received + #(chunk or ""), not chunk
      if received >= wanted then socket:read_stop() end
    end)
    await("a response", function() return has_ended or received >= wanted end)
    return received >= wanted
  end
end

local function stall_dump(node)
  local read = send(node, DUMP)
  assert.is_true(read(1))
  return read
end

-- Sends `data` in the name of the leader, as the start of a snapshot of `size` bytes.
local function send_snapshot(node, data, size)
  local members = consistently(leader.dir, function(dir)
    return files.snapshot_configuration(files.newest_snapshot(files.list(dir)))
  end)
  return send(node, wire.encode("CONNECT", { id = leader.id, address = leader.address })
    .. raft_wire.words(raft_wire.INSTALL_SNAPSHOT, 48 + #members, 100, 100000, 100, 1, #members,
      members, size, data))
end

-- Returns a node that has the data, but gets no more entries.
local function add_outdated()
  local node = nodes:add_node "standby"
  await_data(node)
  nodes:assign(node, "spare")
  write(1, "UPDATE t SET a = randomblob(4000) WHERE rowid = 1")
  nodes:compact_log()
  return node
end

-- Asserts that a node needs at most one more copy of the data while a function runs. The buffers
-- for compression take half as much again.
local function assert_one_copy(node, fn)
  local dir = "/proc/" .. node.process.pid
  local function peak() return scratch.read(dir .. "/status"):match "VmHWM:%s*(%d+)" * 1024 end
  scratch.write(dir .. "/clear_refs", "5")
  local before = peak()
  fn()
  local copies = (peak() - before) / DATA_BYTES
  assert(copies < 1.85 or quota.is_sanitized, copies .. " copies")
end

before_each(function() sockets = {} end)

after_each(function()
  for _, socket in ipairs(sockets) do socket:close() end
  uv.run "nowait"
  cluster.stop_all()
end)

describe("a node with room for one copy #quota", function()
  before_each(function() start(SHORT) end)

  it("serves a dump when the previous one has been read or abandoned", function()
    assert_one_copy(leader, function()
      local first, second = stall_dump(leader), send(leader, DUMP)
      assert.is_true(first(DATA_BYTES))
      assert.is_true(second(1))
      table.remove(sockets):close()
      assert.is_string(dump(leader))
    end)
  end)

  it("ends a turn with the response, or with a connection that gets none", function()
    send(leader, "\0\0\1\0" .. DUMP:sub(5, 8)) -- the header of a long request
    table.remove(sockets):close()
    assert.is_true(send(leader, DUMP .. DUMP)(2 * DATA_BYTES))
  end)

  it("serves small dumps at once, as `luadqlite status` needs", function()
    local stalled = stall_dump(leader)
    assert(ask(leader.address, "DUMP", { database = "padding" }))
    assert.is_nil((ask(leader.address, "DUMP", { database = "unknown" })))
    assert.is_true(stalled(DATA_BYTES))
  end)

  it("gives no turn to a request that is incomplete or refused", function()
    local body = ("\0"):rep(256 * 256 * 8)
    local WITH_UNKNOWN_SCHEMA = "\0\0\1\0" .. DUMP:sub(5, 5) .. "\8\0\0"
    for header, rest in pairs { [DUMP:sub(1, 8)] = DUMP:sub(9), [WITH_UNKNOWN_SCHEMA] = body } do
      local read = send(leader, header)
      assert.is_string(dump(leader))
      sockets[#sockets]:write(rest)
      assert.is_true(read(1))
      table.remove(sockets):close()
    end
  end)

  it("waits for a slow dump #slow", function()
    local first, second = stall_dump(leader), send(leader, DUMP)
    for i = 1, 40 do
      dqlite.sleep(0.2)
      assert.is_true(first(DATA_BYTES * i / 40))
    end
    assert.is_true(second(DATA_BYTES))
  end)

  it("closes a stalled dump to send a snapshot, which precedes other dumps", function()
    local node = nodes:add_node "spare"
    local first = stall_dump(leader)
    nodes:assign(node, "standby")
    stall_dump(leader)
    leader:freeze() -- the kernel has the rest of the snapshot by now
    eventually("the snapshot has arrived", function() return node:snapshot().index > 0 end)
    leader:thaw()
    assert.is_false(first(DATA_BYTES))
  end)

  it("sends its snapshot to one node at a time", function()
    local new = { nodes:add_node "spare", nodes:add_node "spare", nodes:add_node "spare" }
    assert_one_copy(leader, function()
      for _, node in ipairs(new) do nodes:assign(node, "standby") end
      for _, node in ipairs(new) do await_data(node) end
    end)
  end)

  it("keeps no snapshot for a node that has died", function()
    local node = nodes:add_node "spare"
    leader:restart() -- raft then remembers the node's answer for a whole election timeout
    assert_one_copy(leader, function()
      stall_dump(leader)
      nodes:assign(node, "standby")
      eventually("the node has answered", function() return quota.show(leader, "FOLLOWERS") end)
      node:kill()
      table.remove(sockets):close()
      for _ = 1, 5 do
        dqlite.sleep(0.2) -- for raft's next attempt
        assert.is_string(dump(leader))
      end
    end)
  end)

  it("drops a snapshot that has stalled before it receives another", function()
    local node = add_outdated()
    local stalled = send_snapshot(node, ("x"):rep(DATA_BYTES - 1), DATA_BYTES)
    nodes:assign(node, "standby")
    assert.is_false(stalled(1))
    await_data(node)
  end)

  it("neither serves nor stores databases that it has failed to replace", function()
    local node = add_outdated()
    local file = dump(node)
    file = file:sub(1, 100) .. "x" .. file:sub(102) -- the type of the schema's page
    local data = raft_wire.words(files.FORMAT, 1, "default\0", #file, 0, file)
    node:set_fault("plan", "hang 0 0 create *snapshot*")
    send_snapshot(node, data, #data)
    await("the installation hangs", function() return faults.first_hit(node.dir) end)
    local waiting = send(node, DUMP)
    assert(ask(node.address, "LEADER"))
    node:set_fault "plan"
    assert.is_false(waiting(1))
    await("the node has stopped", function() return not ask(node.address, "LEADER") end)
    assert.same({ 100000, #data }, { node:snapshot().index, files.snapshot_size(node:snapshot()) })
  end)
end)

describe("a node #quota", function()
  for name, limit in pairs { ["with ample memory"] = AMPLE, ["without a quota"] = "0" } do
    it("holds several copies " .. name, function()
      start(limit)
      local stalled = stall_dump(leader)
      await_data(nodes:add_node "standby")
      assert.is_true(stalled(DATA_BYTES))
    end)
  end

  it("frees its databases before a snapshot replaces them", function()
    start(SHORT) -- or it could receive a repeated snapshot during the installation
    local node = add_outdated()
    node:restart() -- so that another thread has allocated the pages
    local index = leader:snapshot().index
    assert_one_copy(node, function()
      nodes:assign(node, "standby")
      eventually("it has the snapshot", function() return node:snapshot().index >= index end)
      nodes:compact_log(node)
    end)
    await_data(node)
  end)
end)
