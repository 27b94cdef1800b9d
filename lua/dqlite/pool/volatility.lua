--- Finds volatile queries: those whose result can change without a commit, because they use the
-- clock, random() or the like, directly or through a view. When in doubt, a query is volatile.
-- @module dqlite.pool.volatility

local core = require "dqlite.core"
local options = require "dqlite.config.options"

local ipairs = ipairs

local volatility = {}

-- Functions are written with their parenthesis, so that a column may be named `date`. SQLite
-- declares the date functions deterministic, but any argument could have the value 'now'.
local VOLATILE = {}
for name in ([[date( time( datetime( julianday( unixepoch( strftime( timediff( current_date
  current_time current_timestamp pragma sqlite_stmt]]):gmatch "%S+" do
  VOLATILE[name] = true
end

-- Lists views, virtual tables (which may read a view), and the server's scalar functions that lack
-- the flag SQLITE_DETERMINISTIC.
local CATALOG = [[
SELECT lower(name), sql FROM sqlite_schema WHERE type <> 'trigger' AND ifnull(rootpage, 0) = 0
UNION SELECT lower(name) || '(', '' FROM pragma_function_list()
WHERE type = 's' AND flags & 2048 = 0]]

local CATALOG_OPTIONS = options.new { consistency = "leader", max_rows = 2 ^ 30,
  max_result_bytes = options.DEFAULTS.max_result_bytes }

--- Reads the names that can make a query volatile.
-- @tparam table conn
-- @treturn table|false maps views and virtual tables to their SQL, and volatile functions to "";
-- false after an error
function volatility.read_catalog(conn)
  local catalog, rows = {}, conn:fetchall(CATALOG, CATALOG_OPTIONS)
  if not rows then return false end
  for _, row in ipairs(rows) do catalog[row[1]] = row[2] end
  return catalog
end

local function is_volatile(text, catalog, visited)
  local name = ""
  for kind, value in core.tokens(text) do
    name = kind == "(" and name .. "(" or value:lower() -- SQLite accepts a string as a table name
    local definition = catalog[name]
    if VOLATILE[name] or definition == "" or name:find "^pragma_" then return true end
    if definition and not visited[name] then
      visited[name] = true
      if is_volatile(definition, catalog, visited) then return true end
    end
  end
  return false
end

--- True if only a commit can change the result of a query.
-- @tparam string text
-- @tparam table catalog from `read_catalog`
-- @treturn boolean
function volatility.is_stable(text, catalog)
  return not is_volatile(text, catalog, {})
end

return volatility
