--- Random lists for `atomic`. They mix the statements of spec/support/random_statements.lua with
-- reads, all forms of parameters, schema changes and mistakes.
local dqlite = require "dqlite"
local statements = require "spec.support.random_statements"

local lists = {}

local READS = {
  "SELECT id, u, n FROM t WHERE id >= $key ORDER BY id LIMIT 9",
  "SELECT * FROM t WHERE u = $key",
  "SELECT * FROM keyed",
  "SELECT due, flag FROM t ORDER BY due DESC, id LIMIT 3",
  "SELECT count(*), max(id) FROM log",
  "SELECT $value AS a, $value AS b",
  "VALUES ($key), ($value)",
  "/* INSERT */ WITH c (x) AS (SELECT sum(n) FROM t) SELECT x FROM c; -- end",
  "SELECT rowid FROM words WHERE words MATCH 'word$key'",
}

local ODD_READS = {
  "SELECT hex(zeroblob($size * 12)) AS large",
  "WITH RECURSIVE c (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT $size) SELECT i FROM c",
  "SELECT length('$text') AS a, ? AS b",
  "SELECT abs(-9223372036854775807 - (id = $key)) > 0 FROM t ORDER BY id",
  "SELECT * FROM extra",
  "SELECT missing FROM t",
  "SELECT name FROM pragma_table_info('extra')",
  "PRAGMA user_version",
}

local WRITES = {
  "INSERT INTO t (id, u) VALUES ($new, $key) ON CONFLICT (u) DO UPDATE SET n = n + 1",
  "INSERT OR IGNORE INTO t (id) VALUES ($key)",
  "UPDATE t SET n = n - 1 WHERE id = $key AND n > 0",
  "UPDATE t SET n = n WHERE 0",
  "INSERT INTO inbox VALUES ($new)",
  "INSERT INTO words VALUES ('word$key')",
}

local ODD_WRITES = {
  "CREATE TABLE extra (a)",
  "ALTER TABLE extra ADD COLUMN c$key DEFAULT $key",
  "DROP TABLE IF EXISTS extra",
  "INSERT INTO extra DEFAULT VALUES RETURNING *",
  "UPDATE t SET n = n + 1 WHERE id = $key RETURNING *",
  "PRAGMA user_version = $key",
  "INSERT INTO t VALUES (",
  "UPDATE t SET WHERE id = $key",
}

-- One list must not resolve another's violation of a deferred foreign key. The first lists consist
-- of these alone, so that they meet in a group.
local DEFERRED_LISTS = 12
local DEFERRED = { "INSERT INTO child (later) VALUES (-1)", "DELETE FROM child WHERE later = -1" }

local COUNTERS = {
  "SELECT last_insert_rowid() AS id",
  "SELECT changes() AS n",
  "INSERT INTO child (now) VALUES (last_insert_rowid())",
  "INSERT INTO log (what) VALUES (changes())",
}

-- ---- parts of a list: each function returns one or more entries ----

local function from(templates)
  return function(self) return self.statements:one_of(templates) end
end

local function key(self)
  return self.random:upto(6)
end

-- The outcome of these depends on the connection, as does the id that an upsert reports.
local function depends_on_connection(sql)
  return sql:find "^PRAGMA" or sql:find " TEMP " or sql:find "changes%(" or sql:find "rowid%("
    or sql:find "%(u%) DO UPDATE"
end

local function any_statement(self)
  local entry = self.statements:single()[1]
  return depends_on_connection(entry[1]) and any_statement(self) or entry
end

local function with_parameters(self)
  local value = self.random:pick { 1.5, -7, 2 ^ 40, "", "é", true, dqlite.null, dqlite.blob "\0\1" }
  local keys = dqlite.list { key(self), key(self) }
  return self.random:pick {
    { "UPDATE t SET v = ?2 WHERE id = ?1", key(self), value },
    { "UPDATE t SET v = ? WHERE id > ?", params = { value, key(self) } },
    { "INSERT INTO t (n, v) VALUES (:n + :n, @v)", params = { n = key(self), v = value } },
    { "INSERT INTO t (n, v) VALUES (?, ?)", key(self), n = 2 },
    { "UPDATE t SET n = n + ? WHERE u IN (?)", key(self), keys },
    { "SELECT id, v FROM t WHERE id IN (:ids) ORDER BY id", params = { ids = keys } },
    { "SELECT typeof(?1) AS kind, ?1 AS value", value },
  }
