--- Connections and pools whose calls raise errors instead of returning them (see
-- Connection:strict).
-- @module dqlite.client.strict

local coroutines = require "dqlite.util.coroutine"
local errors = require "dqlite.error"

local error, ipairs, setmetatable, tostring, type = error, ipairs, setmetatable, tostring, type

local strict = {}

local Strict = { __name = "dqlite.strict", __metatable = "dqlite.strict" }

-- Returns what a call has returned, behind the results of pcall. Raises its error.
local function pass(ok, first, ...)
  local err = first
  if ok then err = first == nil and ... or nil end
  if errors.is_error(err) then errors.raise(err) end
  if not ok then error(err, 0) end
  return first, ...
end

local function call(self, name, ...)
  errors.check_self(self)
  local target = self.target
  return pass(true, target[name](target, ...))
end

-- For calls that raise error values, too.
local function guard(self, name, ...)
  errors.check_self(self)
  local target = self.target
  return pass(coroutines.pcall(target[name], target, ...))
end

-- ---- calls whose arguments or results are objects ----

local methods = {}

-- Returns an error to the call that runs the function, which may run it again.
local function hand_back(ok, ...)
  if ok then return ... end
  local err = errors.behind((...))
  if err then return nil, err end
  error((...), 0)
end

local function with_strict(fn)
  if type(fn) ~= "function" then return fn end
  return function(conn) return hand_back(coroutines.pcall(fn, strict.new(conn))) end
end

function methods:transaction(fn, opts)
  return guard(self, "transaction", with_strict(fn), opts)
end

function methods:with(fn, opts)
  return guard(self, "with", with_strict(fn), opts)
end

function methods:once(id, fn, opts)
  return guard(self, "once", id, with_strict(fn), opts)
end

function methods:rows(...)
  local step, columns = guard(self, "rows", ...)
  return function() return pass(coroutines.pcall(step)) end, columns
end

function methods:watch(...)
  local step = call(self, "watch", ...)
  return function() return pass(coroutines.pcall(step)) end
end

local function wrap(object, ...)
  if object then return strict.new(object) end
  return nil, ... -- such as "timeout" for a lock
end

for _, name in ipairs { "acquire", "begin", "prepare", "dict", "lock" } do
  methods[name] = function(self, ...) return wrap(call(self, name, ...)) end
end

-- ---- the object ----

-- Keeps each method in the object once it is used.
function Strict:__index(name)
  local found = self.target[name]
  if type(found) ~= "function" then return found end
  methods[name] = methods[name] or function(this, ...) return call(this, name, ...) end
  self[name] = methods[name]
  return methods[name]
end

function Strict:__close()
  return self.target:__close()
end

function Strict:__tostring()
  return "strict " .. tostring(self.target)
end

--- Makes the object.
-- @tparam table target a connection, a pool, or an object that one of them has made
-- @treturn table
function strict.new(target)
  return setmetatable({ target = target }, Strict)
end

return strict
