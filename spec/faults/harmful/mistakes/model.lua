--- The machines of a run, and what their clusters should look like.
local cjson = require "cjson"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local BRIEFLY = { timeout = 1, database = "shop" }

-- The run's `random`, its two `clusters`, a `spare` machine, its `violations` and its `history`. A
-- cluster is a list of services, with at most one `victim`: a machine that is not a member.
local run = {}

local model = { run = run }

function model.violate(format, ...)
  run.violations[#run.violations + 1] = format:format(...)
end

function model.shell(format, ...)
  return subprocess.output_of(format:format(...))
end

-- ---- machines and directories ----

function model.stop(machine)
  if not machine.process:is_running() then return end
  if run.random:chance(0.5) then machine:crash() else machine.process:stop "TERM" end
end

-- Starts a machine with a member list, by default that of its own cluster.
function model.start(machine, members)
  machine.members = members or machine.home.addresses
  machine.variables = ("DQLITE_MEMBERS=%s %s %s"):format(table.concat(machine.members, ","),
    run.variables, machine.is_unguarded and "DQLITE_GUARD=0" or "")
  machine:start()
end

function model.move_aside(machine)
  machine.aside = machine.place:fresh "aside"
  assert(os.rename(machine.dir, machine.aside))
end

-- Keeps a copy of the directory of a stopped machine that is its cluster's only member.
function model.take_image(machine)
  machine.home.image = { machine = machine, dir = machine.place:fresh "image" }
  model.shell("cp -a %s %s", machine.dir, machine.home.image.dir)
end

function model.await_log(machine, ...)
  local names = { ... }
  return eventually(machine.address .. " logs " .. names[1], function()
    for _, name in ipairs(names) do
      local events = machine:events(name)
      if events[1] then return events[#events].message end
    end
    return nil, machine.process:output()
  end)
end

function model.others(cluster, machine)
  local list = {}
  for _, each in ipairs(cluster) do
    if each ~= machine then list[#list + 1] = each end
  end
  return list
end

-- Returns a client that has only addresses which are certain to lead to the cluster.
function model.administer(cluster)
  local list = {}
  for i, each in ipairs(model.others(cluster, cluster.victim)) do list[i] = each.address end
  return assert(dqlite.cluster(list, BRIEFLY))
end

-- ---- the model ----

local function read(path)
  local ok, bytes = pcall(scratch.read, path)
  return ok and bytes or ""
end

function model.cluster_id_of(machine)
  return read(machine.dir .. "/data/lua-dqlite.cluster"):sub(1, 8)
end

-- True if a member is running, according to the files of the machine at its address.
local function is_running(cluster, member)
  local machine = run.machines[member.address]
  if not (machine and machine.process:is_running()) or machine.is_reset then return false end
  local cluster_id = model.cluster_id_of(machine)
  return read(machine.dir .. "/member"):match "^%d+" == member.id
    and (cluster_id == cluster.id or cluster_id == "")
end

-- Waits until every member that could vote does so, as when a standby has replaced an impostor.
-- Returns the number of running voters.
function model.settle(cluster)
  return eventually(cluster.name .. " has all the voters that it can have", function()
    local nodes, err = model.administer(cluster):nodes()
    if not nodes then return nil, err end
    local running, voting, voters = 0, 0, 0
    for _, member in ipairs(nodes) do
      local runs, votes = is_running(cluster, member), member.role == "voter"
      running, voters = running + (runs and 1 or 0), voters + (votes and 1 or 0)
      voting = voting + (runs and votes and 1 or 0)
    end
    local wanted = #nodes < 3 and 1 or 3
    return voters <= wanted and voting == math.min(running, wanted) and voting, cjson.encode(nodes)
  end)
end

function model.leader(cluster)
  return run.machines[eventually(cluster.name .. " has a leader", function()
    return model.administer(cluster):leader()
  end).address]
end

function model.role(cluster, machine)
  for _, member in ipairs(eventually(cluster.name .. " lists its members", function()
    return model.administer(cluster):nodes()
  end)) do
    if member.address == machine.address then return member.role end
  end
end

function model.new_row(cluster)
  run.rows = run.rows + 1
  return ("row-of-%s-%d."):format(cluster.name, run.rows)
end

return model
