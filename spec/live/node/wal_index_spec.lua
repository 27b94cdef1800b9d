-- A commit stays hidden until Raft has applied it, although the node writes the WAL index in place
-- (docs/internals/wal-index.md). spec/support/faults.c holds statements with the comment "held".
local ask = require "spec.support.ask"
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local faults = require "spec.support.fault_control"
local library = require "dqlite.node.library"
local patient = require "spec.support.patient"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local session = require "dqlite.session"
local watchdog = require "spec.support.watchdog"

if library.release ~= "1.18.7" then return pending "only libdqlite 1.18.7 remaps the WAL index" end

local WRITE, READ = "UPDATE /* held */ t SET v = 'new'", "SELECT /* held */ v FROM t"
local VALUE, COUNT = "SELECT v FROM t", "SELECT count(*) FROM padding"
-- 4,062 pages fill the first region of the index.
local FILL = "WITH n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 5000)"
  .. " INSERT /* held */ INTO padding SELECT randomblob(3000) FROM n"

local nodes, node, conn
local opened = {}

local function start(count)
  nodes = cluster.start { nodes = count, faulty = true, latency = cluster.STEADY }
  node = nodes.nodes[1]
  conn = node:connect { database = "shop" }
  assert(conn:script "CREATE TABLE t (v); INSERT INTO t VALUES ('old'); CREATE TABLE padding (v)")
end

-- Returns a session, and a function that sends this request in it.
local function send(name, sql)
  local raw = assert(session.connect(node.address, patient()))
  opened[#opened + 1] = raw
  assert.equal("DB", raw:request("OPEN", { database = "shop" }).name)
  assert.equal("ROWS", raw:request("QUERY_SQL", { sql = "SELECT 1 FROM t WHERE 0" }).name)
  return raw, function()
    assert(raw:send(name, { sql = sql }))
    assert(raw.channel:push(raw.channel.loop.now() + watchdog.SECONDS))
  end
end

-- Calls `begin`, and waits until a statement is held at one of these points.
local function hold(points, begin)
  faults.set(node.dir, "hold", points)
  begin()
  eventually("a statement is held", function() return faults.first_hit(node.dir) end)
end

-- Returns a reader that has found a header half written, and the writer. Both are held.
local function meet_commit()
  local writer, write = send("EXEC_SQL", WRITE)
  local reader, read = send("QUERY_SQL", READ)
  hold("commit", write)
  hold("commit,request", read)
  return reader, writer
end

local function remaps_a_write()
  faults.set(node.dir, "hold", "remap 1")
  assert(conn:execute(WRITE))
  return faults.first_hit(node.dir) ~= nil
end

after_each(function()
  conn:close()
  for _, raw in ipairs(opened) do raw:close() end
  opened = {}
  cluster.stop_all()
end)

describe("a commit", function()
  it("does not remap the index", function()
    start(1)
    assert.is_false(remaps_a_write())
    assert.equal("new", conn:fetchval(VALUE))
  end)

  it("is hidden while its statement ends", function()
    start(1)
    local writer, write = send("EXEC_SQL", WRITE)
    hold("end", write)
    assert.equal("old", conn:fetchval(VALUE))
    faults.set(node.dir, "hold")
    assert.equal("RESULT", writer:receive().name)
    assert.equal("new", conn:fetchval(VALUE))
  end)

  it("is hidden until it has reached the disk", function()
    start(1)
    local writer, write = send("EXEC_SQL", WRITE)
    node:set_fault("plan", "hang 0 0 append *")
    write()
    eventually("the write waits", function() return faults.first_hit(node.dir) end)
    assert.equal("old", conn:fetchval(VALUE))
    node:set_fault "plan"
    assert.equal("RESULT", writer:receive().name)
    assert.equal("new", conn:fetchval(VALUE))
  end)

  it("is hidden from a reader that arrives while SQLite writes the header", function()
    start(1)
    local reader = meet_commit()
    faults.set(node.dir, "hold", "end")
    eventually("both statements have ended", function()
      return select(2, scratch.read(node.dir .. ".done"):gsub("end", "")) == 2
    end)
    faults.set(node.dir, "hold")
    assert.equal("old", reader:receive().rows[1][1])
  end)

  it("does not make such a reader take the write lock from the next writer", function()
    start(1)
    local reader, writer = meet_commit()
    faults.set(node.dir, "hold", "request")
    assert.equal("RESULT", writer:receive().name)
    faults.set(node.dir, "hold", "lock")
    assert.equal("new", reader:receive().rows[1][1])
    assert.is_nil(faults.first_hit(node.dir))
  end)

  it("is visible to others if it has added a region to the index", function()
    start(1)
    local reader = node:connect { database = "shop" }
    opened[#opened + 1] = reader
    assert(reader:execute "BEGIN")
    assert.equal(0, reader:fetchval(COUNT)) -- prevents a checkpoint
    assert(conn:execute(FILL))
    assert.equal(0, reader:fetchval(COUNT))
    assert(reader:execute "COMMIT")
    assert.equal(5000, reader:fetchval(COUNT))
    assert.equal("ok", reader:fetchval "PRAGMA integrity_check")
  end)

  it("leaves no trace if Raft refuses it", function()
    start(3)
    local writer, write = send("EXEC_SQL", FILL)
    hold("end", write)
    local target = nodes.nodes[3]
    target:freeze() -- the transfer lasts until it times out, and the node keeps its term
    local admin = node:send("TRANSFER", { id = target.id })
    opened[#opened + 1] = admin
    eventually("the transfer has begun", function()
      -- One to a voter could overtake the first. One to no member can only be refused.
      return select(2, ask(node.address, "TRANSFER", { id = 999 })).kind == "not_leader"
    end)
    faults.set(node.dir, "hold")
    assert.equal("FAILURE", writer:receive().name)
    assert.equal("FAILURE", admin:receive().name)
    local pool = assert(dqlite.create_pool(node.address, patient { database = "shop" }))
    opened[#opened + 1] = pool
    assert.equal(0, pool:fetchval(COUNT))
    assert(pool:execute "INSERT INTO padding VALUES (zeroblob(20000))")
    assert.equal(1, pool:fetchval(COUNT))
    assert.equal("ok", pool:fetchval "PRAGMA integrity_check")
    target:thaw() -- not earlier, since it may still act on the transfer and interrupt that write
  end)
end)

describe("a node whose self-test of the index has failed", function()
  it("says so, and lets libdqlite hide commits", function()
    local one = services.start(1)
    finally(function() one:stop() end)
    node = one[1]
    node.process:stop "TERM"
    faults.set(node.dir, "layout", 1000)
    node:start()
    node:await("/readyz", 200)
    node:await_event("libdqlite", "WAL index is not laid out as expected")
    conn = one:connect()
    assert(conn:script "CREATE TABLE t (v); INSERT INTO t VALUES ('old')")
    assert.is_true(remaps_a_write())
    assert.equal("new", conn:fetchval(VALUE))
  end)
end)
