--- The outcome of a statement, in a form that is the same for a node and for plain SQLite: `text`
-- has the rows, the count or the error, and `id` the last_insert_id.
local core = require "dqlite.core"

local outcome = {}

local math_type = math.type or type

local BOOLEANS = { [true] = 1, [false] = 0 }

local function show_value(value)
  if value == core.null then return "NULL" end
  value = BOOLEANS[value] or value
  if type(value) == "string" then return ("%q"):format(value) end
  return (math_type(value) == "float" and "%f" or "%.17g"):format(value)
end

local function show_row(row)
  local cells = {}
  for i, value in ipairs(row) do cells[i] = show_value(value) end
  return "(" .. table.concat(cells, " ") .. ")"
end

--- Does a statement return rows?
function outcome.has_rows(sql)
  return sql:find "^SELECT" or sql:find "RETURNING"
end

function outcome.of_rows(rows)
  local shown = {}
  for i, row in ipairs(rows) do shown[i] = show_row(row) end
  return { text = "rows " .. table.concat(shown) }
end

--- Only a statement that changes rows has a count and an id.
function outcome.of_count(sql, count, id)
  local verb = sql:match "^%u+"
  local is_insert = verb == "INSERT" or verb == "REPLACE" or verb == "WITH"
  if not is_insert and verb ~= "UPDATE" and verb ~= "DELETE" then return { text = "done" } end
  return { text = ("count %d"):format(count), id = is_insert and id or nil }
end

function outcome.of_error(code, message)
  return { text = ("error %s: %s"):format(tostring(code), message), is_error = true }
end

--- Compares the outcome on a node with that on plain SQLite. The latter cannot tell whether a
-- repeated id is the statement's own.
function outcome.matches(actual, expected)
  return actual.text == expected.text
    and (actual.id == expected.id or actual.id == nil and not expected.has_new_id)
end

return outcome
