--- Logs which libdqlite the node's process has loaded, and whether the node is guarded.
-- @module dqlite.app.library_report

local errors = require "dqlite.error"
local library = require "dqlite.node.library"
local log = require "dqlite.app.log"

local os, ipairs, tostring = os, ipairs, tostring

local function warn(message)
  log.alert("warning", "protection", message)
end

local function warn_unguarded(config, reason)
  warn("this node is not guarded, so clients can crash it, it can lose acknowledged writes,"
    .. " and failover is slow: " .. reason)
  for _, name in ipairs(library.LIMITS) do
    if config[name] then warn(("%s has no effect without the guard"):format(name)) end
  end
  -- With several databases, these versions can free pages that belong to another database
  -- (docs/internals/server-hazards.md, Requests that kill).
  if library.version:find "^1%.17%." or library.version == "1.18.0" then
    warn("this libdqlite destroys data if the cluster has several databases: use only one,"
      .. " or install 1.18.7")
  end
end

local function check_setting()
  local setting = os.getenv "DQLITE_GUARD" or ""
  if setting == "" or setting == "0" or setting == library.version then return end
  warn(("DQLITE_GUARD=%s is ignored because it is neither 0 nor the version that libdqlite"
    .. " reports (%s)"):format(errors.visible(setting), library.version))
end

--- Logs the library's version, and any warnings about it.
-- @tparam table config the app's options
-- @treturn string the fields of dqlite.app's Library, each as a tab and `name=value`
return function(config)
  check_setting()
  log.event("info", "libdqlite", ("%s%s (%s)"):format(library.release,
    library.is_tested and "" or ", untested", library.is_guarded and "guarded" or "not guarded"))
  if library.outdated then log.event("warning", "libdqlite", library.outdated) end
  if not library.is_guarded then warn_unguarded(config, library.obstacle) end
  if library.is_guarded and not library.limits_inputs then
    warn(("the limits on JSON and searches do not work with SQLite %s, so a client's value can"
      .. " crash this node: use the SQLite of Debian 12 or 13"):format(library.sqlite_version))
  end
  if library.is_guarded and not library.has_quota and (config.memory_limit or 0) > 0 then
    warn "memory_limit has no effect, because the quota needs libdqlite 1.18.7"
  end
  return ("\tversion=%s\ttested=%s%s"):format(library.release, tostring(library.is_tested),
    library.obstacle and "\treason=" .. library.obstacle or "")
end
