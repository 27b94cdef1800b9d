--- Implements `strict()`: a wrapper for connections and pools that raises errors instead of
-- returning them.
-- @module dqlite.client.strict

local coroutines = require "dqlite.util.coroutine"
local errors = require "dqlite.error"
local levels = require "dqlite.client.level"

local error, getmetatable, ipairs, setmetatable = error, getmetatable, ipairs, setmetatable
local select, tostring, type = select, tostring, type

local strict = {}

local Strict = { __name = "dqlite.strict", __metatable = "dqlite.strict" }

-- Takes the results of pcall. Raises the error that the call returned or raised, at the
-- application's line; otherwise returns the call's results.
local function raise_on_error(ok, first, ...)
  local err = first
  if ok then err = errors.is_failure(first, ...) and ... or nil end
  if errors.is_error(err) then
    levels.note_raised(err)
    errors.raise(err)
  end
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

-- ---- locks, which report these failures as strings ----

local LOCK_ERRORS = {
  timeout = { kind = "timeout", message = "another caller holds the lock '%s'", retryable = true },
  lost = { kind = "lost", message = "the lock '%s' has expired or was released" },
}

-- Passes on the results of a lock's method, but raises if they report `state`.
local function raise_if(state, name, ...)
  local result, reason = ...
  if result or reason ~= state or not state then return ... end
  local err = errors.new(LOCK_ERRORS[state])
  errors.raise(errors.with(err, { message = err.message:format(errors.visible(name)) }))
end

-- Like `raise_if`, for the results of `run(callback)`. The function may return such a string too.
local function run_with_lock(state, name, fn, run)
  local callback, own_reason = strict.callback(fn), nil
  local function note(...)
    own_reason = select(2, ...)
    return ...
  end
  local function check(...)
    return raise_if(own_reason ~= state and state, name, ...)
  end
  return check(run(function(object) return note(callback(object)) end))
end

function methods:renew()
  return raise_if("lost", self.name, call(self, "renew"))
end

function methods:transaction(fn, opts)
  errors.check_self(self)
  local function run(callback) return protected_call(self, "transaction", callback, opts) end
  if type(fn) ~= "function" or not self.target.renew then return run(strict.callback(fn)) end
  return run_with_lock("lost", self.name, fn, run)
end

-- With `timeout = 0`, the caller asks whether the lock is free, and "timeout" is an answer.
function methods:lock(name, fn, opts)
  if type(fn) ~= "function" then fn, opts = opts, fn end
  local state = not (type(opts) == "table" and opts.timeout == 0) and "timeout"
  if type(fn) ~= "function" then
    return wrap(raise_if(state, name, call(self, "lock", name, opts, fn)))
  end
  return run_with_lock(state, name, fn, function(callback)
    return protected_call(self, "lock", name, callback, opts)
  end)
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
