--- A statement of dqlite.lsqlite3. Its first step runs it and buffers all of its rows.
-- @classmod dqlite.lsqlite3.statement

local classes = require "dqlite.util.class"
local dqlite = require "dqlite"
local errors = require "dqlite.error"
local gather = require "dqlite.config.options".gather
local lsqlite3_state = require "dqlite.lsqlite3.connection_state"
local new_table = require "dqlite.core".new_table
local statement_info = require "dqlite.client.statement_info"

local error, math, pairs, select = error, math, pairs, select
local setmetatable, type = setmetatable, type
local unpack = table.unpack or unpack

local statements = {}

local Statement = {}
Statement.__name = "dqlite.lsqlite3.statement"

local OK, ROW, DONE = 0, 100, 101

--- Makes a statement.
-- @local
function statements.new(db, text, temporary)
  local info = statement_info.examine(text)
  return setmetatable({
    db = info.kind ~= "empty" and db, -- false once it is finalized
    temporary = temporary or false, -- if true, iterating to the end finalizes the statement
    text = text,
    info = info,
    bound = {}, -- values of its parameters
    state = false, -- the dqlite.lsqlite3.connection_state in which it last ran
    status = false, -- OK or the error of the last run, until `reset` or `finalize` returns it
    result = false, -- the rows of the last run, until the statement is reset
    at = 0, -- index of the current row
    names = {}, -- column names
    types = {}, -- the types of the values in the first row
    has_run = false, -- true once `names` and `types` are known
    runs = 0, -- `state.runs` after its last run, to detect that other statements ran since
  }, Statement)
end

local function check(self)
  if not self:isopen() then errors.misuse "attempt to use closed sqlite virtual machine" end
end

local function run(self)
  local state = lsqlite3_state.of(self.db)
  local result = state:run(self.text, gather(unpack(self.bound, 1, self.info.params)))
  self.state, self.status, self.runs = state, state.status, state.runs
  self.result, self.at = result or false, 0
  if not result then return false end
  self.names, self.types, self.has_run = result.columns or {}, result.types or {}, true
  return true
end

-- ---- parameters ----

local function check_number(self, number)
  check(self)
  if number < 1 or number > self.info.params then
    errors.misuse(("bind index out of range [1..%d]"):format(self.info.params))
  end
end

local function bind(self, number, value)
  local kind = type(value)
  if kind == "table" or kind == "function" then
    errors.misuse("a " .. kind .. " cannot be bound")
  end
  if kind == "string" and value:find("\0", 1, true) then
    value = dqlite.blob(value)
  elseif value ~= value then
    value = nil
  elseif kind == "number" and not math.type and math.abs(value) > 2 ^ 53 then
    value = dqlite.real(value)
  end
  self.bound[number], self.result = value, false
end

--- Binds a parameter. A string with a NUL is sent as a blob, and NaN as NULL.
-- @tparam int number from 1
-- @tparam Parameter value
-- @treturn int code
function Statement:bind(number, value)
  check_number(self, number)
  bind(self, number, value)
  return OK
end

--- Binds a blob to a parameter.
-- @tparam int number
-- @tparam string value
-- @treturn int code
function Statement:bind_blob(number, value)
  return self:bind(number, dqlite.blob(value))
end

--- Binds all parameters.
-- @tparam Parameter ... one value for each parameter; nothing or nil if there are none
-- @treturn int code
function Statement:bind_values(...)
  check(self)
  local given, wanted = select("#", ...), self.info.params
  if given ~= wanted and not (wanted == 0 and given == 1 and ... == nil) then
    errors.misuse(("incorrect number of parameters to bind (%d given, %d to bind)")
      :format(given, wanted))
  end
  for i = 1, wanted do bind(self, i, (select(i, ...))) end
  return OK
end

--- Binds all parameters: `:id` and `$id` by name, `?` by number, `@id` by name or number. Values
-- missing from the table are NULL.
-- @tparam Parameters values
-- @treturn int code
function Statement:bind_names(values)
  check(self)
  for i = 1, self.info.params do
    local name = self:bind_parameter_name(i)
    local value = name and values[name:sub(2)]
    if value == nil and not (name and name:find "^[:$]") then value = values[i] end
    bind(self, i, value)
  end
  return OK
end

--- Returns the number of parameters.
-- @treturn int
function Statement:bind_parameter_count()
  check(self)
  return self.info.params
end

--- Returns the name of a parameter, such as ":id".
-- @tparam int number
-- @treturn string|nil
function Statement:bind_parameter_name(number)
  check_number(self, number)
  local numbering = self.info.numbering
  return type(numbering) == "userdata" and numbering:name(number) or nil
end

-- ---- rows ----

-- Runs the statement for its first step, and returns ROW or an error code. If it was already run to
-- get its column names, those rows are reused, unless another statement has run since.
local function begin(self)
  check(self)
  if self.result and self.runs ~= self.state.runs then self.result = false end
  if self.result or run(self) then return self.state:note(ROW) end
  return self.state:code()
end

--- Advances to the next row.
-- @treturn int ROW, DONE, or an error code
function Statement:step()
  local code = self.result and self.at > 0 and ROW or begin(self)
  if code ~= ROW then return code end
  self.at = self.at + 1
  if self.result[self.at] then return ROW end
  self.result = false
  return self.state:note(DONE)
end

