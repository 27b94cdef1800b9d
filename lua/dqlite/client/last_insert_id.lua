--- Verifies that an INSERT's `last_insert_id` belongs to that INSERT. Servers return the
-- connection's most recent rowid, which is stale if the target is a view or a WITHOUT ROWID table,
-- or if ON CONFLICT updated an existing row.
-- @module dqlite.client.last_insert_id

local core = require "dqlite.core"
local options = require "dqlite.config.options"

local pairs = pairs

local last_insert_id = {}

local HAS_ROWID_SQL = "SELECT wr = 0 AND type <> 'view' FROM pragma_table_list"
  .. " WHERE name = ? COLLATE NOCASE AND schema = coalesce(?, schema) COLLATE NOCASE LIMIT 1"

--- Removes `last_insert_id` from a result if the statement did not assign a rowid.
-- @tparam table conn a connection with a call in progress
-- @tparam table request the module dqlite.client.request
-- @param stmt the INSERT, as SQL text or a prepared statement
-- @tparam table result the INSERT's result, which is modified in place
function last_insert_id.check_id(conn, request, stmt, result)
  local insert = core.scan_insert(request.info(conn, stmt).text)
  local sets_id = 0
  if insert.table and not insert.updates then
    sets_id = request.run_internal(conn, "fetchval", HAS_ROWID_SQL, insert.table, insert.schema)
  end
  if sets_id ~= 1 then result.last_insert_id = nil end
  if sets_id and not insert.updates then conn.core:set_assigns_id(stmt, sets_id == 1) end
end

--- Removes `last_insert_id` from a result if the INSERT did not assign a rowid. Unlike check_id, it
-- looks the table up through a pool, because the INSERT's own connection was lost.
-- @tparam table pool
-- @tparam string text of the statement
-- @tparam table result
function last_insert_id.check_id_by(pool, text, result)
  local insert = core.scan_insert(text)
  local sets_id = insert.table and not insert.updates
    and pool:fetchval(HAS_ROWID_SQL, { n = 2, insert.table, insert.schema }, options.LEADER_READ)
  if sets_id ~= 1 then result.last_insert_id = nil end
end

--- Postpones the `last_insert_id` checks until check_ids is called. A check queries the schema,
-- which is impossible while pipelined requests are in flight.
function last_insert_id.defer_checks(conn)
  conn:set_unchecked_ids {}
end

--- Runs check_id on every result collected since defer_checks.
-- @tparam table conn
-- @tparam table request the module dqlite.client.request
-- @tparam[opt] boolean keep_if_lost if the connection is lost, keep the unverified ids instead of
-- removing them
-- @treturn table a table whose keys are the results that could not be checked
function last_insert_id.check_ids(conn, request, keep_if_lost)
  local unchecked_ids = conn.unchecked_ids or {}
  conn:set_unchecked_ids(false)
  for result, stmt in pairs(unchecked_ids) do
    if conn.channel.stream then
      last_insert_id.check_id(conn, request, stmt, result)
      unchecked_ids[result] = nil
    elseif not keep_if_lost then
      result.last_insert_id = nil
    end
  end
  return unchecked_ids
end

return last_insert_id
