-- executemany writes some INSERTs for many rows at once. The data and the results must be the same
-- as if the statement ran set by set in a transaction.

local dqlite = require "dqlite"
local live = require "spec.support.live"

local T = "CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE, b TEXT)"
local LOG = "CREATE TABLE log (id INTEGER PRIMARY KEY, x, y)"
local AB = "INSERT INTO t (a, b) VALUES (?, ?)"
local THREE = { { 1, "x" }, { 2, "y" }, { 3, "z" } }
local TWICE = { { 1, "x" }, { 2, "y" }, { 1, "z" }, { 4, "z" } }

local function trigger(when, body)
  return ("CREATE TRIGGER g %s ON t BEGIN %s; END"):format(when, body)
end

local function raise(action)
  return "SELECT RAISE(" .. action .. ") WHERE NEW.a = 3"
end

-- What each case creates; the statement; its sets.
local CASES = {
  ["plain"] = { T, AB, THREE },
  ["two sets with the same key"] = { T, AB, TWICE },
  ["NULL where it must not be"] =
    { "CREATE TABLE t (a NOT NULL, b)", AB, { { 1, 1 }, { dqlite.null, 2 }, { 3, 3 } } },
  ["a CHECK"] = { "CREATE TABLE t (a CHECK (a < 3), b)", AB, THREE },
  ["too few values"] = { T, AB, { { 1, "x" }, { 2 }, { 3, "z" } } },
  ["too many values behind a violation"] =
    { T, AB, { { 1, "x" }, { 1, "x" }, { 2, "x", "y" } } },
  ["a text for an INTEGER PRIMARY KEY"] =
    { T, "INSERT INTO t (id, a) VALUES (?, ?)", { { 1, 1 }, { "x", 2 } } },
  ["every type in columns of every affinity"] = {
    "CREATE TABLE t (a TEXT, b INTEGER, c REAL, d NUMERIC, e BLOB, f)",
    "INSERT INTO t VALUES (?, ?, ?, ?, ?, ?)",
    { { 1, 1, 1, 1, 1, 1 }, { "1", "1", "1", "1", "1", "1" }, { 1.5, 1.5, 1.5, 1.5, 1.5, 1.5 },
      { "1.0", "1.0", "1.0", "1.0", "1.0", "1.0" }, { true, true, true, true, true, true },
      { dqlite.blob "1", dqlite.blob "1", dqlite.blob "1", dqlite.blob "1", dqlite.blob "1",
        dqlite.blob "1" }, { n = 6 } },
  },
  ["a STRICT table"] =
    { "CREATE TABLE t (a INTEGER, b TEXT) STRICT", AB, { { 1, 1 }, { "2", "x" }, { "x", 2 } } },
  ["WITHOUT ROWID"] =
    { "CREATE TABLE t (a PRIMARY KEY, b) WITHOUT ROWID", AB, { { 2, 2 }, { 1, 1 }, { 2, 3 } } },
  ["AUTOINCREMENT"] = { "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE, b)",
    "INSERT OR IGNORE INTO t (a, b) VALUES (?, ?)", TWICE },
  ["generated columns and defaults"] =
    { "CREATE TABLE t (a, b, c AS (a || b), d AS (a + 1) STORED, e DEFAULT 7)", AB, THREE },
  ["a default that counts changes"] = { "CREATE TABLE t (a, b, c DEFAULT (total_changes()),"
    .. "d DEFAULT (changes()), e DEFAULT (last_insert_rowid()))", AB, THREE },
  ["a quoted name"] = { 'CREATE TABLE "a ""?"" (" (a, "VALUES (?")',
    'INSERT INTO "a ""?"" (" (a, "VALUES (?") VALUES (?, ?)', THREE },
  ["comments"] = { T, "INSERT /* ? */ INTO t -- VALUES (?)\n (a, b) VALUES (? /* , ? */, ?) -- ?",
    THREE },

  ["OR IGNORE"] = { T, "INSERT OR IGNORE INTO t (a, b) VALUES (?, ?)", TWICE },
  ["OR REPLACE"] = { T, "INSERT OR REPLACE INTO t (a, b) VALUES (?, ?)", TWICE },
  ["OR ABORT"] = { T, "INSERT OR ABORT INTO t (a, b) VALUES (?, ?)", TWICE },
  ["OR FAIL"] = { T, "INSERT OR FAIL INTO t (a, b) VALUES (?, ?)", TWICE },
  ["OR ROLLBACK"] = { T, "INSERT OR ROLLBACK INTO t (a, b) VALUES (?, ?)", TWICE },
  ["REPLACE"] = { T, "REPLACE INTO t (a, b) VALUES (?, ?)", TWICE },
  ["DO NOTHING"] = { T, AB .. " ON CONFLICT DO NOTHING", TWICE },
  ["DO UPDATE"] = { T, AB .. " ON CONFLICT (a) DO UPDATE SET b = b || excluded.b", TWICE },
  ["DO UPDATE that reads the table"] =
    { T, AB .. " ON CONFLICT (a) DO UPDATE SET b = (SELECT count(*) FROM t)",
      { { 1, 1 }, { 1, 1 }, { 2, 2 }, { 3, 3 }, { 1, 1 } } },
  ["DO UPDATE WHERE a IN a table"] =
    { T, AB .. " ON CONFLICT (a) DO UPDATE SET b = a IN t_a WHERE true", TWICE,
      "CREATE VIEW t_a AS SELECT a + 1 FROM t" },

  ["a subquery that reads the table"] = { T,
    "INSERT INTO t (a, b) VALUES (?, (SELECT count(*) FROM t))", { { 1 }, { 2 }, { 3 } } },
  ["IN, which reads the table"] = { T, "INSERT INTO t (a, b) VALUES (?, ? IN t_a)",
    { { 1, 1 }, { 2, 1 }, { 3, 9 } }, "CREATE VIEW t_a AS SELECT a FROM t" },
  ["SELECT"] = { T, "INSERT INTO t (a, b) SELECT ?, count(*) FROM t", { { 1 }, { 2 } } },
  ["WITH"] = { T, "WITH c AS (SELECT count(*) AS n FROM t) INSERT INTO t (a, b)"
    .. " SELECT ?, n FROM c", { { 1 }, { 2 } } },
  ["VALUES in VALUES"] =
    { T, "INSERT INTO t (a, b) VALUES (?, (VALUES (last_insert_rowid())))", { { 1 }, { 2 } } },
  ["functions that count"] = { T, "INSERT INTO t (a, b) VALUES (?, changes() || ',' ||"
    .. "\"total_changes\"() || ',' || last_insert_rowid())", { { 1 }, { 2 }, { 3 } } },
  ["DEFAULT VALUES"] = { T, "INSERT INTO t DEFAULT VALUES", { {}, {}, {} } },
  ["no parameter"] = { T, "INSERT INTO t (b) VALUES (1)", { {}, {} } },
  ["several rows"] = { T, "INSERT INTO t (a) VALUES (?), (?)", { { 1, 2 }, { 3, 4 }, { 5, 1 } } },
  ["parameters by number"] = { T, "INSERT INTO t (a, b) VALUES (?2, ?1)", THREE },
  ["parameters by name"] = { T, "INSERT INTO t (a, b) VALUES (:a, $b || :a)",
    { { a = 1, b = 2 }, { a = 2, b = 3 }, { a = 1, b = 4 } } },
  ["numbers in order"] = { T, "INSERT INTO t (a, b) VALUES (?1, ?2)", TWICE },
  ["only names"] = { T, "INSERT INTO t (b, a) VALUES (:b, @a)",
    { { a = 1, b = 2, c = 3 }, { 4, 5 }, { ["@a"] = 2, b = dqlite.null } } },
  ["a name in the conflict clause"] = { T,
    "INSERT INTO t (a, b) VALUES (:a, :b) ON CONFLICT DO UPDATE SET b = :b || b", TWICE },
  ["a missing name"] =
    { T, "INSERT INTO t (a, b) VALUES (:a, :b)", { { a = 1, b = 2 }, { a = 2 } } },
  ["a repeated name"] = { T, "INSERT INTO t (a, b) VALUES (:a, :a)", { { a = 1 }, { a = 2 } } },
  ["a repeated name, and a gap"] =
    { T, "INSERT INTO t (a, b, id) VALUES (:a, :a, ?3)", { { 1, 2, 3 }, { 4, 5, 6 } } },
  ["no such column"] = { T, "INSERT INTO t (c) VALUES (?)", { { 1 }, { 2 } } },
  ["no such table"] = { T, "INSERT INTO u VALUES (?)", { { 1 }, { 2 } } },
  ["too few columns"] = { T, "INSERT INTO t VALUES (?)", { { 1 }, { 2 } } },

  ["a trigger that counts"] = { T, AB, THREE, LOG, trigger("AFTER INSERT",
    "INSERT INTO log (x, y) VALUES (changes(), last_insert_rowid())") },
  ["a trigger that counts by way of a view"] = { T, AB, THREE, LOG,
    "CREATE VIEW counts AS SELECT total_changes(), changes()",
    trigger("BEFORE INSERT", "INSERT INTO log (x, y) SELECT * FROM counts") },
  ["a trigger that reads the table"] = { T, AB, THREE, LOG, trigger("BEFORE INSERT",
    "INSERT INTO log (x, y) SELECT count(*), NEW.a FROM t") },
  ["a trigger that inserts into the same table"] = { T, AB, THREE, trigger("AFTER INSERT",
    "INSERT OR IGNORE INTO t (a, b) VALUES (NEW.a + 1, 'more')") },
  ["a trigger that deletes"] =
    { T, AB, THREE, trigger("AFTER INSERT", "DELETE FROM t WHERE a < NEW.a") },
  ["a temporary trigger"] = { T, AB, THREE, LOG,
    (trigger("AFTER INSERT", "INSERT INTO log (x) VALUES (changes())"):gsub("TR", "TEMP TR", 1)) },
  ["RAISE(ABORT)"] = { T, AB, THREE, trigger("BEFORE INSERT", raise "ABORT, 'no'") },
  ["RAISE(ROLLBACK)"] = { T, AB, THREE, trigger("BEFORE INSERT", raise "ROLLBACK, 'no'") },
  ["RAISE(IGNORE)"] = { T, AB, THREE, trigger("BEFORE INSERT", raise "IGNORE") },
  ["a view"] = { T, "INSERT INTO v VALUES (?)", { { 1 }, { 2 }, { 1 } },
    "CREATE VIEW v AS SELECT a FROM t", "CREATE TRIGGER g INSTEAD OF INSERT ON v"
      .. " BEGIN INSERT INTO t (a, b) VALUES (NEW.a, changes()); END" },
  ["a view without a trigger"] =
    { T, "INSERT INTO v VALUES (?)", { { 1 }, { 2 } }, "CREATE VIEW v AS SELECT a FROM t" },
  ["a temporary table of the same name"] =
    { T, AB, TWICE, "CREATE TEMP TABLE t (a, b, c DEFAULT (changes()))" },
  ["a full-text index #fts5"] = { "CREATE VIRTUAL TABLE t USING fts5 (a, b)",
    "INSERT INTO t (rowid, a) VALUES (?, ?)", { { 1, "x" }, { 2, "y" }, { 1, "z" } } },

  ["ON CONFLICT IGNORE in the table"] =
    { "CREATE TABLE t (a UNIQUE ON CONFLICT IGNORE, b)", AB, TWICE },
  ["ON CONFLICT REPLACE in the table"] =
    { "CREATE TABLE t (a UNIQUE ON CONFLICT REPLACE, b)", AB, TWICE },
  ["ON CONFLICT ROLLBACK in the table"] =
    { "CREATE TABLE t (a UNIQUE ON CONFLICT ROLLBACK, b)", AB, TWICE },

  ["a foreign key"] = { "CREATE TABLE t (a REFERENCES p, b)", AB, THREE,
    "CREATE TABLE p (id INTEGER PRIMARY KEY)", "INSERT INTO p VALUES (1), (3)" },
  ["a deferred foreign key"] = { "CREATE TABLE t (a REFERENCES p DEFERRABLE INITIALLY DEFERRED, b)",
    AB, THREE, "CREATE TABLE p (id INTEGER PRIMARY KEY)", "INSERT INTO p VALUES (1), (3)" },
  ["a foreign key to a later row"] = { "CREATE TABLE t (a INTEGER PRIMARY KEY, b REFERENCES T)",
    AB, { { 1, 1 }, { 2, 3 }, { 3, 1 } } },
  ["REPLACE of a row that another table refers to"] = {
    "CREATE TABLE t (a INTEGER PRIMARY KEY, b UNIQUE)", "REPLACE INTO t VALUES (?, ?)",
    { { 5, "x" }, { 1, "y" } }, "CREATE TABLE c (t REFERENCES t)",
    "INSERT INTO t VALUES (1, 'x')", "INSERT INTO c VALUES (1)" },
}

