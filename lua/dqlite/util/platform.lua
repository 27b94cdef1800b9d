--- Decides whether the library runs in nginx.
-- @module dqlite.util.platform

-- The global `ngx` proves nothing, because test frameworks replace it with a mock. Only nginx
-- also replaces the coroutine functions, and keeps Lua's own under new names.
local is_nginx = rawget(coroutine, "_wrap") ~= nil and rawget(coroutine, "_yield") ~= nil

return {
  ngx = is_nginx and package.loaded.ngx or nil, -- nginx's API; nil anywhere else
}
