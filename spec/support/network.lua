--- Machines with names: network namespaces, beside the one of with_network.sh. Each runs one node,
-- which may do without TLS.
local leashed = require "spec.support.leashed"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local network = {}

local Machine = {}
Machine.__index = Machine

local function run(command, ...)
  local said = subprocess.output_of("{ " .. command:format(...) .. "; } 2>&1")
  assert(said == "", said)
end

--- Adds a machine.
-- @string id of up to eight letters and digits
-- @number host the last byte of its address, 10.9.0.HOST
function network.add(id, host)
  local self = setmetatable({ id = id, host = nil, node = nil }, Machine)
  run("ip netns add %s && ip -n %s link set lo up && mkdir -p /etc/netns/%s", id, id, id)
  run("ip link add %s type veth peer name eth0 netns %s", id, id)
  run("ip link set %s master hub up", id)
  self:move(host)
  return self
end

--- Gives a machine another address.
function Machine:move(host)
  run("ip -n %s address flush dev eth0", self.id)
  run("ip -n %s address add 10.9.0.%d/24 dev eth0 && ip -n %s link set eth0 up", self.id, host,
    self.id)
  self.host = host
end

--- Ends all connections of a machine's node, as a firewall may do.
function network.cut(machine)
  subprocess.output_of(("ip netns exec %s ss -K '( sport = 9001 or dport = 9001 )' 2>&1"):format(
    machine.id))
end

--- Drops all incoming packets from these machines, and from no others.
function Machine:drop_packets_from(senders)
  local rules = {}
  for i, each in ipairs(senders) do rules[i] = ("ip saddr 10.9.0.%d drop;"):format(each.host) end
  run("nsenter --net=/run/netns/%s nft 'flush ruleset; table ip filter { chain input { %s %s }; }'",
    self.id, "type filter hook input priority 0;", table.concat(rules, " "))
end

--- Is the node of one machine connected to that of another? The connections of its supervisor do
-- not count.
function network.is_connected(machine, other)
  local child = subprocess.output_of("LD_PRELOAD= pgrep -P " .. machine.node.pid):match "%d+"
  local sockets = subprocess.output_of(
    ("ip netns exec %s ss -tnpH state established dst 10.9.0.%d:9001"):format(machine.id,
      other.host))
  return child ~= nil and sockets:find("pid=" .. child .. ",", 1, true) ~= nil
end

--- Returns the lines of /etc/hosts for some machines.
-- @tparam table names machines by their names
function network.hosts(names)
  local lines = { "127.0.0.1 localhost\n" }
  for name, machine in pairs(names) do
    lines[#lines + 1] = ("10.9.0.%d %s\n"):format(machine.host, name)
  end
  return table.concat(lines)
end

--- Sets the /etc/hosts of a machine, also for what runs there already.
function Machine:learn(hosts)
  scratch.write(("/etc/netns/%s/hosts"):format(self.id), hosts)
end

local function command_at(machine, variables, ...)
  return ("ip netns exec %s env %s %s"):format(machine.id, variables,
    subprocess.lua_command("bin/luadqlite", ...))
end

--- Starts `luadqlite node`.
-- @string log the beginning of the names of its output files
-- @string variables of its environment, as for the program env
-- @string ... its arguments
function Machine:start(log, variables, ...)
  self.node = leashed.start(command_at(self, "DQLITE_INSECURE=1 " .. variables, "node", ...), log)
end

--- Starts the node with any command line.
function Machine:spawn(command, log)
  self.node = leashed.start(("ip netns exec %s env DQLITE_INSECURE=1 %s"):format(self.id, command),
    log)
end

--- Sends a signal, such as "STOP", to all processes of a machine.
function Machine:signal(name)
  subprocess.output_of(("kill -s %s $(ip netns pids %s) 2>&1"):format(name, self.id))
end

--- Runs another command of luadqlite.
-- @treturn string what it prints
function Machine:run(variables, ...)
  return subprocess.output_of(command_at(self, variables, ...) .. " 2>&1")
end

--- Kills the node, which has a process of its own, and the program that supervises it.
function Machine:kill()
  if not self.node then return end
  self:signal "KILL"
  self.node:kill()
  self.node = nil
end

return network
