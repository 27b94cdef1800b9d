-- docs/internals/server-hazards.md, "Requests that kill": temporary files of more than some 2 MB.
-- This spec has its own nodes, since a failure may kill them.
-- Tags: #quick #blocking #concurrent
local cluster = require "spec.support.cluster"
local live = require "spec.support.live"

local ROWS = "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r WHERE i < 1200) "
local SELECT = ROWS .. "SELECT i, randomblob(3000) FROM r"

describe("a large temporary file", function()
  local node, conn

  cluster.around(function(started) node = started end)

  before_each(function()
    if not pcall(node.assert_lives, node) then node:restart() end
    conn = node:connect { database = live.database() }
    assert(conn:execute "CREATE TABLE t (a, b)")
  end)

  after_each(function()
    conn:close()
    node:assert_lives()
  end)

  it("of VACUUM does not harm the server", function()
    assert(conn:execute("INSERT INTO t " .. SELECT))
    live.fails("unsupported", conn:execute "VACUUM")
    assert.equal(1200, conn:fetchval "SELECT count(*) FROM t")
  end)

  it("of a temporary table does not harm the server, also in a transaction", function()
    assert(conn:execute("CREATE TEMP TABLE u AS " .. SELECT))
    assert(conn:transaction(function()
      assert(conn:execute "CREATE TABLE temp.v (a, b)")
      return assert(conn:execute "INSERT INTO v SELECT * FROM u")
    end))
    assert.equal(1200, conn:fetchval "SELECT count(*) FROM v")
  end)

  it("does not harm the server after other writes of the transaction either", function()
    assert(conn:transaction(function()
      assert(conn:executemany("INSERT INTO t VALUES (?, ?)", { { 1, 2 }, { 3, 4 } }))
      assert(conn:executemany("UPDATE t SET a = ?", { { 1 }, { 3 } }))
      assert(conn:pipeline { { "INSERT INTO t VALUES (5, 6)" }, { "DELETE FROM t" } })
      return conn:execute("CREATE TEMP TABLE u AS " .. SELECT)
    end))
    assert.equal(1200, conn:fetchval "SELECT count(*) FROM u")
  end)
end)
