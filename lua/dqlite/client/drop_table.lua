--- Protects programs that were written for SQLite, where foreign keys are off by default. Here they
-- are on, so a DROP TABLE runs ON DELETE actions that such a program does not expect.
-- @module dqlite.client.drop_table

local classes = require "dqlite.util.class"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local statement_info = require "dqlite.client.statement_info"

local ipairs, tonumber = ipairs, tonumber
local unpack = table.unpack or unpack

local drop_table = {}

local IS_TEMPORARY_SQL =
  "SELECT 1 FROM temp.sqlite_schema WHERE type = 'table' AND name = ? COLLATE NOCASE"

-- For each foreign key with an ON DELETE action that references table ?1 in schema ?2, returns its
-- table and a query for a referencing row. A key of ?1 itself matters only if the action may fire a
-- trigger. The prefix `temp` keeps a table in the database from hiding the function.
local ACTIONS_SQL = [[
SELECT child.name, printf('SELECT 1 FROM %s."%w" WHERE %s AND EXISTS (SELECT 1 FROM %s."%w")',
  ?2, child.name, group_concat(printf('"%w" NOTNULL', fk."from"), ' AND '), ?2, ?1) || ' LIMIT 1'
FROM SCHEMA AS parent, SCHEMA AS child, temp.pragma_foreign_key_list(child.name, ?2) AS fk
WHERE parent.type = 'table' AND parent.name = ?1 COLLATE NOCASE AND child.type = 'table'
  AND fk."table" = ?1 COLLATE NOCASE AND fk.on_delete NOT IN ('NO ACTION', 'RESTRICT')
  AND (child.name <> parent.name
    OR EXISTS (SELECT 1 FROM SCHEMA WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE
      AND NOT ]] .. statement_info.IS_FEED_TRIGGER .. [[))
GROUP BY child.name, fk.id]]

local REFUSAL = "dropping '%s' would run ON DELETE actions on '%s', because dqlite enforces foreign"
  .. " keys by default: run PRAGMA foreign_keys = OFF first, outside a transaction, to keep all"
  .. " rows as SQLite does"

local function schema_of(conn, scanned)
  if scanned.schema then return scanned.schema == "temp" and "temp" or "main" end
  if not classes.state_of(conn).core:is_altered() then return "main" end
  local found, err = conn:fetchval(IS_TEMPORARY_SQL, scanned.name)
  return found and "temp" or "main", err
end

-- Returns the name of a table on whose rows the DROP would run an action, or nil and any error.
local function find_affected(conn, scanned)
  local schema, err = schema_of(conn, scanned)
  if err then return nil, err end
  local query = ACTIONS_SQL:gsub("SCHEMA", schema .. ".sqlite_schema")
  local keys, failed = conn:fetchall(query, { scanned.name, schema, n = 2 })
  for _, key in ipairs(keys or {}) do
    local found, broken = conn:fetchval(key[2])
    if found or broken then return found and key[1], broken end
  end
  return nil, failed
end

local function check_and_drop(conn, text, ...)
  local scanned = core.scan(text)
  local child, err = find_affected(conn, scanned)
  if err then return nil, err end
  if not child then return conn:query(text, ...) end
  local message = REFUSAL:format(errors.visible(scanned.name), errors.visible(child))
  return nil, errors.new { kind = "value", message = message, sql = text }
end

--- Runs a DROP TABLE like `conn:query`, unless it would change the rows of another table. One
-- transaction covers the check and the statement, so that no row can be added in between.
-- @tparam table conn
-- @tparam string text
-- @param ... the other arguments of `conn:query`
-- @treturn table|nil the result
-- @treturn table|nil the error; a refusal has the kind "value"
function drop_table.run(conn, text, ...)
  local enforced, err = conn:fetchval "PRAGMA foreign_keys"
  if err then return nil, err end
  if tonumber(enforced) == 0 then return conn:query(text, ...) end
  local arguments = { ... }
  local function drop() return check_and_drop(conn, text, unpack(arguments)) end
  if conn:in_transaction() then return drop() end
  return conn:transaction(drop)
end

return drop_table
