--- Verifies that an INSERT's `last_insert_id` belongs to that INSERT. Servers return the
-- connection's most recent rowid, which is stale if the target is a view or a WITHOUT ROWID table,
-- or if ON CONFLICT updated an existing row. A guarded node says so itself.
-- @module dqlite.client.last_insert_id

local core = require "dqlite.core"
local options = require "dqlite.config.options"

local ipairs, pairs, setmetatable = ipairs, pairs, setmetatable

local last_insert_id = {}

-- Not the function pragma_table_list, which a table of that name would hide.
local function table_list_sql(insert)
  return "PRAGMA table_list('" .. insert.table:gsub("'", "''") .. "')"
end

-- Takes the rows of table_list_sql, if any. Returns nil if they lack the target of the INSERT.
local function has_rowid(insert, rows)
  for _, row in ipairs(rows or {}) do
    local schema, kind, without_rowid = row[1], row[3], row[5]
    if not insert.schema or insert.schema:lower() == schema then
      return without_rowid == 0 and kind ~= "view"
    end
  end
end

--- Returns whether the target of an INSERT has rowids, or nil if the server does not tell.
-- @tparam table conn a connection with a call in progress
-- @tparam table request the module dqlite.client.request
-- @tparam table insert from core.scan_insert
function last_insert_id.has_rowid(conn, request, insert)
  return has_rowid(insert,
    conn.channel.stream and request.run_internal(conn, "fetchall", table_list_sql(insert)))
end

-- Results whose id was removed only because it could not be checked -> { id, insert, deadline }
local unverified = setmetatable({}, { __mode = "k" })

--- The set of the results that lack an id although their statement may have assigned one.
last_insert_id.unknown = setmetatable({}, { __mode = "k" })

--- Removes `last_insert_id` from a result if the statement did not assign a rowid.
-- @tparam table conn a connection with a call in progress
-- @tparam table request the module dqlite.client.request
-- @param stmt the INSERT, as SQL text or a prepared statement
-- @tparam table result the INSERT's result, which is modified in place
function last_insert_id.check_id(conn, request, stmt, result)
  local insert = core.scan_insert(request.info(conn, stmt).text)
  local sets_id = false
  if insert.table and not insert.updates then
    sets_id = last_insert_id.has_rowid(conn, request, insert)
  end
  if sets_id == nil and not conn.channel.stream then
    local _, deadline = conn.core:times()
    unverified[result] = { id = result.last_insert_id, insert = insert, deadline = deadline }
  end
  if not sets_id then result.last_insert_id = nil end
  if sets_id == nil or insert.updates then last_insert_id.unknown[result] = true end
  if sets_id ~= nil and not insert.updates and conn.channel.stream then
    conn.core:set_assigns_id(stmt, sets_id)
  end
end

--- Completes the check through a pool, if the INSERT's own connection was lost during check_id.
-- @tparam table pool
-- @param result of any call, whose connection is back in the pool
-- @tparam[opt] number deadline the call's own, if it shared its connection
-- @return the result, without the id if the deadline passes first
function last_insert_id.restore(pool, result, deadline)
  local lost = unverified[result]
  if not lost then return result end
  unverified[result] = nil
  local seconds = (deadline or lost.deadline) - pool.loop.now()
  local opts = seconds > 0 and options.new { consistency = "leader", timeout = seconds }
  if opts and has_rowid(lost.insert, pool:query(table_list_sql(lost.insert), opts)) then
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
