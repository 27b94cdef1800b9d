--- Finds out what the host provides: nginx, LuaJIT and optional globals.
-- @module dqlite.util.platform

local pcall = pcall

-- The global `ngx` proves nothing, because test frameworks replace it with a mock. Only nginx
-- also replaces the coroutine functions, and keeps Lua's own under new names.
local is_nginx = rawget(coroutine, "_wrap") ~= nil and rawget(coroutine, "_yield") ~= nil

local ngx = is_nginx and package.loaded.ngx or nil

-- Returns a global that may not exist. Globals can be inherited, which rawget would miss, or
-- strict, so that reading a missing one raises an error.
local function optional(globals, name)
  local exists, value = pcall(function() return globals[name] end)
  return exists and value or nil
end

-- An inherited `jit` may be a stub, which some hosts return for any undefined global.
local jit = _VERSION == "Lua 5.1" and optional(_G, "jit")

return {
  dofile = optional(_G, "dofile"),
  newproxy = _VERSION == "Lua 5.1" and optional(_G, "newproxy"),
  is_luajit = type(jit) == "table" and (rawget(_G, "jit") or rawget(jit, "version")) ~= nil,
  jit_version = type(jit) == "table" and rawget(jit, "version"),
  ngx = ngx, -- nginx's API; nil anywhere else
  subsystem = ngx and ngx.config.subsystem, -- "http" or "stream"
}
