--- Embedded nodes with a small quota. See spec.support.nodes for setup and teardown.
local dqlite = require "dqlite"
local nodes = require "spec.support.nodes"
local patient = require "spec.support.patient"
local probe = require "dqlite.cluster.probe"

local full_node = {}

local pools = {}

--- Returns the row of SHOW NODE.
function full_node.status(node)
  return assert(probe.show(node.address, patient(), "NODE"))[1]
end

--- Starts a node with this `memory_limit`, or calls `pending` if it has no quota.
function full_node.start(pending, memory, options)
  options = options or {}
  options.memory_limit = memory
  local node = nodes.make(options)
  if node then assert(node:start()) end
  if node and full_node.status(node).quota_bytes then return node end
  pending "the quota needs a guarded libdqlite 1.18.7"
end

--- Returns a pool, which `stop_all` closes.
function full_node.pool(node, database, on_event)
  pools[#pools + 1] = assert(dqlite.create_pool(node.address,
    patient { database = database, on_event = on_event }))
  return pools[#pools]
end

function full_node.stop_all()
  while pools[1] do table.remove(pools):close() end
  nodes.stop_all()
end

--- Runs an INSERT ... SELECT for `count` rows.
function full_node.insert(pool, text, count)
  return pool:execute("WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)"
    .. text .. " FROM n", count)
end

--- Repeats that, with ever fewer rows, until the quota refuses a single one.
function full_node.fill(pool, text, count)
  while count > 0 do
    local done, err = full_node.insert(pool, text, count)
    assert(done or err.name == "SQLITE_FULL" or err.name == "SQLITE_TOOBIG", tostring(err))
    if not done then count = math.floor(count / 2) end
  end
end

return full_node
