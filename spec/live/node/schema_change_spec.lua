-- A statement sees the schema changes that other connections have committed.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local paths = require "spec.support.paths"
local patient = require "spec.support.patient"

local TRIGGER = "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END"
local RESET = [[DROP TABLE IF EXISTS t; DROP TABLE IF EXISTS u; CREATE TABLE t (a, b);
  CREATE TABLE u (x);]] .. TRIGGER

-- The change, a statement that depends on it, and its number of rows
local CHANGES = {
  { "DROP TRIGGER g", TRIGGER },
  { "DROP TABLE u", "ALTER TABLE t RENAME TO u" },
  { "ALTER TABLE t DROP b", "ALTER TABLE t ADD b" },
  { "ALTER TABLE t ADD c", "ALTER TABLE t DROP c" },
  { "ALTER TABLE t ADD c", "INSERT INTO t VALUES (1, 2, 3)" },
  { "ALTER TABLE t ADD c", "INSERT INTO t VALUES (1, 2, 3) RETURNING a", 1 },
  { "ALTER TABLE t ADD x", "SELECT count(*) FROM t JOIN u USING (x)", 1 },
  { "ALTER TABLE u ADD y", "SELECT * FROM u UNION SELECT 1, 2", 1 },
  { "CREATE UNIQUE INDEX i ON t (a)", "INSERT INTO t (a) VALUES (1) ON CONFLICT (a) DO NOTHING" },
  { "CREATE INDEX i ON t (a, b)", "PRAGMA index_info(i)", 2 },
}

local ROUTES = {
  ["on its own"] = function(conn, text) return conn:query(text) end,
  ["in a transaction"] = function(conn, text)
    return conn:transaction(function() return conn:query(text) end)
  end,
  ["in an atomic list"] = function(conn, text) return paths.call(conn, "atomic", { { text } }) end,
  ["in a pipeline"] = function(conn, text) return paths.call(conn, "pipeline", { { text } }) end,
}

describe("after another connection has changed the schema", function()
  local mine, other

  lazy_setup(function()
    local address = cluster.start({ nodes = 1 }).nodes[1].address
    mine = assert(dqlite.connect(address, patient()))
    other = assert(dqlite.connect(address, patient()))
  end)
  lazy_teardown(function()
    mine:close()
    other:close()
    cluster.stop_all()
  end)

  for name, run in pairs(ROUTES) do
    it("a statement succeeds " .. name, function()
      for _, change in ipairs(CHANGES) do
        assert(other:script(RESET))
        assert(mine:fetch "SELECT a FROM t")
        assert(other:execute(change[1]))
        assert.equal(change[3] or 0, #assert(run(mine, change[2])), change[2])
      end
    end)
  end

  it("a wrong statement keeps its error, and takes no snapshot", function()
    assert(other:script(RESET))
    assert(mine:execute "BEGIN")
    assert.matches("has 2 columns", select(2, mine:execute "INSERT INTO t VALUES (1)").message)
    assert(other:execute "INSERT INTO t VALUES (1, 2)")
    assert(mine:script "INSERT INTO t VALUES (3, 4); COMMIT")
  end)
end)
