-- What dqlite.luasql adds to LuaSQL. luasql_manual_spec.lua tests what both have.
local dqlite = require "dqlite"
local finalizers = require "spec.support.finalizers"
local live = require "spec.support.live"

live.each("dqlite.luasql on a server", function(server)
  local luasql = require "dqlite.luasql"
  local env, conn, other

  before_each(function()
    env = luasql.dqlite({ server.address }, live.patient { busy_timeout = 0 })
    conn, other = assert(env:connect(server.database)), server:connect()
    assert(conn:execute "CREATE TABLE t (a)")
  end)
  after_each(function()
    finalizers.collect() -- a connection cannot close while it has forgotten cursors
    conn:close()
  end)

  it("rejects writes in readOnlyMode, whatever SQL has run before", function()
    assert(conn:execute "INSERT INTO t VALUES (1)")
    local reader = assert(env:connect(server.database, nil, true))
    finally(function() reader:close() end)
    for _, before in ipairs { "PRAGMA foreign_keys = ON", "PRAGMA query_only = OFF",
      "PRAGMA main.'QUERY_ONLY'(0)", "EXPLAIN PRAGMA query_only = 0", "PRAGMA query_only = 0 wrong",
      "BEGIN", "PRAGMA query_only = 0", "COMMIT" } do
      local result, message = reader:execute(before)
      assert.is_true(result ~= nil or before:find "wrong" ~= nil, message)
      if type(result) == "table" then result:close() end
      for _, write in ipairs { "DELETE FROM t", "DROP TABLE t", "PRAGMA user_version = 7" } do
        assert.equal("SQLITE_READONLY", select(3, reader:execute(write)).name, before)
      end
    end
    assert(reader:setautocommit(false))
    assert(reader:execute "PRAGMA cache_size = 100")
    local cursor = assert(reader:execute "SELECT count(*) FROM t")
    assert.equal(1, cursor:fetch())
    cursor:close()
    assert(reader:commit())
    local writer = assert(env:connect(server.database, "user", "password"))
    assert.equal(1, writer:execute "DELETE FROM t")
    writer:close()
  end)

  it("waits for the write lock for locktimeout milliseconds, even beyond a call's time", function()
    local function settings(...)
      local made = assert(luasql.dqlite(server.address):connect(server.database, ...))
      local own = require "dqlite.util.class".state_of(made.handle).settings
      made:close()
      return { own.busy_timeout, own.timeout }
    end
    assert.same({ 5, 15 }, settings())
    assert.same({ 0, 15 }, settings(-1))
    assert.same({ 60, 70 }, settings "60000")
    assert.same({ 60, 30 }, settings(60000, false, { timeout = 30 }))
    local patient = luasql.dqlite(server.address, live.patient { busy_timeout = live.FOREVER })
    local hurried = assert(patient:connect(server.database, 200))
    finally(function() hurried:close() end)
    assert(other:begin "immediate")
    local seconds, err = live.timed(function()
      return select(3, hurried:execute "INSERT INTO t VALUES (1)")
    end)
    assert.equal("busy", err.kind)
    assert.is_true(seconds > 0.1, seconds)
  end)

  it("binds NaN as NULL, and lets the last of two equal names win", function()
    local params = { a = 0 / 0 }
    assert(conn:execute("INSERT INTO t VALUES (?), (?)", 0 / 0, 0 / 0))
    assert(conn:execute("INSERT INTO t VALUES (:a)", params))
    assert.is_number(params.a)
    assert(conn:execute("INSERT INTO t VALUES (?)", 0 / 0))
    local cursor = assert(conn:execute "SELECT 1 AS n, count(*) AS n FROM t WHERE a IS NULL")
    assert.same({ n = 4 }, cursor:fetch({}, "a"))
  end)

  it("rolls back even if a RELEASE or a failure has ended an earlier transaction", function()
    for _, last in ipairs { "RELEASE s", "INSERT OR ROLLBACK INTO t (rowid) VALUES (1), (1)" } do
      assert(conn:execute "SAVEPOINT s")
      conn:execute(last)
      assert(conn:setautocommit(false))
      assert(conn:execute "INSERT INTO t VALUES (1)")
      assert(conn:rollback())
      assert.equal(0, other:fetchval "SELECT count(*) FROM t")
      assert(conn:setautocommit(true))
    end
  end)

  it("finds the leader even if other nodes of its list are down", function()
    local source = ("127.0.0.1:1,%s/%s"):format(server.address, server.database)
    local one = assert(luasql.dqlite(nil, live.patient()):connect(source))
    assert.equal(1, one:execute "INSERT INTO t VALUES (7)")
    assert.equal(7, conn:execute("SELECT a FROM t"):fetch())
    one:close()
  end)

  it("reports the address to which it could not connect", function()
    local nobody, text, err = luasql.dqlite(nil, live.patient()):connect "127.0.0.1:1"
    assert.is_nil(nobody)
    assert.matches("^LuaSQL: .* at 127%.0%.0%.1:1$", text)
    assert.equal("connect", err.kind)
  end)

  it("does not block other writers while its transaction is empty or has only read", function()
    assert.is_true(conn:setautocommit(false))
    assert(other:execute "INSERT INTO t VALUES (1)")
    assert.equal(1, conn:execute("SELECT count(*) FROM t"):fetch())
    assert(other:execute "INSERT INTO t VALUES (2)")
    assert.equal(1, conn:execute("SELECT count(*) FROM t"):fetch()) -- as it was
    assert.is_true(conn:commit())
    assert(other:execute "INSERT INTO t VALUES (3)")
    assert.equal(3, conn:execute("SELECT count(*) FROM t"):fetch())
  end)

  it("can write after others have written, if its transaction begins with a write", function()
    assert.is_true(conn:setautocommit(false))
    assert(other:execute "INSERT INTO t VALUES (1)")
    assert.equal(1, conn:execute "UPDATE t SET a = 2")
    live.fails("busy", other:execute("INSERT INTO t VALUES (?)", { 3 },
      dqlite.options { busy_timeout = 0 }))
    assert.is_true(conn:commit())
    assert.same({ 2 }, other:fetchcol "SELECT a FROM t")
  end)

  it("takes the write lock at a BEGIN that names no mode", function()
    for text, kind in pairs { BEGIN = "busy", ["begin transaction;"] = "busy",
      ["BEGIN DEFERRED"] = false } do
      assert(conn:execute(text))
      local _, err = other:execute("INSERT INTO t VALUES (1)", dqlite.options { busy_timeout = 0 })
      assert.equal(kind, err and err.kind or false)
      assert(conn:commit())
    end
    assert.matches("syntax error", (select(2, conn:execute "BEGIN READ ONLY")))
  end)

  it("returns the error value when the database is busy", function()
    assert(other:begin())
    assert(other:execute "INSERT INTO t VALUES (1)")
    local answer, _, err = conn:execute "INSERT INTO t VALUES (2)"
    assert.is_nil(answer)
    assert.equal("busy", err.kind)
    assert.is_true(err.retryable)
    assert(other:rollback())
  end)

  it("returns blobs and large results", function()
    assert(conn:execute("INSERT INTO t VALUES (?)", dqlite.blob "a\0b"))
    local text, kind = conn:execute("SELECT a, typeof(a) FROM t"):fetch()
    assert.same({ "a\0b", "blob" }, { text, kind })
    local cur = assert(conn:execute [[
      WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 5000)
      SELECT n, 'row ' || n AS name FROM c]])
    assert.equal(5000, cur:numrows())
    local row, sum = cur:fetch({}, "a"), 0
    while row do
      sum = sum + row.n + #row.name
      row = cur:fetch(row, "a")
    end
    assert.equal(5000 * 5001 / 2 + 38893, sum)
  end)
end)
