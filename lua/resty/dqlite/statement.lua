--- Checks SQL for lua-resty-mysql idioms that would misbehave with dqlite: backslash escapes, the
-- row estimate argument, and last_insert_rowid() or changes() on a shared connection.
-- @module resty.dqlite.statement

local quoting = require "dqlite.nginx.quoting"
local resty_options = require "resty.dqlite.options"
local statement_info = require "dqlite.client.statement_info"

local type = type

local statement = {}

--- Returns the info of a statement (dqlite.client.statement_info), or nil and an error message.
function statement.examine(text)
  if type(text) ~= "string" then
    return nil, "the statement must be a string, not a " .. type(text)
  end
  -- This SQL was written for MySQL, so any escape in it would be stored literally.
  if text:find("\\", 1, true) then return nil, quoting.REFUSAL end
  local info = statement_info.examine(text)
  local replacement = info.control and statement_info.locking_begin(info)
  return replacement and statement_info.examine(replacement) or info
end

--- Returns true if the only argument after the SQL is lua-resty-mysql's estimated row count, as in
-- `db:query(sql, 10)`, rather than a parameter. That is assumed if the SQL has no placeholders.
function statement.is_row_estimate(info, n, first)
  return n == 1 and info.params == 0
    and (first == nil or type(resty_options.number(first)) == "number")
end

--- The error for calling last_insert_rowid() or changes() without an earlier write on the same
-- connection. Requests share connections, so the result could come from another request's write.
statement.NEEDS_OWN_WRITE = "last_insert_rowid() and changes() would refer to another request here:"
  .. " use the result's insert_id and affected_rows, or write in the same transaction first"

return statement
