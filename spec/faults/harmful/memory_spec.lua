-- What clients can do to the memory and the descriptors of a node, and learn from them.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local plain = require "spec.faults.harmful.plain"
local raft_wire = require "spec.support.raft_wire"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local wire = require "dqlite.wire"

local function resident_mb(server, field)
  local status = scratch.read(("/proc/%d/status"):format(server.pid))
  return status:match((field or "VmRSS") .. ":%s*(%d+)") / 1024
end

describe("a guarded node", function()
  local server

  plain.around(function(started) server = started end)

  it("survives 40 MB of writes while a reader keeps its transaction open", function()
    local writer, reader = server:connect(), server:connect()
    assert(writer:execute "CREATE TABLE files (content)")
    assert(reader:execute "BEGIN")
    assert.equal(0, reader:fetchval "SELECT count(*) FROM files")
    for _ = 1, 20 do assert(writer:execute "INSERT INTO files VALUES (randomblob(2e6))") end
    assert.equal(20, server:connect():fetchval "SELECT count(*) FROM files")
    assert.equal(0, reader:fetchval "SELECT count(*) FROM files")
  end)

  -- It is of an old term, so raft drops it once it has all of it.
  it("receives a snapshot above the limit of libdqlite 1.18.7", function()
    local pack, megabyte = string.pack, ("\0"):rep(1 << 20) -- luacheck: ignore
    local members = pack("<B I8 I8 z B xx", 1, 1, 5, "127.0.0.1:1", 1)
    local header = pack("<I8 I8 I8 I8 s8 I8", 0, 9, 1, 1, members, 510 * #megabyte)
    local pieces = { wire.HANDSHAKE .. wire.encode("CONNECT", raft_wire.add_spare(server))
      .. pack("<I8 s8", 5, header) }
    for _ = 1, 510 do pieces[#pieces + 1] = megabyte end
    plain.talk(server, pieces)
    assert.is_true(resident_mb(server, "VmHWM") > 500)
    server:assert_lives "test"
  end)

  it("pads blobs with zeros, not with an earlier answer", function()
    local bytes = wire.encode("OPEN", { database = "test" })
    for size = 1, 7 do
      local blobs = ("SELECT %s 1"):format(("zeroblob(%d) a, "):format(size):rep(50))
      bytes = bytes .. wire.encode("QUERY_SQL", { sql = "SELECT printf('%.3000c', 'S') AS b" })
        .. wire.encode("QUERY_SQL", { sql = blobs })
    end
    local _, _, received = plain.talk(server, bytes, 15)
    assert.equal(7 * 3000, select(2, received:gsub("S", "")))
  end)

  it("releases the buffers of large requests and answers", function()
    local connections, large = {}, ("x"):rep(2e7)
    for i = 1, 10 do
      connections[i] = server:connect()
      assert.equal(#large, #connections[i]:fetchval("SELECT ?", large))
    end
    eventually("the node is small again", function() return resident_mb(server) < 150 end)
    assert.is_true(connections[1]:fetchval("SELECT ?", large) == large)
  end)

  it("makes no copy of a large request", function()
    local words = 8e6
    local unknown = string.pack("<I4 I4", words, 99) .. ("\0"):rep(8 * words) -- luacheck: ignore
    assert.matches("does not support", plain.talk(server, unknown .. "\1", 1)[1].message)
    local peak_kb = scratch.read(("/proc/%d/status"):format(server.pid)):match "VmHWM:%s*(%d+)"
    assert.is_true(peak_kb * 1024 < 1.8 * #unknown)
  end)

  it("keeps descriptors for its databases, however many names are opened", function()
    server:assert_lives "shop"
    assert.equal("", subprocess.output_of("prlimit --nofile=256:256 --pid " .. server.pid))
    for i = 1, 300 do
      local conn, err = dqlite.connect(server.address, patient { database = i .. "-tenant" })
      if conn then conn:close() else assert.matches("too few file descriptors", err.message) end
    end
    local connections = {}
    for i = 1, 50 do connections[i] = server:connect { database = "shop" } end
    server:assert_lives "shop"
    for _, conn in ipairs(connections) do conn:close() end
  end)
end)
