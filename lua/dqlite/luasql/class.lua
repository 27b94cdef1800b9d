--- What environments, connections and cursors of dqlite.luasql have in common. As in LuaSQL, their
-- metatables are hidden, and their methods raise for objects of another class and for closed ones.
-- @module dqlite.luasql.class

local errors = require "dqlite.error"
local numbers = require "dqlite.util.number"

local setmetatable, tostring, type = setmetatable, tostring, type

local object = {}

-- The plain getmetatable would return the `__metatable` string.
local metatable_of = debug.getmetatable

local function show(self)
  local place = self.closed and "closed" or self.address:match ": (.*)"
  return ("%s (%s)"):format(metatable_of(self).__name, place)
end

--- Creates the class of LuaSQL environments, connections or cursors.
-- @tparam string noun the name used in error messages, such as "connection"
-- @treturn table the metatable, to which the caller adds the methods
function object.class(noun)
  return {
    __name = "dqlite " .. noun,
    __metatable = "LuaSQL: you're not allowed to get this metatable",
    __tostring = show,
    noun = noun,
  }
end

--- Turns a table of fields into an instance of a class, initially not closed.
-- @tparam table class
-- @tparam table fields
-- @treturn table `fields`
function object.new(class, fields)
  fields.closed = false
  fields.address = tostring(fields) -- identifies the object in `tostring`
  return setmetatable(fields, class)
end

--- Raises if a method is called with an object of another class.
-- @tparam table class the expected class
-- @param self the object
-- @tparam string method the method's name, for the error message
function object.check_kind(class, self, method)
  if metatable_of(self) == class then return end
  errors.misuse(("bad argument #1 to '%s' (%s expected, got %s)"):format(method, class.__name,
    type(self)))
end

--- Like check_kind, but also raises if the object is closed.
function object.check(class, self, method)
  if metatable_of(self) ~= class then object.check_kind(class, self, method) end
  if self.closed then
    errors.misuse(("bad argument #1 to '%s' (LuaSQL: %s is closed)"):format(method, class.noun))
  end
end

--- Checks a string argument. Like Lua's own functions, it accepts numbers.
-- @param value
-- @tparam number position of the argument, not counting the object
-- @tparam string method
-- @treturn string
function object.text(value, position, method)
  if type(value) == "string" then return value end
  if type(value) == "number" then return numbers.tostring(value) end
  errors.misuse(("bad argument #%d to '%s' (string expected, got %s)"):format(position, method,
    value == nil and "no value" or type(value)))
end

--- Converts an error to the results of a failed LuaSQL call.
-- @tparam table err of dqlite.error
-- @treturn nil
-- @treturn string "LuaSQL: " and the message of the error; for SQL errors, the text of SQLite
-- @treturn table the error
function object.failed(err)
  local text = "LuaSQL: " .. errors.sqlite_message(err)
  if err.address and not err.code then text = text .. " at " .. errors.visible(err.address) end
  return nil, text, err
end

return object