-- Returns a result, or the fields of an error that must be the same.
local function told(answer, err)
  if answer then return { rows = answer.rows_affected } end
  local message = require "dqlite.error".sqlite_message(err) -- the databases differ
  return { kind = err.kind, code = err.code, message = message, index = err.index }
end

local function set_by_set(conn, text, list)
  local total = 0
  assert(conn:begin())
  for i, set in ipairs(list) do
    local answer, err = conn:execute(text, set)
    if not answer then
      conn:rollback()
      err.index = i
      return nil, err
    end
    total = total + answer.rows_affected
  end
  local done, err = conn:commit()
  if done then return { rows_affected = total } end
  conn:rollback()
  return nil, err
end

-- Returns every table, with its values in SQL notation, which shows their types.
local function contents(conn)
  local tables = {}
  for _, name in ipairs(assert(conn:fetchcol [[SELECT name FROM sqlite_schema
    WHERE type = 'table' AND sql NOT LIKE '%VIRTUAL%' ORDER BY name]])) do
    local columns = assert(conn:fetchval([[SELECT group_concat('quote("' ||
      replace(name, '"', '""') || '")', ' || '','' || ') FROM pragma_table_xinfo(?)]], name))
    tables[name] = assert(conn:fetchcol(
      ('SELECT %s FROM "%s" ORDER BY 1'):format(columns, (name:gsub('"', '""')))))
  end
  return tables
