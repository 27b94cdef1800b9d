--- Detects the end of an nginx request or timer, which nginx does not report.
-- @module dqlite.nginx.request

local get_request = require "resty.core.base".get_request
local jobs = require "dqlite.nginx.jobs"
local phases = require "dqlite.nginx.phases"

local pcall, setmetatable = pcall, setmetatable
local ngx = require "dqlite.util.platform".ngx

local requests = {
  NO_SOCKET = "nginx has no socket left for the request: raise worker_connections, and"
    .. " worker_rlimit_nofile",
}

--- Returns true if nginx can open another socket.
function requests.has_free_socket()
  local sock = ngx.socket.udp()
  return sock:setpeername("127.0.0.1", 9) == 1 and sock:close() == 1
end

local Request = {}
Request.__index = Request

-- A socket takes memory until its request ends, even once it is closed. So a request that has had
-- this many keeps the last one open, and shares it.
local MAX_SOCKETS = 100
local counts = setmetatable({}, { __mode = "k" }) -- ngx.ctx -> how many it has had
local kept = setmetatable({}, { __mode = "k" }) -- ngx.ctx -> the Request that it shares

-- An application may pass its ngx.ctx to a later request, which may even get the same address.
-- nginx refuses to send a function, but only after it has found the socket open.
local function is_reusable(self)
  return self.is_open and self:is_current() and not pcall(self.sentinel.send, self.sentinel, pcall)
end

--- Returns an object that detects the end of the current request.
-- @treturn table|nil with `has_ended()` and `close()`; nil if nginx cannot open a socket
function requests.watch()
  jobs.tick_faster()
  local ctx = ngx.ctx
  if kept[ctx] and is_reusable(kept[ctx]) then return kept[ctx] end
  local count = (counts[ctx] or 0) % MAX_SOCKETS + 1
  local self = setmetatable({ sentinel = ngx.socket.udp(), is_open = false, id = get_request(),
    pcall_as_owner = requests.bound_pcall(), is_shared = count == MAX_SOCKETS }, Request)
  self:open()
  counts[ctx], kept[ctx] = count, self.is_shared and self or nil
  return self.is_open and self or nil
end

function Request:open()
  self.is_open = self.sentinel:setpeername("127.0.0.1", 9) == 1
end

--- Returns true if the watched request has ended. nginx has no notification for that, but it does
-- close a request's sockets, so each watched request holds an unused UDP socket. This function
-- tries to close it. That raises if the request is alive but is not the caller; succeeds if the
-- request is the caller, which then reopens the socket; and returns nil if nginx has already closed
-- it.
function Request:has_ended()
  if not self:can_tell() then return false end
  local is_ours, closed = pcall(self.sentinel.close, self.sentinel)
  if not is_ours then return false end
  -- Other requests may be ending too, so keep the checks frequent.
  if closed then self:open() else jobs.tick_faster() end
  return not closed
end

--- Returns true if the request has ended, or if `test(...)` finds that nginx has discarded one of
-- its coroutines. The test runs as that request, since no other can see a killed light thread. An
-- error counts as true: nginx raises one after a redirect to a location without Lua.
-- @tparam function|false test must not yield
function Request:has_discarded(test, ...)
  if self:has_ended() then return true end
  if not (test and self:can_tell()) then return false end
  local ok, is_discarded = self.pcall_as_owner(test, ...)
  return not ok or is_discarded
end

--- Returns true if `has_ended` works here: the socket is open, and this phase could reopen it.
function Request:can_tell()
  return self.is_open and not phases.refusal()
end

--- Returns true if the caller runs in the watched request, provided that it has not ended.
function Request:is_current()
  return self.id == get_request()
end

--- Closes the socket, once `has_ended` is no longer needed.
function Request:close()
  if not self.is_shared then pcall(self.sentinel.close, self.sentinel) end
end

--- Returns a value that identifies the current request or timer.
function requests.context()
  return ngx.ctx
end

-- Lua's own functions, which ngx_lua has replaced.
local wrap, yield = rawget(coroutine, "_wrap"), rawget(coroutine, "_yield")

-- Between calls, the coroutine refers only to the results, so that the arguments can be collected.
local function reply(...)
  return reply(pcall(yield(...)))
end

local function serve_calls(...)
  return reply(pcall(...))
end

--- Returns a function like pcall, whose calls nginx attributes to the current request even if
-- another one makes them: a coroutine belongs to the request that created it. The calls must not
-- yield. The caller must know that the request has not ended, because nginx then frees its memory.
function requests.bound_pcall()
  return wrap(serve_calls)
end

return requests
