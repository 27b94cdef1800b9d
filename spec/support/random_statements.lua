--- Random statements for spec/live/node/serializability_spec.lua: ordinary writes, and everything
-- that
-- could tell a shared commit from a commit of its own.
local statements = {}

statements.SCHEMA = {
  [[CREATE TABLE t (id INTEGER PRIMARY KEY, u UNIQUE, n NOT NULL DEFAULT 0 CHECK (n >= 0), v,
    due DATE, flag BOOLEAN)]],
  [[CREATE TABLE child (now REFERENCES t ON DELETE CASCADE,
    later REFERENCES t DEFERRABLE INITIALLY DEFERRED)]],
  "CREATE TABLE log (id INTEGER PRIMARY KEY AUTOINCREMENT, what)",
  "CREATE TABLE keyed (k TEXT PRIMARY KEY, n INTEGER) STRICT, WITHOUT ROWID",
  "CREATE TABLE raising (how, n)",
  "CREATE VIRTUAL TABLE words USING fts5 (w)",
  [[CREATE TRIGGER raises BEFORE INSERT ON raising BEGIN
    INSERT INTO log (what) VALUES (new.how);
    SELECT CASE new.how WHEN 'abort' THEN RAISE(ABORT, 'raised abort')
      WHEN 'fail' THEN RAISE(FAIL, 'raised fail') WHEN 'ignore' THEN RAISE(IGNORE)
      WHEN 'rollback' THEN RAISE(ROLLBACK, 'raised rollback') END;
  END]],
  [[CREATE TRIGGER recurses AFTER INSERT ON raising WHEN new.n > 0 BEGIN
    INSERT INTO raising VALUES ('again', new.n - 1);
  END]],
  "INSERT INTO t (u, v) VALUES (1, 'a'), (2, 'A'), (3, 'b')",
}

--- Queries for the contents of the database.
statements.CONTENTS = {
  "SELECT id, u, n, quote(substr(v, 1, 20)), length(v), +due, +flag FROM main.t",
  "SELECT rowid, now, later FROM child",
  "SELECT id, what FROM main.log",
  "SELECT k, n FROM keyed",
  "SELECT rowid, how, n FROM raising",
  "SELECT rowid, w FROM words",
  "SELECT name, seq FROM sqlite_sequence",
  "SELECT name FROM sqlite_schema ORDER BY name",
}

statements.COUNTERS = "SELECT changes(), total_changes(), last_insert_rowid()"

--- A query for the state of one connection. Its `log` may be a temporary table.
statements.CONNECTION_STATE = statements.COUNTERS
  .. ", (SELECT group_concat(id || ':' || quote(what)) FROM log)"

local NUMBERS = "WITH RECURSIVE c (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT %d) "

-- $key is one of few numbers, so that writes collide; $new is never the same twice. The other
-- placeholders are in CHOICES. The value of `?` is a text of a random size.
local ORDINARY = {
  "INSERT INTO t (u) VALUES ($new)",
  "INSERT INTO t (u, v) VALUES ($key, $value)",
  "INSERT INTO t (u) VALUES ($new), ($new) RETURNING id, u",
  "INSERT INTO log (what) VALUES ($new)",
  "UPDATE t SET n = n + $key WHERE id <= $key",
  "UPDATE t SET n = n + 1 WHERE u = $key RETURNING id, n",
  "DELETE FROM t WHERE id = $key",
  "DELETE FROM log WHERE id >= $key",
  "REPLACE INTO keyed VALUES ($key, $new)",
}

