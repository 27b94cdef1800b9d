--- Protects the library's objects from untrusted scripts that get hold of them.
-- @module dqlite.util.class

local core = require "dqlite.util.native".load "dqlite.core"
local errors = require "dqlite.error"
local haproxy = require "dqlite.util.haproxy"

local getmetatable, pairs, setmetatable = getmetatable, pairs, setmetatable

-- Maps public objects to their private state, as a fast path. The values are weak too, because Lua
-- 5.1 has no ephemerons and could otherwise never collect a state that refers to its own object.
-- The object keeps its state alive through the field `opaque`.
local classes = { states = setmetatable({}, { __mode = "kv" }) }

--- Finishes a class definition by hiding its metatable and its method table, so that a script with
-- one object cannot replace the methods of others.
-- @tparam table class the metatable, which also holds the methods
function classes.lock(class)
  local methods = {}
  for name, value in pairs(class) do methods[name] = haproxy.uninterrupted(value) end
  methods.__index, methods.__metatable = nil, nil
  class.__index = setmetatable(methods, getmetatable(class))
  class.__metatable = class.__metatable or class.__name or "dqlite"
end

--- Creates the object that the application sees for a private state table. The object does not
-- expose the state; library code gets it back with `state_of`, which also accepts the state itself.
-- @tparam table state
-- @tparam table class the metatable of the object
-- @tparam table fields the public fields; this table becomes the object
-- @treturn table the object
function classes.public(state, class, fields)
  state.opaque = core.wrap_private(state)
  fields.opaque, classes.states[fields] = state.opaque, state
  return setmetatable(fields, class)
end

--- Returns the state behind an object. Raises if a method was called without its object.
-- @param object the method's `self`
-- @treturn table
function classes.state_of(object)
  local state = classes.states[object]
  if state then return state end
  errors.check_self(object)
  return core.unwrap_private(object.opaque) or errors.check_self()
end

return classes
