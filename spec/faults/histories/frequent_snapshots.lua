-- As LUA_INIT, makes the nodes of a process take a snapshot after every SNAPSHOT_ENTRIES entries.
local node = require "dqlite.node"

local ENTRIES = tonumber(os.getenv "SNAPSHOT_ENTRIES")

local new = node.new

function node.new(settings)
  settings.snapshot = { threshold = ENTRIES, trailing = ENTRIES }
  return new(settings)
end
