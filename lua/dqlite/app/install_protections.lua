--- Installs the protections (hooks that work around libdqlite's faults) in the node's process, and
-- logs those that stay disabled. With an untested libdqlite, they are first tried in a child
-- process (dqlite.app.trial).
-- @module dqlite.app.install_protections

local files = require "dqlite.node.files"
local library = require "dqlite.node.library"
local log = require "dqlite.app.log"
local node_core = require "dqlite.node_core"
local protection = require "dqlite.util.protection"
local release = require "dqlite.util.release"
local trial = require "dqlite.app.trial"

local os, ipairs, table, tostring = os, ipairs, table, tostring

local UNTESTED = "libdqlite %s is newer than any version lua-dqlite was tested with"
local TRUST = ". Damaged files are not repaired automatically. If `make test-node` passes with"
  .. " DQLITE_GUARD=%s in the environment, that setting turns everything on"
local UNKNOWN_FILES = "%s/data contains files that lua-dqlite does not recognize and cannot check"
  .. " for damage"

local function warn(message)
  log.alert("warning", "protection", message)
end

-- Returns the set of protections to install and why any are left out. With an untested libdqlite, a
-- trial run decides. Returns nil if the parent process exits during the trial.
local function choose(config, env)
  if not library.needs_trial then return protection.ALL end
  local reason = UNTESTED:format(library.release)
  env.report_start(reason .. ", so the node is running a trial first")
  local features, failure = trial.run(config, {
    report = env.report_obstacle,
    pause = function(seconds) return node_core.command(seconds) ~= nil end,
  })
  return features, failure and ("%s, and its trial failed: %s"):format(reason, failure) or reason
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
    .. " reports (%s)"):format(setting, library.version))
end

--- Chooses, installs and logs the protections.
-- @tparam table config the app's options
-- @tparam table env with `report_start` and `report_obstacle`
-- @treturn string|nil the fields for app:status, each preceded by a tab: the release, whether it is
-- tested, the protections, and why any are disabled. nil if the host has exited meanwhile
return function(config, env)
  check_setting()
  -- Remove the leftovers of an interrupted trial run, even if no trial is needed this time.
  trial.remove_files(config.dir)
  local wanted, reason = choose(config, env)
  if not wanted then return nil end
  local installed = library.install(wanted)
  if not library.is_trusted and files.has_unknown(config.dir .. "/data") then
    warn(UNKNOWN_FILES:format(config.dir))
  end
  log.event("info", "libdqlite", ("%s%s (%s)"):format(library.release,
    library.is_tested and "" or ", untested", protection.describe(protection.decode(installed))))
  if library.is_outdated then log.event("warning", "libdqlite", release.OUTDATED) end
  if installed ~= wanted then reason = library.obstacle end
  if installed == protection.NONE then
    warn_unguarded(config, reason)
  elseif installed ~= protection.ALL then
    warn(("%s (%s)%s"):format(reason,
      protection.describe(protection.decode(installed)), TRUST:format(library.version)))
  end
  return table.concat({ "", library.release, tostring(library.is_tested), installed,
    ((reason or ""):gsub("%c+", " ")) }, "\t")
end
