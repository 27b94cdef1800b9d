-- What the server supports, found out when it is needed (docs/internals/protocol.md 3.3).

local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local live = require "spec.support.live"
local node = require "dqlite.node"

live.each("features", function(server)
  local conn

  before_each(function() conn = server:connect() end)

  -- Finds out the same by single requests.
  local function asked()
    local raw = server:opened_session()
    assert(raw:send("CLUSTER", { format = 2 }))
    local servers = assert(raw:receive())
    assert(raw:send("PREPARE", { sql = "SELECT 1", schema = 1 }))
    local prepared = assert(raw:receive())
    return servers.name == "FAILURE", prepared.name == "STMT" and prepared.tail ~= nil
  end

  it("are those of the server", function()
    local found = assert(conn:features())
    local params, tail = asked()
    assert.same({ params_32bit = params, statement_tail = tail, returning = found.returning,
      typed_null = found.typed_null }, found)
    assert(conn:execute "CREATE TABLE t (flag BOOLEAN, day DATE)")
    assert(conn:execute "INSERT INTO t VALUES (NULL, NULL)")
    local flag = conn:fetchall("SELECT flag FROM t", dqlite.options { dates = "raw" })[1][1]
    assert.equal(found.typed_null and dqlite.null or false, flag)
  end)

  it("stay the same when they are asked for again", function()
    local found = assert(conn:features())
    assert.same(found, conn:features())
    found.returning = "mine"
    assert.not_equal("mine", conn:features().returning)
    assert.same(conn:features(), server:connect():features())
  end)

  it("leave no table and no transaction behind", function()
    local before = assert(conn:fetchcol "SELECT name FROM sqlite_schema")
    assert(conn:features())
    assert.is_false(conn:in_transaction())
    assert.same(before, conn:fetchcol "SELECT name FROM sqlite_schema")
    assert.equal(0, conn:fetchval "SELECT count(*) FROM sqlite_temp_schema")
    live.usable(conn)
  end)

  it("can be asked for during a transaction and while rows are read", function()
    assert(conn:execute "CREATE TABLE t (a)")
    for _, mode in ipairs { "immediate", "deferred", "read" } do
      local probe = server:connect()
      assert(probe:transaction(function()
        assert(probe:fetch "SELECT a FROM t")
        assert.is_table(probe:features())
        assert(probe:fetch "SELECT a FROM t")
        return true
      end, { mode = mode }))
    end
    local iterator = conn:rows "SELECT 1 UNION SELECT 2"
    assert.is_table(iterator())
    assert.is_table(conn:features())
  end)

  -- Finding out typed_null needs a temporary table. Newer servers treat that as a write, which
  -- waits for the current one.
  it("are returned, or BUSY in time, while another connection writes", function()
    local other = server:connect()
    assert(other:execute "BEGIN IMMEDIATE")
    local opts, pauses = live.counting_pauses()
    local hasty = server:connect(opts)
    local found, err = hasty:features()
    assert.equal(found and 0 or live.PAUSES, pauses())
    if not found then live.fails("busy", found, err) end
    assert(other:execute "ROLLBACK")
    assert.same(conn:features(), hasty:features())
  end)

  it("neither commit nor end an open transaction", function()
    local other = server:connect()
    assert(conn:execute "CREATE TABLE t (a)")
    assert(conn:execute "BEGIN")
    assert(conn:execute "INSERT INTO t VALUES (1)")
    assert(conn:features())
    assert.is_true(conn:in_transaction())
    assert.equal(0, other:fetchval "SELECT count(*) FROM t")
    assert(conn:execute "ROLLBACK")
    assert.equal(0, conn:fetchval "SELECT count(*) FROM t")
  end)

  it("raise after close", function()
    conn:close()
    live.raises(function() conn:features() end)
  end)
end)

-- Compared with libdqlite's own functions (dqlite.node.features).
describe("features of the loaded libdqlite", function()
  after_each(cluster.stop_all)

  it("are those of its version", function()
    local conn = cluster.start_one():connect()
    local found = assert(conn:features())
    assert.equal(node.features.ipv6, found.params_32bit) -- both since 1.12
    assert.equal(node.features.block_size, found.statement_tail) -- both since 1.15
    assert.equal(node.features.snapshot_strategy, found.returning) -- both since 1.18.2
    assert.is_boolean(found.typed_null)
    conn:close()
  end)
end)
