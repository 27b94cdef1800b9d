--- A dqlite.luasql cursor, which returns a result row by row. It holds the whole result, so other
-- cursors and statements do not affect it. If a result exceeds the `max_result_bytes` option (256
-- MiB), `execute` fails. Each row's memory is released once it has been fetched.
-- @classmod dqlite.luasql.cursor

local classes = require "dqlite.util.class"
local dqlite = require "dqlite"
local object = require "dqlite.luasql.class"

local type = type

local cursor = {}

local Cursor = object.class "cursor"

local NULL = dqlite.null

local unpack = table.unpack or unpack

--- Creates a cursor over a query result, and adds it to the connection's open cursors.
-- @tparam table result of Connection:query
-- @tparam table open_cursors the set of its connection's open cursors
-- @tparam table connection kept alive by the cursor
-- @treturn table
-- @local
function cursor.new(result, open_cursors, connection)
  local self = object.new(Cursor, {
    rows = result, -- the rows that are left
    count = #result,
    at = 0, -- index of the last fetched row
    names = result.columns,
    types = result.types or false, -- types of the values in the first row; false without rows
    open_cursors = open_cursors,
    connection = connection,
  })
  open_cursors[self] = true
  return self
end

local function close(self)
  self.open_cursors[self] = nil
  self.closed = true
  self.rows, self.open_cursors, self.connection = nil, nil, nil
end

-- Converts a row to the values that LuaSQL returns: no booleans, and nil for NULL.
local function to_luasql_values(row, width)
  for i = 1, width do
    local value = row[i]
    if value == NULL then
      row[i] = nil
    elseif value == true then
      row[i] = 1
    elseif value == false then
      row[i] = 0
    end
  end
  return row
end

local function by_position(into, row, width)
  for i = 1, width do into[i] = row[i] end
end

local function by_name(into, row, names)
  for i = 1, #names do into[names[i]] = row[i] end
end

-- Records that row `at` has been fetched, drops it from the buffer, and returns `...` unchanged.
local function advance(self, at, ...)
  self.at, self.rows[at] = at, nil
  return ...
end

-- Copies a row into the table `into`: by position if `modes` is nil or contains "n", and by column
-- name if it contains "a". Other letters are ignored, as in LuaSQL.
local function fill(into, row, names, modes)
  if modes == nil or modes == "n" then return by_position(into, row, #names) end
  if modes == "a" then return by_name(into, row, names) end
  modes = object.text(modes, 2, "fetch")
  if modes:find("n", 1, true) then by_position(into, row, #names) end
  if modes:find("a", 1, true) then by_name(into, row, names) end
end

--- Fetches the next row. After the last row the cursor closes itself, and a further fetch raises an
-- error.
-- @tparam[opt] table into the table that receives the values
-- @tparam[opt="n"] "n"|"a"|"an" modes by position, by column name, or both. If several columns have
-- the same name, the last one wins
-- @return ... the values of the row, or `into`; nil if there are no more rows. NULL is nil, or the
-- value of the `null` option. Other values are the same as with dqlite.connect, except that a
-- BOOLEAN is 1 or 0. On LuaJIT, 5.1 and 5.2, integers beyond 2^53 are strings, unless the `int64`
-- option specifies otherwise
function Cursor:fetch(into, modes)
  object.check(Cursor, self, "fetch")
  local at = self.at + 1
  local row, names = self.rows[at], self.names
  if not row then
    close(self)
    return nil
  end
  to_luasql_values(row, #names)
  if type(into) ~= "table" then return advance(self, at, unpack(row, 1, #names)) end
  fill(into, row, names, modes)
  self.at, self.rows[at] = at, nil
  return into
end

--- Returns the names of the columns.
-- @treturn {string,...}
function Cursor:getcolnames()
  object.check(Cursor, self, "getcolnames")
  return self.names
end

--- Returns the types of the values in the first row. LuaSQL's SQLite driver returns the declared
-- types of the columns, which dqlite's servers do not send.
-- @treturn {ColumnType,...} all are "NULL" if there is no row
function Cursor:getcoltypes()
  object.check(Cursor, self, "getcoltypes")
  if self.types then return self.types end
  local types = {}
  for i = 1, #self.names do types[i] = "NULL" end
  return types
end

--- Returns the number of rows, as LuaSQL's MySQL and PostgreSQL drivers do. Its SQLite driver has
-- no such method.
-- @treturn int
function Cursor:numrows()
  object.check(Cursor, self, "numrows")
  return self.count
end

--- Closes the cursor.
-- @treturn boolean false if it is already closed, as it is after the last row
-- @treturn string|nil the reason
function Cursor:close()
  object.check_kind(Cursor, self, "close")
  if self.closed then return false, "the cursor is already closed" end
  close(self)
  return true
end

Cursor.__close = Cursor.close

classes.lock(Cursor)

return cursor
