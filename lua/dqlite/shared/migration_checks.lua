--- Checks on what a migration does to the foreign keys of a database.
-- @module dqlite.shared.migration_checks

local core = require "dqlite.core"
local errors = require "dqlite.error"

local ipairs, pairs, tonumber = ipairs, pairs, tonumber
local READ_OPTIONS = require "dqlite.shared.migration_history".READ_OPTIONS

local checks = {}

-- The prefix "temp." keeps a table of the same name from hiding a function.
local KEYS = [[main.sqlite_schema AS child, temp.pragma_foreign_key_list(child.name, 'main') AS k
  WHERE child.type = 'table']]
-- The schema has no index, so a correlated subquery would scan it once for each key.
local HAS_PARENT = [[(k."table" COLLATE NOCASE
  IN (SELECT name FROM main.sqlite_schema WHERE type = 'table'))]]
local IS_REFERENCED = ([[SELECT count(*) FROM %s AND k."table" = ? COLLATE NOCASE AND %s]])
  :format(KEYS, HAS_PARENT)
local DANGLING = ([[SELECT lower(k."table") AS id, count(DISTINCT child.name) AS count,
  printf('%%s would refer to the missing table %%s', group_concat(DISTINCT child.name), k."table")
  AS what FROM %s AND child.rowid > CAST(? AS INTEGER) AND NOT %s GROUP BY 1]])
  :format(KEYS, HAS_PARENT)
local ORPHANS = [[SELECT printf('%Q %Q', "table", parent) AS id, count(*) AS count,
  printf('rows of %s would refer to missing rows of %s (%d%s)', "table", parent, count(*),
    ', the first with rowid ' || min(rowid)) AS what, lower(parent) AS parent_id
  FROM temp.pragma_foreign_key_check GROUP BY 1]]

--- True if a statement turns foreign keys off, or drops a table that one refers to. DROP TABLE
-- first deletes the rows, which would cascade (https://sqlite.org/lang_altertable.html#otheralter).
-- @tparam table info from dqlite.client.statement_info
-- @tparam function fetchval runs a query with one parameter
-- @treturn boolean|nil
-- @treturn dqlite.error|nil
function checks.needs_no_keys(info, fetchval)
  local dropped = info.drops_table and core.scan(info.text)
  if not (dropped and dropped.name) or dropped.schema == "temp" then
    return info.disables_foreign_keys
  end
  local count, err = fetchval(IS_REFERENCED, dropped.name)
  return count and tonumber(count) > 0, err
end

local function count_violations(conn, query, ...)
  local rows, err = conn:fetch(query, { ... }, READ_OPTIONS)
  if not rows then return nil, err end
  local counts = {}
  for _, row in ipairs(rows) do counts[row.id] = row.count end
  return { rows = rows, counts = counts }
end

--- Counts the rows that refer to missing rows, for `find_new`. Returns nil and an error on failure.
function checks.count_orphans(conn)
  return count_violations(conn, ORPHANS)
end

--- Counts the foreign keys that refer to missing tables, with the results of `count_orphans`.
-- `last_rowid` skips the tables up to that row of sqlite_schema.
function checks.count_dangling(conn, last_rowid)
  return count_violations(conn, DANGLING, last_rowid or 0)
end

checks.NO_VIOLATIONS = { rows = {}, counts = {} }

--- Like `count_dangling`, after a migration in SQL that has begun without any such key. Unless it
-- may have changed a table, only the tables that it has created are examined.
-- @tparam table conn
-- @tparam string text
-- @tparam[opt] string last_rowid the highest one in sqlite_schema before the migration
function checks.count_new_dangling(conn, text, last_rowid)
  local lower = text:lower()
  local function has(word) return lower:find(word, 1, true) end
  if has "rename" or has "drop" or has "writable_schema" then return checks.count_dangling(conn) end
  if not has "references" then return checks.NO_VIOLATIONS end
  return checks.count_dangling(conn, not has "alter" and last_rowid or nil)
end

--- Returns the description of a kind of violation that has become more frequent, or nil. For
-- orphans, the second result is the id that `count_dangling` would give their parent table.
function checks.find_new(before, after)
  for _, row in ipairs(after.rows) do
    if row.count > (before.counts[row.id] or 0) then
      return errors.visible(row.what), row.parent_id
    end
  end
end

-- ---- references to missing tables in an unfinished run ----

-- The table exists only while an unfinished run has changed the number of such references.
local CREATE_RUN = [[
CREATE TABLE main.dqlite_migration_run (
  missing_table TEXT NOT NULL,
  old_count INTEGER NOT NULL, -- how many tables referred to it before the run
  last_version TEXT NOT NULL -- the run is finished once this migration is in the history
)]]
local HAS_RUN = "SELECT count(*) FROM main.sqlite_schema WHERE name = 'dqlite_migration_run'"
local READ_RUN = "SELECT missing_table, old_count, last_version FROM main.dqlite_migration_run"
local RECORD_RUN = "INSERT INTO main.dqlite_migration_run VALUES (?, ?, ?)"
local DROP_RUN = "DROP TABLE IF EXISTS main.dqlite_migration_run"

local function read_run(conn)
  local found, err = conn:fetchval(HAS_RUN)
  if not found then return nil, err end
  if tonumber(found) == 0 then return {} end
  return conn:fetch(READ_RUN, {}, READ_OPTIONS)
end

--- Counts the references to missing tables that are older than the run, which an earlier call or
-- another program may have begun.
-- @tparam table conn
-- @tparam table dangling the present ones, from `count_dangling`
-- @tparam table applied the applied migrations, by version
-- @treturn table|nil for `find_new` and `save_run`
-- @treturn dqlite.error|nil
function checks.count_old(conn, dangling, applied)
  local rows, err = read_run(conn)
  if not rows then return nil, err end
  local counts = {}
  for id, count in pairs(dangling.counts) do counts[id] = count end
  for _, row in ipairs(rows) do
    if not applied[row.last_version] then counts[row.missing_table] = row.old_count end
  end
  return { counts = counts, is_recorded = rows[1] ~= nil }
end

local function list_changes(old, dangling, version)
  local rows = {}
  for id, count in pairs(old.counts) do
    if count ~= (dangling.counts[id] or 0) then rows[#rows + 1] = { id, count, version } end
  end
  for id in pairs(dangling.counts) do
    if not old.counts[id] then rows[#rows + 1] = { id, 0, version } end
  end
  return rows
end

--- Records what `count_old` needs, in a migration's transaction. Returns nil and an error on
-- failure.
-- @tparam table conn
-- @tparam table old from `count_old`
-- @tparam table dangling from `count_dangling`, after the migration
-- @tparam[opt] table last the last migration that is still pending
function checks.save_run(conn, old, dangling, last)
  local rows = last and list_changes(old, dangling, last.version) or {}
  if not (rows[1] or old.is_recorded) then return true end
  local done, err = conn:execute(DROP_RUN)
  if not (done and rows[1]) then return done, err end
  done, err = conn:execute(CREATE_RUN)
  if not done then return nil, err end
  return conn:executemany(RECORD_RUN, rows)
end

return checks
