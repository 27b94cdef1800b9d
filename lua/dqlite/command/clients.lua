--- `luadqlite clients` and `luadqlite kill`: list and close the client connections of a node.
-- @module dqlite.command.clients

local output = require "dqlite.command.output"
local probe = require "dqlite.cluster.probe"

local ipairs, table = ipairs, table

local function add_node_option(command)
  command:option("--node", "The node to query (default: the leader, which runs all statements).")
    :argname "ADDRESS"
end

local function find_node(args, context)
  if args.node then return args.node end
  local leader, err = context:cluster():leader()
  return leader and leader.address, err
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
  local address, err = find_node(args, context)
  if not address then return nil, err end
  local list, failed = probe.show(address, context:options(), "CLIENTS")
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
  local address, err = find_node(args, context)
  if not address then return nil, err end
  local list, failed = probe.kill(address, context:options(), args.id)
  if not list then return nil, failed end
  if not list[1] then
    return nil, ("%s has no client %s: see `luadqlite clients`"):format(address, args.id)
  end
  if not context.json then output.write "Closed this connection:\n" end
  print_clients(list, context)
  return true
end

return { clients = clients, kill = kill }
