--- Copies a database of a cluster into one SQLite file.
-- @module dqlite.command.copy

local contents = require "dqlite.cluster.database"
local classes = require "dqlite.util.class"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local requests = require "dqlite.protocol.requests"
local source = require "dqlite.cluster.restore_source"
local write_probe = require "dqlite.command.write_probe"
local views = require "dqlite.cluster.node"

local io, math, ipairs, pcall, require = io, math, ipairs, pcall, require

local copy = {}

local HEARTBEAT_SECONDS = 1 -- within this time, a follower learns of all earlier commits

-- Just under 2 GiB. A node crashes (libdqlite 1.11.1) or refuses if a dump, including the WAL,
-- reaches that size.
local MAX_DATABASE_BYTES = 2000 * 1024 * 1024

--- Checks on the leader that a database exists and is small enough to dump. A database that the
-- leader cannot read passes, since other nodes may have an intact copy.
-- @tparam table cluster
-- @tparam string database
-- @treturn number|nil its size in bytes; 0 if that is unknown
-- @return the error
function copy.check_size(cluster, database)
  local conn, err = cluster:connect { database = database, create = false }
  local size
  if conn then
    size, err = contents.size(conn)
    conn:close()
  end
  if err and (err.kind == "closed" or err.name == "SQLITE_CORRUPT") then return 0 end
  if not size then return nil, err end
  if size <= MAX_DATABASE_BYTES then return size end
  return nil, ("the database is %.0f MB, but a node can send at most 2097 MB. `luadqlite backup"
    .. " --dir` has no such limit"):format(size / 1e6)
end

-- Returns the address of a node that has applied a new test write, or nil. Prefers a follower,
-- since dumping the leader blocks writes. Only voters report which leader they follow.
local function find_by_write(cluster, health, options)
  local number = write_probe.write(health.leader, options, health.nodes)
  if not number then return nil end
  local function has_applied(address)
    return write_probe.await(cluster, address, number, core.now() + HEARTBEAT_SECONDS)
  end
  for _, node in ipairs(health.nodes) do
    local follows = node.role == "voter" and node.answers and node.leader == health.leader
    if follows and node.address ~= health.leader and has_applied(node.address) then
      return node.address
    end
  end
  return has_applied(health.leader) and health.leader or nil
end

-- Returns the address of the node that answers a linearizable read, or nil and the error.
local function find_by_read(cluster, database)
  local conn, err = cluster:connect { database = database, create = false }
  if not conn then return nil, err end
  local address = classes.state_of(conn).channel.name
  local done, failed = conn:fetchval("SELECT 1", {}, { consistency = "linearizable" })
  conn:close()
  return done and address, failed
end

-- Returns the address of a node that has provably applied every acknowledged write, or nil and the
-- reason. A dump proves nothing: a deposed leader or a node with a full disk sends one, too.
local function find_current_node(context, health, database)
  if not health.leader then return nil, "there is no leader" end
  local address, err = find_by_write(context:cluster(), health, context:options()), nil
  if not address then address, err = find_by_read(context:cluster(), database) end
  return address, err and ("the leader cannot be confirmed (%s)"):format(errors.describe(err))
end

local function find_any_voter(health)
  for _, node in ipairs(health.nodes) do
    if node.role == "voter" and node.answers then return node.address end
  end
end

--- Dumps one node's copy of a database into a file.
-- @tparam table cluster
-- @tparam string address of the node
-- @tparam string database
-- @tparam string path of the file, which is replaced
-- @tparam[opt] table hooks as for requests.dump
-- @treturn number|nil its size in bytes
-- @return the error
function copy.from_node(cluster, address, database, path, hooks)
  local sizes, err = views.ask(cluster.settings, cluster.loop, address, cluster.settings.timeout,
    requests.dump, database, math.huge, path, hooks)
  return sizes and sizes[database], err
end

--- Returns a `progress` hook for `from_node` that draws a bar.
-- @tparam table context of the command
-- @tparam string label
-- @tparam[opt] number size from `check_size`
function copy.progress_hook(context, label, size)
  context:progress(label, 0, size ~= 0 and size or nil)
  return function(bytes) context:progress(label, bytes, size ~= 0 and size or nil) end
end

--- Returns true if there is a file with this name.
function copy.exists(path)
  local _, kind = core.read_file(path, 0)
  return kind ~= "missing"
end

--- Returns true if copies can be verified. That requires SQLite, which only dqlite.node_core links.
function copy.can_verify()
  return (pcall(require, "dqlite.node_core"))
end

--- Verifies a copy. Returns why it is unusable (corrupt, unreadable, or taken during an unfinished
-- restore), or nil. Also returns nil if SQLite is not installed.
-- @tparam string|int file its name, or a descriptor
-- @tparam string origin the address or the directory of the node
-- @tparam string database
function copy.find_fault(file, origin, database)
  if not copy.can_verify() then return nil end
  local damage, err = source.find_damage(file)
  if err then return "it cannot be verified: " .. errors.describe(err) end
  if damage then
    return ("the copy from %s is corrupt (%s). Run `luadqlite check %s`"):format(origin, damage,
      errors.visible(database))
  end
  return source.is_unfinished(file) and "a restore of this database is running, or was interrupted"
    .. " and must be repeated" or nil
end

-- Returns the address of the node to copy, or nil and the reason. A node that may be stale is used
-- only for a new file, and with a warning.
local function choose_node(context, health, database, path, must_be_current)
  local address, reason = find_current_node(context, health, database)
  if address then return address end
  address = health.leader or find_any_voter(health)
  if not address then return nil, "no node is responding: see `luadqlite status`" end
  if must_be_current then return nil, reason .. ": see `luadqlite status`" end
  if copy.exists(path) then
    return nil, ("%s, so the copy may be older than %s. Give the copy a new name")
      :format(reason, path)
  end
  context:progress()
  io.stderr:write("luadqlite: warning: ", reason, ", so the copy may be out of date\n")
  return address
end

--- Writes a verified copy from a node that is up to date.
-- @tparam table context of the command
-- @tparam string database
-- @tparam string path of the file, which is replaced
-- @tparam[opt] boolean must_be_current fail if the copy may be stale, even if `path` is a new file
-- @treturn number|nil its size in bytes
-- @return the error
function copy.from_cluster(context, database, path, must_be_current)
  local cluster = context:cluster()
  context:progress "querying the nodes"
  local health, err = cluster:health()
  if not health then return nil, err end
  local size = 0
  if health.leader then size, err = copy.check_size(cluster, database) end
  if not size then return nil, err end
  local address, reason = choose_node(context, health, database, path, must_be_current)
  if not address then return nil, reason end
  return copy.from_node(cluster, address, database, path, {
    progress = copy.progress_hook(context, address ~= health.leader and "copying " .. database
      or "copying (blocks writes)", size),
    verify = function(descriptor)
      context:progress("verifying " .. database)
      return copy.find_fault(descriptor, address, database)
    end,
  })
end

return copy