local ODD = {
  "INSERT $or INTO t (u) VALUES ($new), ($key), ($new)",
  "INSERT $or INTO t (u, n) VALUES ($new, 1), ($new, $invalid)",
  "INSERT $or INTO t (id) VALUES ($key)",
  "INSERT $or INTO t (u) VALUES ($new), ($key) RETURNING id",
  "UPDATE $or t SET n = n - 1",
  "UPDATE $or t SET u = u + 1 WHERE u < 9",
  "INSERT $or INTO keyed VALUES ($new, 1), ($key, 2)",
  "INSERT INTO keyed VALUES ($new, 1), ($new, 'text')",
  "INSERT INTO t (u) VALUES ($key) ON CONFLICT (u) DO UPDATE SET n = n + 1",
  "INSERT INTO t (u) VALUES ($key) ON CONFLICT DO NOTHING",
  "INSERT INTO keyed VALUES ($key, 1) ON CONFLICT DO UPDATE SET n = n + 1 RETURNING n",
  "INSERT INTO raising VALUES ('first', 0), ($raise, 0), ('last', 0)",
  "INSERT INTO raising VALUES ($raise, 0)",
  "INSERT INTO raising VALUES ('recursive', 3)",
  "INSERT INTO child (now) VALUES (1), ($key)",
  "INSERT INTO child (later) VALUES ($key)",
  "UPDATE child SET later = $key",
  "INSERT INTO t (v) VALUES ($value), ($value) RETURNING v, typeof(v)",
  "INSERT INTO t (due, flag) VALUES ('2020-01-02', 1), (5, 0), (NULL, NULL) RETURNING due, flag",
  "DELETE FROM t WHERE id > $key + 2 RETURNING id, u",
  "DELETE FROM t WHERE 0 RETURNING id",
  "DELETE FROM child",
  NUMBERS:format(20) .. "INSERT INTO child (now) SELECT NULL FROM c RETURNING hex(zeroblob($size))",
  NUMBERS:format(6000) .. "INSERT INTO log (what) SELECT sum(i) FROM c",
  "INSERT INTO t (v) VALUES (?)",
  "INSERT INTO log (what) VALUES (length('$text'))",
  "INSERT INTO log (what) VALUES ($counter)",
  "INSERT INTO log (what) VALUES ($counter), ($counter) RETURNING what",
  "UPDATE t SET v = $counter WHERE id <= $key",
  "INSERT INTO log (what) VALUES ($new), (abs(-9223372036854775807 - 1))",
  "INSERT INTO t (id) VALUES (NULL), ('text')",
  "INSERT INTO log (what) SELECT count(*) FROM t WHERE v LIKE 'a'",
  "INSERT INTO words VALUES ('word$key word$key')",
  "DELETE FROM words WHERE words MATCH 'word$key'",
  "INSERT INTO extra VALUES ($new)",
}

-- These change the schema or the connection, or only read.
local OTHER = {
  "PRAGMA foreign_keys = OFF",
  "PRAGMA recursive_triggers = ON",
  "PRAGMA ignore_check_constraints = ON",
  "PRAGMA case_sensitive_like = ON",
  "PRAGMA query_only = ON",
  "CREATE TEMP TABLE IF NOT EXISTS log (id INTEGER PRIMARY KEY, what)",
  [[CREATE TEMP TRIGGER IF NOT EXISTS own AFTER INSERT ON main.t
    BEGIN INSERT INTO log (what) VALUES (-new.id); END]],
  "CREATE TABLE IF NOT EXISTS extra (a)",
  "CREATE INDEX IF NOT EXISTS by_now ON child (now)",
  "SELECT count(*), sum(n) FROM t",
  "SELECT rowid FROM words WHERE words MATCH 'word$key'",
}

-- For Generator:triggers. The view `counters` hides the functions from a statement's text.
local WATCHED_SCHEMA = {
  "CREATE TABLE watched (k, v DEFAULT (changes()))",
  "CREATE VIEW counters AS SELECT changes() AS last, total_changes() AS total",
  "CREATE VIEW watched_view AS SELECT k, v FROM watched",
}

local TRIGGER_EVENTS = { "BEFORE INSERT ON watched", "AFTER INSERT ON watched",
  "AFTER UPDATE ON watched", "AFTER DELETE ON watched", "INSTEAD OF INSERT ON watched_view" }

