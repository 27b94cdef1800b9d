--- Tells from a statement's text whether two of its columns may have the same name. Rows by name
-- are then refused (src/lua/call/result.c), but the server sends the names only once the statement
-- has run. Until then, its writes must not be committed. A false alarm only costs time.
-- @module dqlite.client.column_names

local core = require "dqlite.core"

local next, setmetatable = next, setmetatable

local DEPTHS = { ["("] = 1, [")"] = -1 }
local CLAUSES = { select = true, from = true, where = true, group = true, having = true,
  order = true, limit = true, union = true, except = true, intersect = true }

-- These can have any name. A rowid gets that of the table's INTEGER PRIMARY KEY.
local ANY = { ["*"] = true, rowid = true, oid = true, _rowid_ = true }

local LAST_WORD = "^.*%f[%w_\128-\255]([%w_\128-\255]+)"

-- A column is named by its alias, by the column that it refers to, or by its own text. So columns
-- with equal names end in the same word. A lone star repeats a name only in a join.
---@param text string a query
---@return boolean
local function may_repeat(text)
  local depth, clause, keyword, last, seen, has_join = 0, nil, nil, "", {}, false
  for kind, value in core.tokens(text) do
    if depth == 0 and kind == "word" and CLAUSES[value] and keyword ~= "distinct" then
      if clause and value ~= "from" then break end
      clause = value
    elseif clause == "from" then
      has_join = has_join or kind == "," or value == "join"
    elseif clause and depth == 0 and kind == "," then
      if seen[last] or ANY[last] then return true end
      seen[last], last = true, ""
    elseif clause then
      local is_unknown = kind == "name" or kind == "string" or depth == 0 and value == "*"
      last = value:lower():match(LAST_WORD) or is_unknown and "*" or last
    end
    depth, keyword = depth + (DEPTHS[kind] or 0), kind == "word" and value
  end
  if not next(seen) then return last == "*" and has_join end
  return seen[last] or ANY[last] or false
end

--- `may_repeat` maps an info from dqlite.client.statement_info to the answer, which it caches.
---@class dqlite.client.column_names
---@field may_repeat table<table, boolean>
local column_names = {}

column_names.may_repeat = setmetatable({}, {
  __mode = "k",
  __index = function(known, info)
    local text = info.returning and "SELECT " .. info.text:sub(info.returning_at) or info.text
    known[info] = may_repeat(text)
    return known[info]
  end,
})

return column_names
