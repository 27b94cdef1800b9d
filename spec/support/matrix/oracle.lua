--- What plain SQLite does with the statements of the matrix. Parameters become literals, so neither
-- the client's scanner nor its encoding is involved.
local dqlite = require "dqlite"
local plain = require "spec.support.round_trip.plain"
local statements = require "spec.support.matrix.statements"

local oracle = {}

local Oracle = {}
Oracle.__index = Oracle

local function literal(value)
  if value == dqlite.null then return "NULL" end
  if type(value) == "string" then return "'" .. value .. "'" end
  if type(value) ~= "table" then return tostring(value) end
  local list = {}
  for i, each in ipairs(value) do list[i] = literal(each) end
  return table.concat(list, ", ")
end

local function with_literals(sql, params)
  local count = 0
  return next(params) == nil and sql or sql:gsub("[?:](%w*)", function(name)
    count = count + 1
    return literal(params[name == "" and count or tonumber(name) or name])
  end)
end

local function unchanged(value) return value end

local VALUES = { null = dqlite.null, blob = dqlite.blob, real = unchanged }

--- Opens a database in memory with the initial contents.
function oracle.open()
  local db = plain.open ":memory:"
  for _, sql in ipairs(statements.SCHEMA) do assert(db:run(sql)) end
  return setmetatable({ file = db.file }, Oracle)
end

function Oracle:close()
  self.file:close()
end

--- Returns the rows of a statement by position, with the field `columns`; or nil and a message.
function Oracle:fetchall(sql, params)
  local begun, message = self.file:query(with_literals(sql, params or {}))
  if not begun then return nil, message end
  local columns = self.file:columns()
  local rows, failure = self.file:rows(math.huge, VALUES)
  if not rows then return nil, failure end
  rows.columns = columns
  return rows
end

--- Returns the number of rows that the last write has changed, and the last rowid.
function Oracle:counts()
  local row = self:fetchall "SELECT changes(), last_insert_rowid()"[1]
  return row[1], row[2]
end

return oracle
