--- `luadqlite clients` and `luadqlite kill`: list and close the client connections of a node.
-- @module dqlite.command.clients

local clusters = require "dqlite.cluster"
local cluster_member = require "dqlite.cluster.member"
local node_list = require "dqlite.util.node_list"
local node_status = require "dqlite.cluster.node_status"
local output = require "dqlite.command.output"
local probe = require "dqlite.cluster.probe"

local ipairs, table = ipairs, table

local function add_node_option(command)
  command:option("--node", "The node to query (default: the leader, which runs all statements).")
    :argname "ADDRESS"
end

local function open_named(address, context)
  local cluster, err = clusters.new(address, context:options())
  if not cluster then return nil, err end
  if context:has_cluster() then cluster = context:cluster() end
  -- The address may be one that a member advertises, as printed by `status`.
  if not node_list.find_address(cluster.listed, address) then cluster:health() end
  return node_status.reader(cluster, cluster_member.named(cluster, address))
end

-- Returns a reader for the node that the arguments select.
local function open_node(args, context)
  if args.node then return open_named(args.node, context) end
  local cluster = context:cluster()
  local leader, err = cluster:leader()
  return leader and node_status.reader(cluster, cluster_member.at(cluster, leader.address)), err
end

local function print_clients(list, context)
  if context.json then return context:print_json(list) end
  local rows = {}
  for i, each in ipairs(list) do
    rows[i] = { each.id, each.address, each.certificate, each.database,
      output.duration(each.age_seconds), each.state, output.duration(each.state_seconds),
      each.lock_seconds and output.duration(each.lock_seconds),
      each.statement and each.statement:gsub("%s+", " ") }
  end
  context:print_table({ "ID", "ADDRESS", "CERTIFICATE", "DATABASE", "AGE", "STATE", "FOR", "LOCK",
    "STATEMENT" }, rows)
end

local clients = { summary = "List client connections and what they are doing." }

function clients.define(command)
  add_node_option(command)
  command:epilog("LOCK shows how long a client has held the write lock. STATEMENT is its current or"
    .. " most recent statement.")
end

function clients.run(args, context)
  local node, err = open_node(args, context)
  if not node then return nil, err end
  local list, failed = node:show "CLIENTS"
  node:close()
  if not list then return nil, failed end
  table.sort(list, function(a, b) return a.id < b.id end)
  print_clients(list, context)
  return true
end

local kill = { summary = "Close a client connection and roll back its transaction." }

function kill.define(command)
  command:argument("id", "The client ID, from `luadqlite clients` or `luadqlite status`.")
    :convert(function(text) return text:match "^%d+$" end)
  add_node_option(command)
  command:epilog "A write that is already being committed still takes effect."
end

function kill.run(args, context)
  local node, err = open_node(args, context)
  if not node then return nil, err end
  local list, failed = probe.kill(node, args.id)
  node:close()
  if not list then return nil, failed end
  if not list[1] then
    return nil, ("%s has no client %s: see `luadqlite clients`"):format(node.address, args.id)
  end
  if not context.json then output.write "Closed this connection:\n" end
  print_clients(list, context)
  return true
end

return { clients = clients, kill = kill, add_node_option = add_node_option, open_node = open_node }
