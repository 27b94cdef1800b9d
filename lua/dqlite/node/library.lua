-- The loaded libdqlite: its version, its features, the protections that are installed in it, and
-- the error for a feature that it lacks.

local errors = require "dqlite.error"
local node_core = require "dqlite.node_core"
local protection = require "dqlite.util.protection"
local release = require "dqlite.util.release"

local ipairs, math = ipairs, math

-- The first version with each feature (checked in the tags of canonical/dqlite).
local SINCE = {
  latency = "1.9.0",
  failure_domain = "1.5.0",
  snapshot = "1.8.0",
  ipv6 = "1.12.0",
  block_size = "1.15.0",
  target_voters = "1.15.0",
  target_standbys = "1.15.0",
  role_management = "1.15.0",
  auto_recovery = "1.16.0",
  snapshot_compression = "1.16.2",
  snapshot_strategy = "1.18.2",
  busy_timeout = "1.18.2",
}

-- The options that work only on a guarded node, since lua-dqlite's own hooks enforce them.
local LIMITS = {
  "statement_timeout", "transaction_size", "idle_in_transaction_timeout", "max_wal_size",
}

local oldest, is_tested, max_message_bytes = node_core.identify()
local setting = os.getenv "DQLITE_GUARD"

local library = {
  LIMITS = LIMITS,
  features = node_core.features(),
  -- The version that libdqlite reports, which may differ from the actual release.
  version = release.dotted(node_core.version_number()),
  release = release.name(oldest),
  is_tested = is_tested,
  is_outdated = oldest < release.CURRENT,
  installed = protection.NONE,
  -- The size limit for one Raft message.
  max_message_bytes = max_message_bytes > 0 and max_message_bytes or math.huge,
  -- Since 1.18.3, a snapshot can be read only with the compression setting that wrote it.
  detects_compression = oldest < 11803,
  obstacle = "this libdqlite is untested: use dqlite.app, which tests the guard first",
}

-- A libdqlite is trusted if it is a tested version, or if the operator vouches for it by setting
-- DQLITE_GUARD to its exact version, which thus lapses at the next upgrade. With an untrusted
-- version, lua-dqlite reads the node's files but never repairs them.
library.is_trusted = library.is_tested or setting == library.version
library.needs_trial = not library.is_trusted and setting ~= "0"

--- Installs protections for all nodes of this process. Only the first call has an effect, and only
-- before the first node starts.
-- @tparam number wanted a set of dqlite.util.protection
-- @treturn number the installed protections. If there are none, `library.obstacle` says why
function library.install(wanted)
  local installed, obstacle = node_core.install(wanted)
  library.installed, library.obstacle = installed, obstacle
  if installed == protection.ALL then library.max_message_bytes = math.huge end
  for _, name in ipairs(LIMITS) do library.features[name] = installed ~= protection.NONE end
  return installed
end

if not library.needs_trial then library.install(protection.ALL) end

--- Returns the error for a feature that the loaded libdqlite lacks.
function library.unsupported(name)
  local message
  if SINCE[name] then
    message = ("%s needs libdqlite %s or newer; the loaded library reports version %s"):format(name,
      SINCE[name], library.version)
  else
    message = name .. " needs a guarded node: " .. library.obstacle
  end
  return errors.new { kind = "unsupported", message = message }
end

return library