end

live.each("executemany has the same effect as running set by set:", function(server)
  local function run(case, way)
    local conn = server:connect { database = live.database() }
    for i, sql in ipairs(case) do
      if i ~= 2 and i ~= 3 then assert(conn:execute(sql)) end
    end
    local outcome = told(way(conn, case[2], case[3]))
    assert.is_false(conn:in_transaction())
    return { outcome = outcome, contents = contents(conn) }
  end

  it("a default may differ for each row", function()
    local conn = server:connect()
    assert(conn:execute "CREATE TABLE t (a, b DEFAULT (random()) UNIQUE)")
    assert.same({ rows_affected = 3 },
      conn:executemany("INSERT INTO t (a) VALUES (?)", { { 1 }, { 2 }, { 3 } }))
  end)

  for name, case in pairs(CASES) do
    it(name, function()
      local expected = run(case, set_by_set)
      assert.same(expected, run(case, function(conn, text, list)
        return conn:executemany(text, list)
      end))
      assert.same(expected, run(case, function(conn, text, list)
        return conn:executemany(text, coroutine.wrap(function() -- never sent as an atomic list
          for _, set in ipairs(list) do coroutine.yield(set) end
        end))
      end))
      assert.same(expected, run(case, function(conn, text, list)
        local statement, err = conn:prepare(text)
        if not statement then err.index = 1 end
        if not statement then return nil, err end
        return statement:executemany(list)
      end))
    end)
  end
end)
