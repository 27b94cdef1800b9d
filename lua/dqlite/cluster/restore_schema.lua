--- Translates the schema of an SQLite file into the statements that recreate it.
--
-- As in SQLite's own VACUUM, a virtual table is only a row in sqlite_schema, and its shadow tables
-- are ordinary tables. No module runs, so it does not matter which tables a module would create or
-- read, or whether they still exist.
--
-- A user's table hides a table-valued function of the same name, so this uses PRAGMA statements.
-- @module dqlite.cluster.restore_schema

local errors = require "dqlite.error"

local ipairs, table = ipairs, table

local schema = {}

local MAX_COLUMNS = 2000 -- SQLite's limit for a table, and for a result
local ROWID_ALIASES = { "rowid", "_rowid_", "oid" }

-- Lists the objects in the order of their creation, which decides the order in which triggers fire.
-- sqlite_sequence comes last, since writes to other tables change it.
local OBJECTS = [[
SELECT CASE WHEN type = 'table' AND NOT ifnull(rootpage, 0) THEN 'virtual' ELSE type END,
  printf('"%w"', name), sql, printf('%Q,%Q,0,%Q', name, name, sql)
FROM sqlite_schema
WHERE sql IS NOT NULL
  AND (name NOT LIKE 'sqlite\_%' ESCAPE '\' OR name IN ('sqlite_sequence', 'sqlite_stat1'))
ORDER BY name = 'sqlite_sequence', rowid]]

-- SQLite creates its internal tables only as a side effect.
local INTERNAL = {
  ['"sqlite_stat1"'] = { "ANALYZE sqlite_schema" },
  ['"sqlite_sequence"'] = { "CREATE TABLE dqlite_restoring (id INTEGER PRIMARY KEY AUTOINCREMENT)",
    "DROP TABLE dqlite_restoring" },
}

-- Guarded nodes accept this statement only in exactly this form (src/node/sql/schema.c).
local ADD_VIRTUAL = "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES('table',"

local function append(list, value)
  list[#list + 1] = value
end

-- Returns a name for a table's rowid that no column has taken, or nil if there is none.
local function find_rowid(file, name, is_taken)
  for _, alias in ipairs(ROWID_ALIASES) do
    if not is_taken[alias] then
      return file:query(("SELECT %s FROM %s"):format(alias, name)) and alias
    end
  end
end

-- Returns a table's rowid and its columns that are not generated, separated by commas.
local function read_columns(file, name)
  local rows, err = file:select(("PRAGMA table_xinfo(%s)"):format(name))
  if not rows then return nil, err end
  local columns, is_taken = {}, {}
  for _, row in ipairs(rows) do
    local column, is_generated = row[2], row[7] ~= 0
    is_taken[column:lower()] = true
    if not is_generated then append(columns, '"' .. column:gsub('"', '""') .. '"') end
  end
  local rowid = #columns < MAX_COLUMNS and find_rowid(file, name, is_taken)
  return (rowid and rowid .. ", " or "") .. table.concat(columns, ", ")
end

-- Adds a row of OBJECTS to the result of `read`. Returns an error, or nil.
local function add_object(result, file, row)
  local kind, name, sql, literals = row[1], row[2], row[3], row[4]
  if kind == "table" then
    local columns, err = read_columns(file, name)
    append(result.tables, { name = name, columns = columns, is_internal = INTERNAL[name] ~= nil })
    for _, text in ipairs(INTERNAL[name] or { sql }) do append(result.before_rows, text) end
    return err
  elseif kind == "index" then
    append(result.indexes, { name = name, sql = sql })
  elseif kind == "virtual" then
    append(result.virtual_tables, { name = name, sql = ADD_VIRTUAL .. literals .. ")" })
  else
    append(result.after_rows, sql)
  end
end

--- Reads the schema of a file. All names in the result are quoted.
-- @tparam table file of dqlite.cluster.restore_source
-- @treturn table|nil the lists `before_rows` (statements that create the tables), `tables` (`name`,
-- `columns`, `is_internal`), `indexes` and `virtual_tables` (`name`, `sql`), and `after_rows`
-- (statements for views, triggers and the header). A restore processes them in this order
-- @treturn dqlite.error|nil
function schema.read(file)
  local rows, err = file:select(OBJECTS)
  if not rows then return nil, err end
  local result =
    { before_rows = {}, tables = {}, indexes = {}, virtual_tables = {}, after_rows = {} }
  for _, row in ipairs(rows) do
    if row[2] == '"dqlite_restoring"' then
      return errors.refuse "the file is a copy of a database whose own restore was unfinished"
    end
    err = add_object(result, file, row)
    if err then return nil, err end
  end
  for _, name in ipairs { "application_id", "user_version" } do
    append(result.after_rows, ("PRAGMA %s = %d"):format(name, file.header[name]))
  end
  return result
end

return schema
