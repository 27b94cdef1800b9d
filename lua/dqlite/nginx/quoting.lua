--- Under nginx, refuses SQL into which ngx.quote_sql_str has put a value with a quote. It writes
-- \' as MySQL does. In SQLite that ends the string, so the rest of the value would run as SQL.
-- @module dqlite.nginx.quoting

local core = require "dqlite.core"

local ngx = require "dqlite.util.platform".ngx

---@class dqlite.nginx.quoting
local quoting = {}

quoting.REFUSAL = "the text has a backslash, which escapes nothing in SQLite: ngx.quote_sql_str is"
  .. " for MySQL. Pass the values as parameters, or write char(92) for a backslash"

--- Returns the position of the first literal with a backslash before a quote; nil outside nginx.
--
-- ESCAPE '\' is allowed, but may be the beginning of a quoted value too. That value's closing quote
-- is then left over, so it ends up in a comment, a name or an unclosed string. It differs from an
-- apostrophe in a comment in that no letter follows.
---@param text string
---@return integer?
function quoting.find_escaped_quote(text)
  if not (ngx and text:find("\\'", 1, true)) then return nil end
  local previous, escape_at
  for kind, value, first, last in core.tokens(text, true) do
    local token = text:sub(first, last)
    if token == "'\\'" and previous == "escape" then
      escape_at = first
    elseif token:find "^'" and token:find("\\'", 1, true) then
      return first
    elseif escape_at and kind ~= "string" and (token .. " "):find "'%A" then
      return escape_at
    end
    if kind ~= "comment" then previous = kind == "word" and value end
  end
end

--- True for a migration, a restore, and the facades of other SQLite drivers, whose SQL is not built
-- with ngx.quote_sql_str.
---@param conn? table nil for a pool's list
---@return boolean
function quoting.is_exempt(conn)
  return conn and (conn.has_sqlite_rules or conn.level and conn.level.inspect) and true or false
end

return quoting
