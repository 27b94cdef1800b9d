-- The loaded libdqlite: its version, its features, and the error for a feature that it lacks.

local errors = require "dqlite.error"
local node_core = require "dqlite.node_core"

local math, select, string = math, select, string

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

local function dotted(number)
  return string.format("%d.%d.%d", math.floor(number / 10000),
    math.floor(number / 100) % 100, number % 100)
end

local library = {
  features = node_core.features(),
  version = dotted(node_core.version_number()),
  -- A later version may treat its files differently, so they are left to it.
  has_known_files = node_core.version_number() < 11900,
}

function library.unsupported(name)
  local message
  if SINCE[name] then
    message = ("%s needs libdqlite %s or newer; the one loaded calls itself %s"):format(name,
      SINCE[name], library.version)
  else
    message = name .. " needs a guarded node: " .. select(2, node_core.guard())
  end
  return errors.new { kind = "unsupported", message = message }
end

return library
