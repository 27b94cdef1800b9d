--- Explains the errors of statements whose names in double quotes were sent in backticks
-- (src/lua/sql/quotes.h).
-- @module dqlite.client.quoted_names

---@class dqlite.client.quoted_names
local quoted_names = {}

--- Ends the message for a name in double quotes that matches no column.
quoted_names.HINT = ". Correct the name or, if it is a string, put it in single quotes"

-- Returns a name in double quotes, if the statement has it in that form.
---@param sql string
---@param name string
---@return string|false
local function find(sql, name)
  local quoted = '"' .. name:gsub('"', '""') .. '"'
  return sql:find(quoted, 1, true) ~= nil and quoted
end

--- Returns the server's message as if it had received the statement as written, and what to add.
---@param message string
---@param sql string
---@return string message
---@return string? hint
function quoted_names.explain(message, sql)
  local unknown = message:match "^no such column: (.*)$"
  if unknown then return message, find(sql, unknown) and quoted_names.HINT or nil end
  return (message:gsub("`(.*)`", function(name) return find(sql, (name:gsub("``", "`"))) end))
end

return quoted_names
