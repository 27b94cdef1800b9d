--- The kinds of nodes on which random lists are compared (comparison.lua).
local features = require "spec.support.server_features"
local patient = require "spec.support.patient"
local scale = require "spec.support.scale"
local services = require "spec.support.services"
local tls = require "spec.support.tls"

local servers = {}

local FIRST_SEED, SEEDS = tonumber(os.getenv "SEED" or 1), scale.count(1)

--- The range of the seeds to run.
servers.FIRST_SEED, servers.LAST_SEED = FIRST_SEED, FIRST_SEED + SEEDS - 1

servers.KINDS = {
  { name = "a #guarded node", groups_lists = true },
  { name = "a node with #TLS", groups_lists = true, has_tls = true },
  { name = "an #unguarded node", is_unguarded = true, variables = "DQLITE_GUARD=0",
    lacks_returning = features.block_size and not features.snapshot_strategy },
}

-- Returns the option for a client, and the variables for the node.
local function make_certificates(dir)
  local made = tls.certificates(dir)
  made:authority "ca"
  made:issue("node", "ca", "node.test")
  local option, variables = { ca = made:path "ca", cert = made:path "node",
    key = made:key_path "node", server_name = "node.test" }, ""
  for name, value in pairs(option) do
    variables = ("%s DQLITE_TLS_%s=%s"):format(variables, name:upper(), value)
  end
  return option, variables
end

--- Starts a node of one of the KINDS.
-- @treturn table for comparison.run, without `run_all`
-- @treturn table its cluster (spec/support/services.lua)
function servers.start(kind)
  local cluster = services.plan(1, kind.variables)
  local node, options = cluster[1], patient()
  if kind.has_tls then options.tls, node.variables = make_certificates(cluster.place.path) end
  node:start()
  node:await("/readyz", 200)
  return { address = node.address, options = options, groups_lists = kind.groups_lists,
    is_unguarded = kind.is_unguarded, lacks_returning = kind.lacks_returning }, cluster
end

return servers
