--- `luadqlite databases`: lists the databases of a cluster, or those in a node's directory.
-- @module dqlite.command.databases

local contents = require "dqlite.cluster.database"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local extract = require "dqlite.command.extract"
local write_probe = require "dqlite.command.write_probe"
local server_version = require "dqlite.command.server_version"

local ipairs = ipairs

local NAMES = ([[
WITH RECURSIVE names (position, name) AS (SELECT 0, ?1
  UNION ALL SELECT position + 1, %s(position + 1) FROM names
  WHERE name IS NOT NULL)
SELECT name FROM names WHERE name <> ?1 ORDER BY name]]):format(core.extensions.DATABASE_FUNCTION)

local CANNOT_LIST = "databases can be listed only if all nodes are guarded. Use --dir with a"
  .. " node's directory instead, which requires lua-dqlite-node"

local function list_names(context)
  local cluster = context:cluster()
  local health, err = context:health()
  if not health then return nil, err end
  local leader, failed = cluster:leader() -- it may have been too busy for the health check
  if not leader then return nil, failed end
  local can_list = cluster.trusted.is_guarded and server_version.is_safe(cluster, health.nodes)
  if not can_list then return nil, CANNOT_LIST end
  local conn, rows
  conn, err = cluster:connect { database = write_probe.DATABASE, create = true }
  if not conn then return nil, err end
  rows, err = conn:fetch(NAMES, write_probe.DATABASE)
  conn:close()
  if err and err.message:find "no such function" then return nil, CANNOT_LIST end
  return rows, err
end

--- Lists the databases that have tables, by querying the leader.
-- @tparam table context of the command
-- @treturn table|nil a list with `database` and `size` in bytes, in the order of their names. A
-- database that the leader cannot read has an `error` instead of a size
-- @return the error
local function list(context)
  context:progress "querying the leader"
  local names, err = list_names(context)
  if not names then return nil, err end
  local found = {}
  for _, row in ipairs(names) do
    local size, failed =
      contents.measure(context:cluster():connect { database = row.name, create = true })
    if size ~= 0 then found[#found + 1] = { database = row.name, size = size, error = failed } end
  end
  return found
end

--- Prints a table of database names and sizes. `found` is the result of `list`.
local function show(context, found)
  local rows = {}
  for i, each in ipairs(found) do
    local size = each.size
    rows[i] = { each.database, context.json and size or size and core.format_size(size) }
  end
  context:progress()
  context:print_table({ "DATABASE", "SIZE" }, rows)
end

local databases = { summary = "List the databases and their sizes." }

function databases.define(command)
  command:option("--dir", "Read a node's directory instead of querying the cluster."):argname "DIR"
  command:epilog "Databases without tables are omitted. With --json, sizes are in bytes."
end

function databases.run(args, context)
  local found, err = args.dir and extract.list(context, args.dir), nil
  if not found then found, err = list(context) end
  if not found then return nil, err end
  show(context, found)
  for _, each in ipairs(found) do
    if each.error and each.error.name ~= "SQLITE_CORRUPT" then
      err = ("%s\n  %s: %s"):format(err or "some databases cannot be read:",
        errors.visible(each.database), errors.describe(each.error))
    end
  end
  return not err or nil, err
end

return { databases = databases, list = list, show = show }
