--- Machines on which dqlite.app runs, each with a directory and an address of its own. All of them
-- are apps of this process.
local apps = require "dqlite.app"
local eventually = require "spec.support.eventually"
local node_list = require "dqlite.util.node_list"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local watchdog = require "spec.support.watchdog"

local machines = {}

local Machines = {}
Machines.__index = Machines

--- Makes an empty list of machines.
-- @treturn table also the `place` of their directories
function machines.new()
  return setmetatable({ place = scratch.new() }, Machines)
end

--- Adds machines that do not run yet.
-- @number count
-- @tparam[opt] table tls for each of them, its settings of TLS
function Machines:plan(count, tls)
  local addresses = {}
  for i = 1, count do addresses[i] = "127.0.0.1:" .. ports.free "127.0.0.1" end
  for i, address in ipairs(addresses) do
    self[i] = { address = address, members = addresses, dir = self.place:fresh "machine",
      tls = tls and tls[i] }
  end
end

--- Starts the app of a machine, which has it as `app` then.
-- @tparam table machine
-- @tparam[opt=0.1] number latency
function machines.start(machine, latency)
  machine.app = assert(apps.new {
    dir = machine.dir, address = machine.address, members = machine.members,
    latency = latency or 0.1, tls = machine.tls,
  })
end

--- Ends the app of a machine, if it runs.
function machines.stop(machine)
  if machine.app then machine.app:close(0) end
  machine.app = nil
end

--- Waits until all machines are members of the cluster.
function Machines:await_all()
  for _, machine in ipairs(self) do assert(machine.app:ready(watchdog.SECONDS)) end
end

local function count_roles(cluster)
  local counts, nodes, err = { voter = 0, standby = 0, spare = 0 }, cluster:nodes()
  if not nodes then return tostring(err) end
  for _, node in ipairs(nodes) do
    if node.role == "voter" then
      local own = node_list.find_id(cluster:node(node.address):nodes() or {}, node.id)
      if not own or own.role ~= "voter" then return node.address .. " is not a voter yet" end
    end
    counts[node.role] = counts[node.role] + 1
  end
  return ("%d %d %d"):format(counts.voter, counts.standby, counts.spare)
end

--- Waits until the members have these roles. The leader lists a promotion before it is committed,
-- so each voter must confirm its own.
-- @tparam table cluster a dqlite.cluster
-- @tparam string expected the numbers of voters, standbys and spares, such as "3 1 0"
function machines.await_roles(cluster, expected)
  eventually("the voters, standbys and spares are " .. expected, function()
    local found = count_roles(cluster)
    return found == expected, found
  end)
end

--- Ends all apps, and removes the directories.
function Machines:close()
  for _, machine in ipairs(self) do machines.stop(machine) end
  self.place:close()
end

return machines
