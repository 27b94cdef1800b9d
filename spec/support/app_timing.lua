--- Shortens the intervals of dqlite.app, so that machines find each other sooner.

local TIMING = [[
  require "dqlite.app.membership".POLL_SECONDS = 0.1
  require "dqlite.app.maintenance".INTERVAL_SECONDS = 0.5
  require "dqlite.app.node_monitor".DISK_RESTART_SECONDS = %g
]]

--- Returns Lua code for the variable LUA_INIT of `luadqlite node`.
-- @tparam[opt] number disk_restart_seconds after which a failing file operation restarts the node;
-- by default longer than any spec takes
return function(disk_restart_seconds)
  return TIMING:format(disk_restart_seconds or 3600)
end
