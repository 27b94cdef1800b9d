--- Helpers shared by the batch mode and the prompt of `luadqlite sql`: connecting, and running a
-- statement. Failures are raised.
-- @module dqlite.command.statement

local classes = require "dqlite.util.class"
local contents = require "dqlite.cluster.database"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local handshake = require "dqlite.protocol.handshake"
local options = require "dqlite.config.options"
local platform = require "dqlite.util.platform"
local statement_info = require "dqlite.client.statement_info"
local values = require "dqlite.command.values"

local io, table, error, ipairs, pcall, type = io, table, error, ipairs, pcall, type

-- How to return large integers, so that they keep all digits and can be told from text.
local INT64 = platform.is_luajit and "cdata" or "wrap"

local statement = {}

--- Connects to a database.
-- @treturn table|nil the connection
-- @treturn table|nil the error, which is not raised
function statement.connect(context, database, create)
  return context:cluster():connect {
    database = database,
    create = create,
    blobs = "wrap",
    int64 = INT64,
  }
end

--- Closes the connection at the end of the command.
-- @tparam table context
-- @tparam table conn
-- @tparam boolean ok false if the command has failed
function statement.disconnect(context, conn, ok)
  context:progress()
  if ok and conn:in_transaction() then
    io.stderr:write "luadqlite: the transaction was rolled back because there was no COMMIT\n"
  end
  if not ok then context:progress "waiting for the server to finish the statement" end
  conn:close()
end

local function read_params(given, info)
  local has_names, params = type(info.numbering) == "userdata", {}
  for i, text in ipairs(given) do
    local name, value = i, text
    if has_names then name, value = text:match "^([^=]+)=(.*)$" end
    if not name then
      error(("--param %s: the statement has named parameters, so use --param NAME=VALUE")
        :format(text), 0)
    end
    params[name] = values.parse(value)
  end
  return params
end

-- A plan needs no values, so an EXPLAIN without any gets NULL for all parameters, as in SQLite's
-- shell. They become ?1, since those in a logged text can be in any mix of styles.
local function with_null_params(text)
  local parts, from = {}, 1
  for kind, _, first, last in core.tokens(text) do
    if kind == "param" then
      parts[#parts + 1], from = text:sub(from, first - 1) .. "?1", last + 1
    end
  end
  text = table.concat(parts) .. text:sub(from)
  return text, statement_info.examine(text), { core.null }
end

--- Runs a statement. In a transaction, rows are fetched as a whole, since the server holds the
-- write lock until the last one is read (docs/queries-and-types.md).
-- @tparam table conn
-- @tparam string text
-- @tparam {string,...} given the values of --param
-- @treturn table `columns` and the iterator `next_row`, or `rows_affected`, or neither
function statement.execute(conn, text, given)
  local info = statement_info.examine(text)
  local params = read_params(given, info)
  if info.params > 0 and not given[1] and core.scan(text).explain then
    text, info, params = with_null_params(text)
  end
  if info.yields_rows and not conn:in_transaction() then
    local next_row, columns = conn:rows(text, params, options.new { arrays = true, reuse = true })
    return { columns = columns, next_row = next_row }
  end
  local result, err = conn:query(text, params)
  if not result then error(err, 0) end
  if not (result.columns and result.columns[1]) then
    return { rows_affected = result.rows_affected }
  end
  local i = 0
  local function next_row()
    i = i + 1
    return result[i]
  end
  return { columns = result.columns, next_row = next_row }
end

-- Returns a "missing database" error if the database has no tables. Servers create a database on
-- first use, so being empty is the only sign of a mistyped name.
local function check_name(conn)
  if conn:is_open() and conn:fetchval("SELECT " .. contents.EXISTS) == 0 then
    return handshake.missing(conn.database, classes.state_of(conn).channel)
  end
end

--- Returns a statement's error, or a "missing database" error if that is the cause.
function statement.explain(conn, err)
  return errors.is_error(err) and err.message:find "^no such table" and check_name(conn) or err
end

local CATALOGS = {
  sqlite_schema = true, sqlite_master = true, table_list = true, pragma_table_list = true,
}

-- True if a statement queries the schema. With a mistyped database name, it would return no rows
-- instead of failing, as if the tables had been lost.
local function lists_tables(text)
  if not statement_info.examine(text).yields_rows then return false end
  for _, value in core.tokens(text) do
    if CATALOGS[value] then return true end
  end
  return false
end

--- Calls `run`, which executes the statement `text`. If the statement queries the schema or fails
-- with "no such table", and the database is empty, raises a "missing database" error instead.
function statement.with_name_check(conn, text, run)
  local missing = lists_tables(text) and check_name(conn)
  if missing then error(missing, 0) end
  local ok, err = pcall(run)
  if not ok then error(statement.explain(conn, err), 0) end
end

return statement
