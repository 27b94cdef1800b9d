--- Calls functions when an object is collected, or when a coroutine is closed in the middle of a
-- call.
-- @module dqlite.util.cleanup

local getmetatable, setmetatable, type = getmetatable, setmetatable, type
local running = coroutine.running
local new_proxy = require "dqlite.util.platform".newproxy -- Lua 5.1 has no __gc for tables
local has_coroutine_close = rawget(coroutine, "close") ~= nil -- from Lua 5.4 on

local cleanup = {}

local Finalizer = {
  __gc = function(finalizer) finalizer.fn() end,
}

--- Creates a finalizer: an object that calls a function when it is garbage-collected. That can
-- happen at any point in the program, so the function must neither wait nor raise.
-- @tparam function fn
-- @return the finalizer; store it in the object whose collection is to be detected
function cleanup.on_collect(fn)
  if not new_proxy then return setmetatable({ fn = fn }, Finalizer) end
  local proxy = new_proxy(true)
  getmetatable(proxy).__gc = fn
  return proxy
end

local CloseHandler = {}

-- Runs on every exit from `fn`. If that call has neither returned (`is_open` is still set) nor
-- raised, its coroutine was closed with coroutine.close.
function CloseHandler.__close(handler, err)
  if handler.is_open and err == nil then handler.on_close(handler[1]) end
end

local function returned(handler, ...)
  handler.is_open = false
  return ...
end

--- Calls `fn`, and calls `on_close` if the coroutine is closed in the meantime, in which case the
-- code after the call never runs.
-- @tparam function on_close receives the first argument of `fn`; must not wait
-- @tparam function fn
-- @param ... the arguments of `fn`
-- @return the results of `fn`
function cleanup.on_close(on_close, fn, ...)
  local _, is_main = running()
  if is_main or not has_coroutine_close then return fn(...) end
  local handler = setmetatable({ is_open = true, on_close = on_close, (...) }, CloseHandler)
  -- This loop runs once. Lua 5.4 closes the fourth value of a generic `for` on every exit, and
  -- unlike `<close>` this syntax also compiles in older versions.
  for _ in type, handler, nil, handler do -- luacheck: ignore 512
    return returned(handler, fn(...))
  end
end

return cleanup
