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
  local address, mine, other

  lazy_setup(function()
    address = cluster.start({ nodes = 1 }).nodes[1].address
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

  describe("a repeated SELECT *", function()
    local ALL = "SELECT * FROM s"

    local function warm(db)
      for _ = 1, 4 do assert(db:fetch(ALL)) end
    end

    before_each(function() assert(other:execute "CREATE TABLE s AS SELECT 1 AS a") end)
    after_each(function() assert(other:execute "DROP TABLE s" or other:execute "DROP VIEW s") end)

    it("has the new columns, also in a pool, its cache and a statement", function()
      local pool = assert(dqlite.create_pool(address, patient()))
      finally(function() pool:close() end)
      local statement = assert(mine:prepare(ALL))
      for _, change in ipairs {
        { "ALTER TABLE s ADD b BOOLEAN DEFAULT 1", { a = 1, b = true } },
        { "ALTER TABLE s RENAME a TO c", { c = 1, b = true } },
        { "ALTER TABLE s DROP c", { b = true } },
        { "DROP TABLE s; CREATE VIEW s AS SELECT 2 AS d FROM sqlite_schema LIMIT 1", { d = 2 } },
        { "DROP VIEW s; CREATE VIEW s AS SELECT 3 AS e", { e = 3 } },
        { "DROP VIEW s; CREATE VIEW s AS SELECT value AS f FROM json_each('[4]')", { f = 4 } },
        { "DROP VIEW s; CREATE TABLE s AS SELECT 5 AS g", { g = 5 } },
      } do
        warm(mine)
        warm(pool)
        assert(other:script(change[1]))
        dqlite.sleep(0.002)
        assert.same(change[2], pool:fetchone(ALL, {}, { max_age = 0.001 }))
        assert.same(change[2], statement:fetchone())
        assert.same(change[2], mine:fetchone(ALL))
      end
    end)

    it("has the new columns in a watch", function()
      local pool, step = assert(dqlite.create_pool(address, patient())), 0
      finally(function() pool:close() end)
      assert(other:execute "ALTER TABLE s RENAME a TO a0")
      for rows in pool:watch(ALL, {}, { interval = 0.01 }) do
        assert.same({ ["a" .. step] = 1 }, rows[1])
        if step == 5 then break end
        assert(other:execute(("ALTER TABLE s RENAME a%d TO a%d"):format(step, step + 1)))
        step = step + 1
      end
      assert.equal(5, step)
    end)

    for i, source in ipairs { "(VALUES (1))", "(WITH c AS (SELECT 1) SELECT * FROM c)" } do
      it("notices the replacement of a view without a table: " .. source, function()
        local conn = assert(dqlite.connect(address, patient()))
        finally(function() conn:close() end)
        if i == 2 then warm(conn) end -- while it is still a table
        assert(other:script("DROP TABLE s; CREATE VIEW s (a) AS SELECT * FROM " .. source))
        assert(conn:fetch "SELECT name FROM sqlite_schema")
        warm(conn)
        for j, db in ipairs { other, conn } do
          local name = "b" .. j
          assert(db:script(("DROP VIEW s; CREATE VIEW s (%s) AS SELECT * FROM %s")
            :format(name, source)))
          assert.same({ [name] = 1 }, conn:fetchone(ALL))
        end
      end)
    end

    it("of an ordinary view is compiled only once", function()
      assert(other:script(RESET .. "; DROP TABLE s; CREATE VIEW s AS SELECT * FROM t"))
      local conn = assert(dqlite.connect(address, patient()))
      finally(function() conn:close() end)
      for _ = 1, 4 do assert(conn:fetch "WITH c AS (SELECT 1) SELECT * FROM c") end
      -- The node resets this count for a query, but a write would expire together with it.
      local function count_recompilations()
        warm(conn)
        for _ = 1, 3 do assert(conn:execute "DELETE FROM u") end
        return conn:fetchval "SELECT reprep FROM sqlite_stmt WHERE sql = 'DELETE FROM u'"
      end
      local before, err = count_recompilations()
      if err then return pending(err.message) end -- sqlite_stmt is a compile option
      assert.equal(assert(before), count_recompilations())
    end)

    it("is refused for as long as its column names exceed 4 KB", function()
      local long = ("x"):rep(4100)
      warm(mine)
      for _, sql in ipairs { ALL, ALL .. " AS unprepared" } do
        assert(other:execute("ALTER TABLE s ADD " .. long))
        for _ = 1, 3 do assert.matches("exceed 4 KB", select(2, mine:fetch(sql)).message) end
        assert(other:execute("ALTER TABLE s DROP " .. long))
        assert.same({ { a = 1 } }, mine:fetch(sql))
      end
    end)
  end)

  it("a wrong statement keeps its error, and takes no snapshot", function()
    assert(other:script(RESET))
    assert(mine:execute "BEGIN")
    assert.matches("has 2 columns", select(2, mine:execute "INSERT INTO t VALUES (1)").message)
    assert(other:execute "INSERT INTO t VALUES (1, 2)")
    assert(mine:script "INSERT INTO t VALUES (3, 4); COMMIT")
  end)
end)

describe("a pool that has prepared SELECT *", function()
  after_each(cluster.stop_all)

  it("gets the new columns after a failover to an unguarded node", function()
    local three = cluster.start { nodes = 3, latency = cluster.STEADY }
    local unguarded = three:followers()[1]
    unguarded:stop()
    unguarded.guarded = false
    unguarded:restart()
    local pool = assert(dqlite.create_pool(three:addresses(), patient()))
    finally(function() pool:close() end)
    assert(pool:execute "CREATE TABLE t AS SELECT 1 AS a")
    for _ = 1, 4 do assert(pool:fetch "SELECT * FROM t") end
    three:transfer_to(unguarded)
    for _ = 1, 4 do assert(pool:fetch "SELECT * FROM t") end
    local other = unguarded:connect { direct = true }
    assert.is_false(require "spec.support.live".is_guarded(other))
    assert(other:execute "ALTER TABLE t RENAME a TO b")
    other:close()
    assert.same({ { b = 1 } }, pool:fetch "SELECT * FROM t")
  end)
end)
