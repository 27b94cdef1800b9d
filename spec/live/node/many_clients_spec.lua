-- A node with many connections and databases. cost_of_clients_spec.lua counts its instructions.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local nodes = require "spec.support.nodes"
local patient = require "spec.support.patient"
local probe = require "dqlite.cluster.probe"

local HUGE = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c)"
  .. " SELECT zeroblob(10000) AS padding FROM c"

describe("a node with many clients", function()
  local node, opened

  setup(nodes.open)
  teardown(nodes.close)
  before_each(function() node, opened = nodes.start {}, {} end)
  after_each(function()
    for _, conn in ipairs(opened) do conn:close() end
    nodes.stop_all()
  end)

  local function connect(database)
    opened[#opened + 1] = assert(dqlite.connect(node.address, patient { database = database }))
    return opened[#opened]
  end

  local function show(what)
    return assert(probe.show(node.address, patient(), what))
  end

  local function oldest_readers()
    local statements = {}
    for _, row in ipairs(show "DATABASES") do statements[row.name] = row.reader_statement end
    return statements
  end

  it("shows the oldest reader of each database, and forgets it when it leaves", function()
    local function read(database, text)
      local conn = connect(database)
      assert(conn:execute "BEGIN")
      assert(conn:fetch(text))
      dqlite.sleep(0.02) -- the node's clock is coarse
      return conn
    end
    local FIRST, SECOND = "SELECT 1 FROM t", "SELECT 2 FROM t"
    for _, name in ipairs { "a", "b", "c" } do
      assert(connect(name):execute "CREATE TABLE t (a)")
    end
    local early = connect "b"
    local in_a, in_b = read("a", FIRST), read("b", FIRST)
    local last = read("a", SECOND)
    assert(early:execute "BEGIN")
    assert(early:fetch(SECOND))
    assert.same({ a = FIRST, b = FIRST }, oldest_readers())
    assert(in_b:execute "COMMIT")
    in_a:close()
    eventually("the first has left", function() return oldest_readers().a == SECOND end)
    assert(last:execute "COMMIT")
    assert.same({ b = SECOND }, oldest_readers())
  end)

  -- With this many, some share a bucket of the node's table of clients.
  it("ends only the connections that close, and the others when it stops", function()
    for i = 1, 200 do assert.equal(i, connect "a":fetchval("SELECT ?", i)) end
    for i = 1, 200, 2 do opened[i]:close() end
    eventually("they have left", function() return #show "CLIENTS" <= 101 end)
    for i = 2, 200, 2 do assert.equal(i, opened[i]:fetchval("SELECT ?", i)) end
    for i = 20, 200, 20 do assert(opened[i]:rows(HUGE)()) end -- they read no further
    assert(node:stop())
  end)
end)