local TRIGGER_STEPS = {
  "INSERT INTO log (what) VALUES ($spelled);",
  "UPDATE t SET n = n + 1 WHERE id > $key; INSERT INTO log (what) VALUES ($spelled);",
  "DELETE FROM keyed WHERE 0; INSERT INTO log (what) SELECT $new WHERE $spelled = 0;",
  "INSERT INTO raising VALUES ('nested', 0);",
  "UPDATE watched SET v = $spelled WHERE k = $key;",
}

local WATCHED = {
  "INSERT INTO watched (k) VALUES ($key)",
  "INSERT INTO watched VALUES ($key, 0), ($key, $spelled)",
  "INSERT INTO watched_view VALUES ($key, $spelled)",
  "UPDATE watched SET v = 1 WHERE k <= $key",
  "DELETE FROM watched WHERE k = $key",
}

local SIZES = { 10, 3000, 70000 } -- bytes

local CHOICES = {
  key = { 1, 2, 3, 4, 5, 6 },
  size = { 10, 3000 },
  ["or"] = { "", "", "OR ROLLBACK", "OR FAIL", "OR IGNORE", "OR REPLACE" },
  invalid = { "-1", "NULL" },
  raise = { "'abort'", "'fail'", "'ignore'", "'rollback'" },
  counter = { "changes()", "total_changes()", "last_insert_rowid()" },
  spelled = { "changes()", 'CHANGES /**/ ( )', '"changes"()', "total_changes()",
    "last_insert_rowid()", "(SELECT last FROM counters)", "(SELECT total FROM counters)" },
  value = { "NULL", "-7", "1099511627776", "1.5", "2.0", "''", "'a'", "'é'", "x''", "x'00ff'" },
}

local Generator = {}
Generator.__index = Generator

--- Makes a generator.
-- @tparam table random of spec.support.random
function statements.new(random)
  return setmetatable({ random = random, last_new = 100 }, Generator)
end

local function some_text(self)
  return ("x"):rep(self.random:pick(SIZES))
end

local function fill(self, name)
  if name == "text" then return some_text(self) end
  if name ~= "new" then return self.random:pick(CHOICES[name]) end
  self.last_new = self.last_new + 1
  return self.last_new
end

-- Returns a statement in the form of an entry of a pipeline.
local function one_of(self, templates)
  local sql = self.random:pick(templates):gsub("%$(%l+)", function(name)
    return fill(self, name)
  end)
  return { sql, sql:find "?" and some_text(self) or nil }
end

Generator.one_of = one_of

--- Returns statements that add random triggers to SCHEMA. Later writes often fire them.
function Generator:triggers()
  local list = {}
  for i, sql in ipairs(WATCHED_SCHEMA) do list[i] = sql end
  for i, event in ipairs(TRIGGER_EVENTS) do
    local condition, steps = one_of(self, { "", "", "WHEN $spelled % 2 = 0" })[1], {}
    for j = 1, self.random:upto(3) do steps[j] = one_of(self, TRIGGER_STEPS)[1] end
    list[#list + 1] = ("CREATE TRIGGER random%d %s %s BEGIN %s END"):format(i, event, condition,
      table.concat(steps, " "))
  end
  self.has_triggers = true
  return list
end

local function write(self)
  if self.has_triggers and self.random:chance(0.4) then return one_of(self, WATCHED) end
  return one_of(self, self.random:chance(0.4) and ORDINARY or ODD)
end

--- Returns a list with one statement.
function Generator:single()
  return { self.random:chance(0.1) and one_of(self, OTHER) or write(self) }
end

--- Returns a list of two or three writes.
function Generator:pipeline()
  local list, length = {}, 1 + self.random:upto(2)
  while #list < length do
    local entry = write(self)
    if not entry[1]:find "OR FAIL" then list[#list + 1] = entry end -- which pipelines refuse
  end
  return list
end

--- Returns the statements of a short transaction.
function Generator:transaction()
  return { { "BEGIN IMMEDIATE" }, one_of(self, ORDINARY), one_of(self, ORDINARY),
    { self.random:pick { "COMMIT", "COMMIT", "ROLLBACK" } } }
end

return statements
