--- Verifies that an INSERT's `last_insert_id` belongs to that INSERT. Servers return the
-- connection's most recent rowid, which is stale if the target is a view or a WITHOUT ROWID table,
-- or if ON CONFLICT updated an existing row.
-- @module dqlite.client.last_insert_id

local core = require "dqlite.core"
local options = require "dqlite.config.options"

local pairs, setmetatable = pairs, setmetatable

local last_insert_id = {}

local HAS_ROWID_SQL = "SELECT wr = 0 AND type <> 'view' FROM pragma_table_list"
  .. " WHERE name = ? COLLATE NOCASE AND schema = coalesce(?, schema) COLLATE NOCASE LIMIT 1"

-- Results whose id was removed only because it could not be checked -> { id, insert }
local unverified = setmetatable({}, { __mode = "k" })

--- Removes `last_insert_id` from a result if the statement did not assign a rowid.
-- @tparam table conn a connection with a call in progress
-- @tparam table request the module dqlite.client.request
-- @param stmt the INSERT, as SQL text or a prepared statement
-- @tparam table result the INSERT's result, which is modified in place
function last_insert_id.check_id(conn, request, stmt, result)
  local insert = core.scan_insert(request.info(conn, stmt).text)
  local sets_id = 0
  if insert.table and not insert.updates then
    sets_id = conn.channel.stream
      and request.run_internal(conn, "fetchval", HAS_ROWID_SQL, insert.table, insert.schema)
  end
  if not (sets_id or conn.channel.stream) then
    unverified[result] = { id = result.last_insert_id, insert = insert }
  end
  if sets_id ~= 1 then result.last_insert_id = nil end
  if sets_id and not insert.updates and conn.channel.stream then
    conn.core:set_assigns_id(stmt, sets_id == 1)
  end
end

--- Completes the check through a pool, if the INSERT's own connection was lost during check_id.
-- @tparam table pool
-- @param result of any call, whose connection is back in the pool
-- @return the result
function last_insert_id.restore(pool, result)
  local lost = unverified[result]
  if not lost then return result end
  unverified[result] = nil
  local names = { n = 2, lost.insert.table, lost.insert.schema }
  if pool:fetchval(HAS_ROWID_SQL, names, options.LEADER_READ) == 1 then
    result.last_insert_id = lost.id
  end
  return result
end

--- Postpones the `last_insert_id` checks until check_ids is called. A check queries the schema,
-- which is impossible while pipelined requests are in flight.
function last_insert_id.defer_checks(conn)
  conn:set_unchecked_ids {}
end

--- Runs check_id on every result collected since defer_checks.
-- @tparam table conn
-- @tparam table request the module dqlite.client.request
function last_insert_id.check_ids(conn, request)
  local unchecked_ids = conn.unchecked_ids or {}
  conn:set_unchecked_ids(false)
  for result, stmt in pairs(unchecked_ids) do
    last_insert_id.check_id(conn, request, stmt, result)
  end
end

return last_insert_id
