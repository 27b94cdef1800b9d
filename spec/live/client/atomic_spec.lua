-- Lists of statements that run as one transaction: in a group on our nodes, else by the fallback.
-- Tags: #quick
local dqlite = require "dqlite"
local live = require "spec.support.live"

local INSERT, ALL = "INSERT INTO t VALUES (?)", "SELECT a FROM t ORDER BY a"
local NO_ROW = "DQLITE_CONSTRAINT_REQUIRED"

live.each("atomic", function(server)
  local conn, other

  before_each(function()
    conn, other = server:connect(), server:connect { busy_timeout = 0 }
    assert(conn:execute "CREATE TABLE t (a INTEGER UNIQUE)")
  end)

  local function fails_in_the_middle(name, entry, opts)
    local results, err = conn:atomic({ { INSERT, 1 }, entry, { INSERT, 3 } }, opts)
    assert.is_nil(results)
    assert.same({ name, 2, entry[1], false, false },
      { err.name or err.kind, err.index, err.sql, err.ambiguous, err.retryable })
    live.left(conn, other, {})
  end

  it("returns what fetch or execute would, with each form of parameters", function()
    assert.same({
      {},
      { rows_affected = 1, last_insert_id = 1 },
      { rows_affected = 2, last_insert_id = 3 },
      { rows_affected = 2 },
      { { a = 6, id = 3 } },
    }, conn:atomic {
      { ALL, required = false },
      { INSERT, 5, required = true },
      { "INSERT INTO t VALUES (:a), (:b)", params = { a = 6, b = 7 } },
      { "DELETE FROM t WHERE a IN (?)", dqlite.list { 5, 7 } },
      { "SELECT *, last_insert_rowid() id FROM t WHERE ? IS NULL", n = 1, required = true },
    })
    live.left(conn, other, { 6 })
  end)

  it("reports last_insert_id only if the statement has assigned one", function()
    assert(conn:execute "CREATE TABLE u (a PRIMARY KEY) WITHOUT ROWID")
    fails_in_the_middle("SQLITE_CONSTRAINT_UNIQUE", { INSERT, 1 })
    assert.same({ { rows_affected = 1, last_insert_id = 1 }, { rows_affected = 1 }, { { a = 1 } } },
      conn:atomic { { INSERT, 1 }, { "INSERT INTO u VALUES (1)" }, { ALL } })
  end)

  it("applies nothing if a statement fails, or a required one has no row", function()
    fails_in_the_middle(NO_ROW, { "UPDATE t SET a = 2 WHERE a = 9", required = true })
    fails_in_the_middle(NO_ROW, { "SELECT a FROM t WHERE a = 9", required = true })
    fails_in_the_middle(NO_ROW, { "INSERT OR IGNORE INTO t VALUES (1)", required = true })
    fails_in_the_middle("SQLITE_CONSTRAINT_UNIQUE", { "INSERT OR FAIL INTO t VALUES (2), (1)" })
    fails_in_the_middle("SQLITE_ERROR", { "DELETE FROM missing" })
    fails_in_the_middle("policy", { "VALUES (1), (2)" }, { max_rows = 1 })
    fails_in_the_middle("policy", { "SELECT zeroblob(2000)" }, { max_result_bytes = 1000 })
  end)

  it("runs no statement after one that has rolled the transaction back", function()
    fails_in_the_middle("SQLITE_CONSTRAINT_UNIQUE", { "INSERT OR ROLLBACK INTO t VALUES (1)" })
    assert(conn:execute "CREATE TABLE u (a NOT NULL ON CONFLICT ROLLBACK)")
    fails_in_the_middle("SQLITE_CONSTRAINT_NOTNULL", { "INSERT INTO u VALUES (NULL)" })
  end)

  it("runs no statement after one that has failed with SQLITE_FULL", function()
    assert(conn:script [[CREATE TABLE u (id INTEGER PRIMARY KEY AUTOINCREMENT);
      INSERT INTO u VALUES (9223372036854775807)]])
    fails_in_the_middle("SQLITE_FULL", { "INSERT INTO u VALUES (NULL)" })
    live.fill_free_pages(conn)
    assert(conn:fetch "PRAGMA max_page_count = 10")
    fails_in_the_middle("SQLITE_FULL", { INSERT, ("x"):rep(60000) })
  end)

  it("runs no statement of a long list after its transaction has ended", function()
    local function fails_in_long_list(name, ...)
      local list = { { INSERT, 1 }, ... }
      for a = 3, 300 do list[#list + 1] = { INSERT, a } end
      local _, err = conn:atomic(list)
      assert.same({ name, 2, false }, { err.name, err.index, err.ambiguous })
      live.left(conn, other, {})
    end
    assert(conn:script [[CREATE TABLE u (id INTEGER PRIMARY KEY AUTOINCREMENT);
      INSERT INTO u VALUES (9223372036854775807)]])
    for _, read in ipairs { {}, { { ALL } } } do
      fails_in_long_list("SQLITE_FULL", { "INSERT INTO u VALUES (NULL)" }, read[1])
      fails_in_long_list("SQLITE_CONSTRAINT_UNIQUE", { INSERT, 1 }, read[1])
      fails_in_long_list("SQLITE_CONSTRAINT_UNIQUE", { "INSERT OR ROLLBACK INTO t VALUES (1)" },
        read[1])
    end
    for _, kind in ipairs { "TEMP TABLE", "TABLE" } do
      assert(conn:execute("CREATE " .. kind .. " v (a NOT NULL ON CONFLICT ROLLBACK)"))
      fails_in_long_list("SQLITE_CONSTRAINT_NOTNULL", { "INSERT INTO v VALUES (NULL)" })
      assert(conn:execute "DROP TABLE v")
    end
  end)

  it("checks deferred foreign keys at its end", function()
    assert(conn:execute "CREATE TABLE child (a REFERENCES t (a) DEFERRABLE INITIALLY DEFERRED)")
    local orphan = { "INSERT INTO child VALUES (2)" }
    assert.is_nil(live.fails("constraint", conn:atomic { orphan, { INSERT, 1 } }).index)
    assert(conn:atomic { orphan, { INSERT, 2 } })
    live.left(conn, other, { 2 })
  end)

  it("is undone alone inside a transaction, which it fails like any statement", function()
    assert(conn:transaction(function()
      assert(conn:atomic { { INSERT, 1 } })
      assert.equal(2, live.fails("constraint", conn:atomic { { INSERT, 2 }, { INSERT, 1 } }).index)
      assert.same({}, other:fetch(ALL))
    end, { on_error = "commit" }))
    live.fails("constraint", conn:transaction(function()
      conn:execute(INSERT, 2)
      conn:atomic { { "DELETE FROM t WHERE 0", required = true } }
    end))
    assert(conn:execute "BEGIN")
    assert(conn:atomic { { INSERT, 3 } })
    assert(conn:rollback())
    live.fails("policy",
      conn:transaction(function() conn:atomic { { INSERT, 4 } } end, { mode = "read" }))
    live.fails("constraint", conn:transaction(function()
      conn:atomic { { "INSERT OR ROLLBACK INTO t VALUES (1)" } }
      conn:atomic { { INSERT, 5 } }
    end))
    live.left(conn, other, { 1 })
  end)

  it("needs the write lock only if it writes", function()
    assert(conn:begin())
    local err = live.fails("busy", other:atomic { { ALL }, { INSERT, 1 } })
    assert.same({ true, false }, { err.retryable, err.ambiguous, err.index })
    assert.same({ {}, {} }, other:atomic { { ALL }, { ALL } })
  end)

  it("takes options for one call", function()
    local opts = dqlite.options { arrays = true, null = false, consistency = "linearizable" }
    assert.same({ { false } }, conn:atomic({ { INSERT, n = 1 }, { ALL } }, opts)[2])
    assert.same({ { { false } } }, conn:atomic({ { ALL } }, opts))
    assert.same({ {} }, conn:fetch(ALL))
  end)

  it("raises on a strict connection", function()
    local strict = conn:strict()
    assert.matches(NO_ROW, live.raises(function() strict:atomic { { ALL, required = true } } end))
  end)

  it("reports each statement to on_event, with the outcome of the list", function()
    local seen = {}
    conn = server:connect { slow_query = 3600, on_event = function(event)
      seen[#seen + 1] = event.sql and { event.name, event.sql, event.error }
    end }
    seen = {}
    local _, err = conn:atomic { { ALL, required = true }, { INSERT, 1 } }
    assert.same({ { "query_start", ALL }, { "query_start", INSERT },
      { "query_end", ALL, err }, { "query_end", INSERT, err } }, seen)
  end)

  it("invalidates a pool's cached reads, and cannot change its connections", function()
    local pool = assert(dqlite.create_pool(server.address, server:options()))
    finally(function() pool:close() end)
    local cached = dqlite.options { max_age = 3600 }
    assert.same({}, pool:fetchcol(ALL, cached))
    assert(pool:atomic { { INSERT, 1 }, { ALL } })
    assert.same({ 1 }, pool:fetchcol(ALL, cached))
    live.raises(function() pool:atomic { { "CREATE TEMP TABLE own (a)" } } end)
  end)
end)
