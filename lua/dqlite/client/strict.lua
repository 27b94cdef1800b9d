--- Implements `strict()`: a wrapper for connections and pools that raises errors instead of
-- returning them.
-- @module dqlite.client.strict

local coroutines = require "dqlite.util.coroutine"
local errors = require "dqlite.error"

local error, getmetatable, ipairs, setmetatable = error, getmetatable, ipairs, setmetatable
local tostring, type = tostring, type

local strict = {}

local Strict = { __name = "dqlite.strict", __metatable = "dqlite.strict" }

-- Takes the results of pcall. Raises the error that the call returned or raised, at the
-- application's line; otherwise returns the call's results.
local function raise_on_error(ok, first, ...)
  local err = first
  if ok then err = errors.is_failure(first, ...) and ... or nil end
  if errors.is_error(err) then errors.raise(err) end
  if not ok then error(err, 0) end
  return first, ...
end

local function call(self, name, ...)
  errors.check_self(self)
  local target = self.target
  return raise_on_error(true, target[name](target, ...))
end

-- Like `call`, for methods that may also raise error objects.
local function protected_call(self, name, ...)
  errors.check_self(self)
  local target = self.target
  return raise_on_error(coroutines.pcall(target[name], target, ...))
end

-- ---- methods whose callbacks, iterators or returned objects must be made strict too ----

local methods = {}

-- Converts an error raised by a strict call back to `nil, err`, so that the method which runs the
-- callback can decide to retry it.
local function raised_to_returned(ok, ...)
  if ok then return ... end
  local err = errors.behind((...))
  if err then return nil, err end
  error((...), 0)
end

--- Wraps a function so that it receives a strict object. Other values are returned unchanged.
function strict.callback(fn)
  if type(fn) ~= "function" then return fn end
  return function(conn) return raised_to_returned(coroutines.pcall(fn, strict.new(conn))) end
end

function methods:transaction(fn, opts)
  return protected_call(self, "transaction", strict.callback(fn), opts)
end

function methods:with(fn, opts)
  return protected_call(self, "with", strict.callback(fn), opts)
end

function methods:once(id, fn, opts)
  return protected_call(self, "once", id, strict.callback(fn), opts)
end

function methods:rows(...)
  local step, columns = protected_call(self, "rows", ...)
  return function() return raise_on_error(coroutines.pcall(step)) end, columns
end

function methods:watch(...)
  local step = call(self, "watch", ...)
  return function() return raise_on_error(coroutines.pcall(step)) end
end

local function wrap(object, ...)
  if object then return strict.new(object) end
  return nil, ... -- pass on the reason, such as "timeout" from `lock`
end

for _, name in ipairs { "acquire", "begin", "prepare", "dict" } do
  methods[name] = function(self, ...) return wrap(call(self, name, ...)) end
end

function methods:lock(name, fn, opts)
  if type(fn) ~= "function" and type(opts) ~= "function" then
    return wrap(call(self, "lock", name, fn, opts))
  end
  return protected_call(self, "lock", name, strict.callback(fn), strict.callback(opts))
end

-- ---- the wrapper's metamethods and constructor ----

-- Wraps a method of the target on first use, and caches the wrapper in the object.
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

--- Returns a wrapper whose methods call those of `target`, but raise errors instead of returning
-- them.
-- @tparam table target a connection, a pool, or an object that one of them has made
-- @treturn table
function strict.new(target)
  return setmetatable({ target = target }, Strict)
end

--- Returns the object behind a strict wrapper. Other values are returned unchanged.
function strict.unwrap(value)
  return getmetatable(value) == Strict.__metatable and value.target or value
end

return strict
