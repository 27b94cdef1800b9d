--- Adapts the library to HAProxy, whose debug hook makes a script yield after a few thousand
-- instructions. In a call or a transaction, that would let the next request block the thread while
-- it waits for the first one's lock.
-- @module dqlite.util.haproxy

local type = type
local sethook = debug.sethook

---@class dqlite.util.haproxy
local haproxy = {}

local api = rawget(_G, "core")
local is_haproxy = type(api) == "table" and rawget(api, "register_service") ~= nil

-- Thread 0 is the Lua state that all threads share. They spin on its lock until the watchdog fires.
if is_haproxy and api.thread == 0 then
  error("dqlite: with lua-load, a call that waits would abort HAProxy: use lua-load-per-thread", 0)
end

--- In HAProxy, makes a function remove that hook. It stays removed, since the call may have begun a
-- transaction, until HAProxy resumes the script after its next yield.
---@generic T
---@param fn T any other value is returned unchanged, as is a function outside HAProxy
---@return T
function haproxy.uninterrupted(fn)
  if not is_haproxy or type(fn) ~= "function" then return fn end
  return function(...)
    sethook()
    return fn(...)
  end
end

return haproxy