end

local function insert_and_counter(self)
  return { "INSERT INTO t (n) VALUES (1), (?)", key(self) }, from(COUNTERS)(self)
end

-- With a single connection, the counters that earlier lists have left are defined too.
local function counter(self)
  return from(self.has_one_connection and COUNTERS or READS)(self)
end

local function child_before_parent(self)
  local id = 20 + key(self)
  return { "INSERT INTO child (later) VALUES (?)", id },
    { "INSERT OR IGNORE INTO t (id) VALUES (?)", self.random:pick { id, id, 20 + key(self) } }
end

local function weighted(choices)
  local all = {}
  for _, choice in ipairs(choices) do
    for _ = 1, choice[1] do all[#all + 1] = choice[2] end
  end
  return all
end

local READING = weighted { { 5, from(READS) }, { 1, from(ODD_READS) } }
local PLAIN = weighted { { 1, from(READS) }, { 2, from(WRITES) }, { 1, with_parameters } }
local MIXED = weighted { { 16, any_statement }, { 7, from(READS) }, { 6, from(WRITES) },
  { 6, with_parameters }, { 2, insert_and_counter }, { 1, counter }, { 2, child_before_parent },
  { 1, from(ODD_READS) }, { 2, from(ODD_WRITES) } }
local STYLES = weighted { { 1, READING }, { 2, PLAIN }, { 7, MIXED } }
-- Most of MIXED would send a function to the lock.
local OPTIMISTIC_STYLES = weighted { { 1, READING }, { 6, PLAIN }, { 3, MIXED } }

-- ---- lists ----

-- The number of entries, and the bytes of the parameter and the result of each.
local SHAPES = { { 96, 1 }, { 130, 1 }, { 30, 3000 }, { 24, 50000 }, { 1, 300000 } }

local function add_bulk(self, list)
  local shape = self.random:pick(SHAPES)
  local entry = self.random:pick { { "SELECT zeroblob(?) AS large", shape[2] },
    { "INSERT INTO log (what) VALUES (length(?))", ("x"):rep(shape[2]) } }
  for _ = 1, shape[1] do list[#list + 1] = entry end
end

local function add_part(self, list, parts)
  for _, entry in ipairs { self.random:pick(parts)(self) } do
    if self.lacks_returning then entry[1] = entry[1]:gsub(" RETURNING .*", "") end
    entry.required = self.random:chance(0.15) or nil
    list[#list + 1] = entry
  end
end

local OPTIONS = { { timeout = 600 }, { busy_timeout = 600 }, { idempotent = true },
  { arrays = true }, { null = false }, { blobs = "wrap" }, { dates = "raw" }, { int64 = "number" },
  { max_rows = 2 }, { max_result_bytes = 20000 } }

local Generator = {}
Generator.__index = Generator

--- Makes a generator.
-- @tparam table random of spec.support.random
-- @tparam table traits `has_one_connection`, `lacks_returning`, `is_optimistic`
function lists.new(random, traits)
  return setmetatable({ random = random, statements = statements.new(random), count = 0,
    has_one_connection = traits.has_one_connection, lacks_returning = traits.lacks_returning,
    styles = traits.is_optimistic and OPTIMISTIC_STYLES or STYLES,
  }, Generator)
end

--- Returns a call, which has a `number`, a `list` and perhaps `options`. Unless there is only one
-- connection, a call that `writes` also adds its number to the table `applied`.
function Generator:call()
  local random, list = self.random, {}
  local parts = self.count < DEFERRED_LISTS and { from(DEFERRED) } or random:pick(self.styles)
  self.count = self.count + 1
  for _ = 1, random:upto(5) do
    if parts ~= READING and random:chance(0.01) then add_bulk(self, list) end
    add_part(self, list, parts)
  end
  if parts ~= READING and not self.has_one_connection then
    table.insert(list, random:upto(#list + 1), { "INSERT INTO applied VALUES (?)", self.count })
  end
  return { number = self.count, list = list, writes = parts ~= READING,
    options = random:chance(0.3) and random:pick(OPTIONS) or nil }
end

return lists