-- Fills in `self.names` and `self.types`, and returns self. The server sends them only with a
-- result, so a read-only statement that has not run yet is run now; the next step reuses its rows.
-- An unrecognized statement is also run, to raise its error. A write is never run early.
local function with_columns(self)
  check(self)
  local info = self.info
  local is_safe = info.kind == "unknown" or info.yields_rows and not info.writes
  if self.has_run or not is_safe or run(self) then return self end
  error(self.state:message(), 0)
end

local function row_of(self)
  local row = self.result and self.result[self.at]
  if row then return row end
  check(self)
  errors.misuse "there is no row: call this after step has returned ROW"
end

local function at(self, list, column)
  local number = column + 1
  if number < 1 or number > #self.names then
    errors.misuse(("index out of range [0..%d]"):format(#self.names - 1))
  end
  return list[number]
end

local function by_name(self, list)
  local names = self.names
  local named = new_table(#names)
  for i = 1, #names do named[names[i]] = list[i] end
  return named
end

--- Returns a value from the current row.
-- @tparam int column from 0
-- @return the value
function Statement:get_value(column)
  return at(self, row_of(self), column)
end

--- Returns the values of the current row.
-- @treturn {any,...}
function Statement:get_values()
  return { self:get_uvalues() }
end

--- Returns the values of the current row as separate results.
-- @return ...
function Statement:get_uvalues()
  return unpack(row_of(self), 1, #self.names)
end

--- Returns the values of the current row by column name.
-- @treturn {[string]=any}
function Statement:get_named_values()
  return by_name(self, row_of(self))
end

--- Returns the name of a column.
-- @tparam int column from 0
-- @treturn string|nil
function Statement:get_name(column)
  return at(self, with_columns(self).names, column)
end

--- Returns the names of the columns.
-- @treturn {string,...}
function Statement:get_names()
  return { self:get_unames() }
end

--- Returns the names of the columns as separate results.
-- @treturn string ...
function Statement:get_unames()
  return unpack(with_columns(self).names)
end

--- Returns the type of a column: that of its value in the first row.
-- @tparam int column from 0
-- @treturn ColumnType|nil nil if there is no row
function Statement:get_type(column)
  return at(self, with_columns(self).types, column)
end

--- Returns the types of the columns.
-- @treturn {ColumnType,...}
function Statement:get_types()
  return { self:get_utypes() }
end

--- Returns the types of the columns as separate results.
-- @treturn ColumnType ...
function Statement:get_utypes()
  return unpack(with_columns(self).types)
end

--- Returns the types of the columns by column name.
-- @treturn {[string]=ColumnType}
function Statement:get_named_types()
  return by_name(self, with_columns(self).types)
end

--- Returns the number of columns.
-- @treturn int
function Statement:columns()
  return #with_columns(self).names
end

--- Legacy lsqlite3 alias of `get_named_values`.
Statement.data = Statement.get_named_values

--- Legacy lsqlite3 alias of `get_values`.
Statement.idata = Statement.get_values

--- Legacy lsqlite3 alias of `get_names`.
Statement.inames = Statement.get_names

--- Legacy lsqlite3 alias of `get_types`.
Statement.itypes = Statement.get_types

--- Legacy lsqlite3 alias of `get_named_types`.
Statement.type = Statement.get_named_types

--- Iterates over the remaining rows, by column name. Errors are raised with SQLite's message.
-- @function Statement:nrows
-- @treturn fun():Row?
-- @treturn dqlite.lsqlite3.statement

--- Iterates over the remaining rows, as arrays.
-- @function Statement:rows
-- @treturn fun():Array?
-- @treturn dqlite.lsqlite3.statement

--- Iterates over the remaining rows, returning each row's values as separate results.
-- @function Statement:urows
-- @treturn fun():...
-- @treturn dqlite.lsqlite3.statement

for name, values_of in pairs { nrows = Statement.get_named_values, rows = row_of,
  urows = Statement.get_uvalues } do
  Statement[name] = function(self)
    check(self)
    return function()
      local code = self:step()
      if code == ROW then return values_of(self) end
      if self.temporary then self:finalize() elseif code == DONE then self:reset() end
      if code ~= DONE then error(self.state:message(), 0) end
    end, self
  end
end

--- See Database:last_insert_rowid.
-- @treturn int
function Statement:last_insert_rowid()
  check(self)
  return self.db:last_insert_rowid()
end

--- Makes the next step run the statement again.
-- @treturn int the error code of the last step if it failed, otherwise OK
function Statement:reset()
  local status = self.status
  self.status, self.result = false, false
  return status and self.state:note(status) or OK
end

--- Returns true until the statement is finalized or its database is closed.
-- @treturn boolean
function Statement:isopen()
  return self.db and self.db:isopen()
end

--- Closes the statement.
-- @treturn int code as for `reset`
function Statement:finalize()
  local code = self:reset()
  self.db = false
  return code
end

Statement.__close = Statement.finalize

local Shared = {} -- the metatable of a statement shared by nginx requests, see statements.share
for name, method in pairs(Statement) do
  Shared[name] = type(method) == "function" and function(self, ...)
    local own = lsqlite3_state.of(self.db).statements
    own[self] = own[self] or statements.new(self.db, self.text)
    return method(own[self], ...)
  end or method
end

--- Makes a statement that an nginx module can keep across requests. It forwards each method to a
-- separate statement per request, so one request never sees the rows of another.
-- @local
function statements.share(db, text)
  return setmetatable({ db = db, text = text }, Shared)
end

classes.lock(Statement)
classes.lock(Shared)

return statements
