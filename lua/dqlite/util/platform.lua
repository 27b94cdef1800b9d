--- Decides whether the library runs in nginx.
-- @module dqlite.util.platform

-- The global `ngx` proves nothing, because test frameworks replace it with a mock. Only nginx
-- also replaces the coroutine functions, and keeps Lua's own under new names.
local is_nginx = rawget(coroutine, "_wrap") ~= nil and rawget(coroutine, "_yield") ~= nil

local ngx = is_nginx and package.loaded.ngx or nil

return {
  ngx = ngx, -- nginx's API; nil anywhere else
  subsystem = ngx and ngx.config.subsystem, -- "http" or "stream"
}
