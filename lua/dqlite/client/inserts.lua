--- Finds out whether an INSERT has given its row an id. Servers return the last id of the
-- connection. That is an older one if the table is a view or WITHOUT ROWID, or if ON CONFLICT has
-- updated a row.
-- @module dqlite.client.inserts

local core = require "dqlite.core"

local pairs = pairs

local inserts = {}

local FIND = "SELECT wr = 0 AND type <> 'view' FROM pragma_table_list"
  .. " WHERE name = ? COLLATE NOCASE AND schema = coalesce(?, schema) COLLATE NOCASE LIMIT 1"

--- Removes `last_insert_id` from an answer if the statement has given no id.
-- @tparam table conn inside of a call
-- @tparam table request dqlite.client.request
-- @param stmt the statement
-- @tparam table answer whose id may be that of an earlier INSERT
function inserts.check_id(conn, request, stmt, answer)
  local found = core.insert(request.info(conn, stmt).text)
  local gives = 0
  if found.table and not found.updates then
    gives = request.run(conn, "fetchval", FIND, found.table, found.schema)
  end
  if gives ~= 1 then answer.last_insert_id = nil end
  if gives and not found.updates then conn.core:gives_id(stmt, gives == 1) end
end

--- Collects such answers from now on: nothing can be asked while others are on their way.
function inserts.keep_ids(conn)
  conn:set_unchecked_ids {}
end

--- Does what check_id does for all answers since keep_ids.
-- @tparam table conn
-- @tparam table request dqlite.client.request
function inserts.check_ids(conn, request)
  local unchecked_ids = conn.unchecked_ids
  conn:set_unchecked_ids(false)
  for answer, stmt in pairs(unchecked_ids or {}) do
    if conn.channel.stream then
      inserts.check_id(conn, request, stmt, answer)
    else
      answer.last_insert_id = nil
    end
  end
end

return inserts
