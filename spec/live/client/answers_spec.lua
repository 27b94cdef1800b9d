-- The results of a statement besides its rows.
local dqlite = require "dqlite"
local live = require "spec.support.live"

live.each("last_insert_id", function(server)
  local conn

  before_each(function()
    conn = server:connect()
    assert(conn:execute "CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE)")
    assert(conn:execute "CREATE TABLE other (a)")
    assert(conn:execute "CREATE TABLE plain (a PRIMARY KEY) WITHOUT ROWID")
    assert(conn:execute "CREATE VIEW v AS SELECT a FROM other")
    assert(conn:execute "CREATE TRIGGER g INSTEAD OF INSERT ON v BEGIN SELECT 1; END")
    assert(conn:execute "INSERT INTO t VALUES (7, 'one')")
  end)

  local function id_of(text) return assert(conn:execute(text)).last_insert_id end

  it("is absent if the statement had none", function()
    for _ = 1, 3 do
      assert.is_nil(id_of "INSERT INTO plain VALUES (random())")
      assert.is_nil(id_of "INSERT INTO v VALUES (1)")
      assert.is_nil(id_of "INSERT OR IGNORE INTO t VALUES (NULL, 'one')")
      assert.is_nil(id_of "INSERT INTO t VALUES (NULL, 'one') ON CONFLICT (a) DO UPDATE SET a = a")
      assert.is_nil(id_of "UPDATE t SET a = 'one'")
      assert.is_nil(id_of "DELETE FROM other")
    end
  end)

  it("appears once another connection has replaced the table by one with ids", function()
    for _ = 1, 3 do assert.is_nil(id_of "INSERT INTO plain VALUES (random())") end
    assert(server:connect():script "DROP TABLE plain; CREATE TABLE plain (a)")
    for id = 1, 3 do assert.equal(id, id_of "INSERT INTO plain VALUES (random())") end
  end)

  it("is present even if it is the same as for the previous row", function()
    for id = 1, 4 do
      assert.equal(id, id_of "INSERT INTO other VALUES (1)")
      assert.equal(7, id_of "REPLACE INTO t VALUES (7, 'again')")
      assert.equal(7, id_of "REPLACE INTO t VALUES (7, 'again')")
      assert.equal(7, id_of "WITH c(id) AS (VALUES (7)) REPLACE INTO t SELECT id, 'again' FROM c")
    end
  end)
end)

live.each("query", function(server)
  it("refuses several statements, whatever was run before", function()
    local pool = assert(dqlite.create_pool(server.address, server:options()))
    local conn = server:connect()
    for _, where in ipairs { conn, pool } do
      for _, name in ipairs { "query", "execute", "fetch", "fetchval" } do
        for _ = 1, 3 do
          assert.equal(1, where:fetchval "SELECT 1")
          live.fails("value", where[name](where, "CREATE TABLE a (x); CREATE TABLE b (x)"))
        end
      end
    end
    assert.equal(0, conn:fetchval "SELECT count(*) FROM sqlite_schema")
    pool:close()
  end)
end)
