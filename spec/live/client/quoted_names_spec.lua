-- A name in double quotes that matches no column is an error, and nothing else changes.
local dqlite = require "dqlite"
local live = require "spec.support.live"
local lsqlite3 = require "dqlite.lsqlite3"
local luasql = require "dqlite.luasql"

local UNKNOWN = "^no such column: state%. Correct the name or, .* single quotes$"
local DELETE = [[DELETE FROM "t" WHERE "state" <> 'open']]
local COPY = [[CREATE TABLE copy AS SELECT "state", "id" + 1 FROM t]]

live.each("a name in double quotes", function(server)
  local conn, pool

  before_each(function()
    conn = server:connect()
    assert(conn:script [[CREATE TABLE t (id INTEGER PRIMARY KEY, state, "q""q", "x`y");
      INSERT INTO t (state) VALUES ('open'), ('open')]])
    pool = assert(dqlite.create_pool(server.address, server:options { max_size = 1 }))
  end)

  after_each(function() pool:close() end)

  local function rename()
    assert(server:connect():execute "ALTER TABLE t RENAME state TO status")
  end

  local function unknown(...)
    local err = live.fails("sql", ...)
    assert.matches(UNKNOWN, err.message)
    return err
  end

  local ROUTES = {
    function(sql) return conn:execute(sql) end,
    function(sql) return pool:execute(sql) end,
    function(sql) return conn:script(sql) end,
    function(sql) return conn:pipeline { { "SELECT 1" }, { sql }, { "SELECT 2" } } end,
    function(sql) return pool:atomic { { "UPDATE t SET id = id" }, { sql } } end,
    function(sql) return conn:transaction(function() return conn:execute(sql) end) end,
    function(sql)
      return pool:transaction(function(tx) return tx:execute(sql) end, { mode = "optimistic" })
    end,
  }

  it("is an error once its column has been renamed, even if it was prepared", function()
    local prepared = assert(conn:prepare(DELETE))
    for _, run in ipairs(ROUTES) do assert(run(DELETE)) end
    rename()
    unknown(prepared:execute())
    for _, run in ipairs(ROUTES) do assert.equal(DELETE, unknown(run(DELETE)).sql) end
    unknown(conn:executemany(DELETE .. " AND ?", { { 1 } }))
    unknown(conn:execute(DELETE .. " AND id IN (?)", dqlite.list { 1, 2 }))
    unknown(conn:script("BEGIN IMMEDIATE;" .. (DELETE .. ";"):rep(5) .. "COMMIT"))
    unknown(conn:fetch("EXPLAIN " .. DELETE))
    unknown(pool:fetch([[SELECT "state" FROM t]], dqlite.options { max_age = 1 }))
    assert.equal(2, conn:fetchval "SELECT count(*) FROM t")
  end)

  it("is checked in CREATE TABLE AS, whose columns keep their names", function()
    for _, run in ipairs(ROUTES) do
      assert(run(COPY))
      assert.same({ "state", '"id" + 1' }, conn:query "SELECT * FROM copy".columns)
      assert(conn:execute "DROP TABLE copy")
    end
    rename() -- of which the other connections know nothing yet
    for _, run in ipairs(ROUTES) do assert.equal(COPY, unknown(run(COPY)).sql) end
    assert.equal(1, conn:fetchval "SELECT count(*) FROM sqlite_schema WHERE type = 'table'")
  end)

  it("is checked whatever characters it has", function()
    for _, name in ipairs { '""', '"a`b"', '"a""b"', '"true"' } do
      assert.matches("single quotes", live.fails("sql", conn:fetch("SELECT " .. name)).message)
    end
    assert.equal("no such column: a", live.fails("sql", conn:fetch [[SELECT a AS "b"]]).message)
  end)

  it("appears as written in the names of columns and in errors", function()
    local columns = { 'max("q""q")', '"x`y"||`id`', '"id"*2', [['`' || "id" /* ` */ / 1]], '-"id"' }
    local sql = ("SELECT %s FROM t"):format(table.concat(columns, ", "))
    for _ = 1, 3 do assert.same(columns, conn:query(sql).columns) end
    assert.same({ b = 1, c = 1 }, conn:fetchone [[SELECT `id`"b", "id"`c` FROM t]])
    assert.same({ ['1+"id"'] = 2 }, conn:fetchone [[DELETE FROM t WHERE id = 1 RETURNING 1+"id"]])
    assert.matches("two columns",
      live.fails("value", conn:fetch [[SELECT -"id", 1 AS [-"id"] FROM t]]).message)
    for _, name in ipairs { '"a`""b"', "`a`" } do
      local err = live.fails("sql", conn:fetch('SELECT "id" x ' .. name))
      assert.equal(('near "%s": syntax error'):format(name), err.message)
      assert.equal(err.message, err.raw)
    end
  end)

  it("appears as written in an error that has several names, or a subquery's column", function()
    for sql, ending in pairs {
      ['SELECT * FROM t LEFT "a" "%1" JOIN t'] = 'LEFT "a" "%1"',
      ['SELECT * FROM (SELECT `id`+"x`y"+"id" FROM t) a, (SELECT `id`+"x`y"+"id" FROM t) a'] =
        '+"x`y"+"id"',
    } do
      assert.equal(ending, live.fails("sql", conn:fetch(sql)).message:sub(-#ending))
    end
  end)

  it("is still a string in the schema", function()
    local view = [[CREATE VIEW v AS SELECT "text" AS "a"]]
    assert(conn:execute(view))
    assert.equal(view, conn:fetchval "SELECT sql FROM sqlite_schema WHERE name = 'v'")
    assert.equal("text", conn:fetchval [[SELECT "a" FROM "v"]])
  end)

  it("is still a string for other drivers' interfaces", function()
    local other = assert(luasql.dqlite():connect(server.address, server:options()))
    assert.equal("text", other:execute [[SELECT "text"]]:fetch())
    assert(other:execute [[CREATE TABLE a AS SELECT "text"]])
    other:close()
    for _, where in ipairs { server.address, assert(dqlite.cluster(server.address)) } do
      lsqlite3.configure(where, { min_size = 1 })
      local db = lsqlite3.open(conn.database)
      assert.equal(lsqlite3.OK, db:exec [[SELECT "text"; BEGIN; SELECT "text"; COMMIT]])
      db:close()
    end
  end)

  it("is a string only within the migration that allows it", function()
    local sql = [[UPDATE t SET id = id WHERE "state" = 'state']]
    local allowed = "-- dqlite: allow double-quoted strings\n" .. (sql .. ";"):rep(3)
    for _ = 1, 3 do assert(pool:execute(sql)) end
    rename()
    assert(dqlite.migrate(pool, { allowed }, { baseline = "none" }))
    unknown(pool:execute(sql))
    local _, err = dqlite.migrate(pool, { allowed, allowed .. (sql .. ";"):rep(3), sql })
    assert.matches("^migration 3, line 1: no such column: state.*add the comment", err.message)
  end)
end)
