--- Tests, measures and clears the contents of a database. Servers create databases on demand and
-- cannot remove them, so a database without tables and views counts as nonexistent.
-- @module dqlite.cluster.database

local errors = require "dqlite.error"
local handshake = require "dqlite.protocol.handshake"

local ipairs = ipairs

local database = {}

--- An SQL expression that is true if the database is not empty.
database.EXISTS = "EXISTS (" .. handshake.EXISTS .. ")"

--- The size of a new database, and of one that was dropped.
database.BLANK_BYTES = 4096

--- Returns the size of a database in bytes. Uses PRAGMA statements, because a table can hide a
-- table-valued function of the same name, such as pragma_page_count.
-- @tparam table conn
-- @tparam[opt="page_count"] string pragma which pages to count
-- @treturn number|nil
-- @treturn dqlite.error|nil
function database.size(conn, pragma)
  local count, err = conn:fetchval("PRAGMA " .. (pragma or "page_count"))
  if not count then return nil, err end
  local bytes, failed = conn:fetchval "PRAGMA page_size"
  return bytes and count * bytes, failed
end

--- Returns the size of a database in bytes (0 if it has no tables), and closes the connection. Call
-- it as `measure(connect(...))`: a connection error is passed through.
-- @treturn number|nil
-- @treturn table|nil the error
function database.measure(conn, err)
  if not conn then return nil, err end
  local size, failed = conn:fetchval("SELECT " .. database.EXISTS)
  if size == 1 then size, failed = database.size(conn) end
  conn:close()
  return size, failed
end

--- Runs a statement that writes to sqlite_schema, and reloads the schema.
-- @tparam table conn must be in a transaction
-- @tparam string text one of the statements that src/node/sql/schema.c accepts
-- @return the result, or nil and the error
function database.edit_schema(conn, text)
  conn:execute "PRAGMA writable_schema = ON"
  local done, err = conn:execute(text)
  conn:execute "PRAGMA writable_schema = RESET"
  return done, err
end

local DROP_VIRTUAL = [[SELECT printf('DROP TABLE main."%w"', name) FROM sqlite_schema
WHERE type = 'table' AND rootpage = 0]]
local DELETE_VIRTUAL = "DELETE FROM sqlite_schema WHERE type='table' AND rootpage=0"
local UNDROPPABLE = ". A virtual table is broken, and removing it requires the admin right and a"
  .. " guarded leader"
-- The mark of an interrupted restore comes first, since a guarded node protects the others.
local DROP_OTHERS = [[SELECT CASE name WHEN 'sqlite_sequence' THEN 'DELETE FROM sqlite_sequence'
  ELSE printf('DROP %s main."%w"', type, name) END
FROM sqlite_schema WHERE type IN ('table', 'view') ORDER BY name <> 'dqlite_restoring', rowid]]

--- Runs a list of statements until one fails. Call it as `execute_all(conn, conn:fetchcol(...))` to
-- run the results of a query: its error is passed through.
-- @treturn true|nil
-- @treturn dqlite.error|nil
function database.execute_all(conn, statements, err)
  if not statements then return nil, err end
  for _, text in ipairs(statements) do
    local done, failed = conn:execute(text)
    if not done then return nil, failed end
  end
  return true
end

--- Drops all tables and views. Foreign keys must be off.
-- @tparam table conn must be in a transaction
-- @treturn true|nil
-- @treturn dqlite.error|nil
function database.clear(conn)
  local done, err = conn:transaction(function()
    return database.execute_all(conn, conn:fetchcol(DROP_VIRTUAL))
  end)
  -- SQLite cannot drop a virtual table whose module, content table or shadow tables are missing.
  if not done and not database.edit_schema(conn, DELETE_VIRTUAL) then
    if err.code ~= 1 or err.kind ~= "sql" then return nil, err end
    return nil, errors.with(err, { message = err.message .. UNDROPPABLE })
  end
  return database.execute_all(conn, conn:fetchcol(DROP_OTHERS))
end

return database
