--- Copies a database of a cluster into one SQLite file.
-- @module dqlite.command.copy

local contents = require "dqlite.cluster.contents"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local requests = require "dqlite.protocol.requests"
local source = require "dqlite.cluster.source"
local storage = require "dqlite.command.storage"
local views = require "dqlite.cluster.node"

local io, math, ipairs, pcall, require = io, math, ipairs, pcall, require

local copy = {}

local HEARTBEAT = 1 -- seconds after which a follower knows all that was committed before

-- Bytes of a database. If a node has to send 2 GiB, which includes the log, it crashes (1.11.1) or
-- refuses.
local LARGEST = 2000 * 1024 * 1024

--- Asks the leader whether a database exists, and is small enough to be copied. One that the leader
-- cannot read passes, since other nodes may have an intact copy.
-- @tparam table cluster
-- @tparam string database
-- @treturn true|nil
-- @return the error
function copy.is_possible(cluster, database)
  local conn, err = cluster:connect { database = database, create = false }
  local size
  if conn then
    size, err = conn:fetchval(contents.SIZE)
    conn:close()
  end
  if err and (err.kind == "closed" or err.name == "SQLITE_CORRUPT") then return true end
  if not size then return nil, err end
  if size <= LARGEST then return true end
  return nil, ("it has %.0f MB, and a node can copy 2097 MB at most"):format(size / 1e6)
end

-- Does a node have all that was committed before? `number` is from storage.write.
local function is_current(cluster, address, number)
  if number then return storage.await(cluster, address, number, core.now() + HEARTBEAT) end
  core.sleep(HEARTBEAT)
  return true
end

-- Returns the address of a node that has the data. A copy from the leader stops its writers. Of the
-- others, only a voter can tell that it follows the leader. One with a full disk is out of date.
local function find_node(cluster, health, options)
  local number = health.leader and storage.write(health.leader, options, health.nodes)
  for _, node in ipairs(health.nodes) do
    local follows = node.role == "voter" and node.answers and node.leader == health.leader
    if follows and node.address ~= health.leader and is_current(cluster, node.address, number) then
      return node.address
    end
  end
  return health.leader
end

--- Writes the copy that one node has.
-- @tparam table cluster
-- @tparam string address of the node
-- @tparam string database
-- @tparam string path of the file, which is replaced
-- @tparam[opt] function verify as for requests.dump
-- @treturn number|nil its size in bytes
-- @return the error
function copy.from_node(cluster, address, database, path, verify)
  local sizes, err = views.ask(cluster.settings, cluster.loop, address, cluster.settings.timeout,
    requests.dump, database, math.huge, path, verify)
  return sizes and sizes[database], err
end

-- Returns why a new copy must not replace an older one, or nil.
local function find_fault(descriptor, address, database)
  if not pcall(require, "dqlite.node_core") then
    io.stderr:write "luadqlite: warning: the copy is not verified, which needs lua-dqlite-node\n"
    return nil
  end
  local damage, err = source.find_damage(descriptor)
  if err then return "it cannot be verified: " .. errors.describe(err) end
  return damage and ("the copy from %s is corrupt (%s). Run `luadqlite check %s`"):format(address,
    damage, database)
end

--- Writes a verified copy from a node that is up to date.
-- @tparam table context of the command
-- @tparam string database
-- @tparam string path of the file, which is replaced
-- @treturn number|nil its size in bytes
-- @return the error
function copy.from_cluster(context, database, path)
  local cluster = context:cluster()
  context:progress "asking the nodes"
  local health, err = cluster:health()
  if not health then return nil, err end
  local address, allowed = find_node(cluster, health, context:options()), true
  if not address then return nil, "no node answers: see `luadqlite status`" end
  -- without a leader, the other nodes can still be copied
  if health.leader then allowed, err = copy.is_possible(cluster, database) end
  if not allowed then return nil, err end
  context:progress(address ~= health.leader and "copying from " .. address
    or "copying from the leader: other programs cannot write meanwhile")
  return copy.from_node(cluster, address, database, path, function(descriptor)
    context:progress "verifying the copy"
    return find_fault(descriptor, address, database)
  end)
end

return copy
