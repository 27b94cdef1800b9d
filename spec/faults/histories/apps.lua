--- A cluster of five dqlite.app objects in this process, and its faults. The apps must recover
-- without help, and must not leak processes, descriptors or memory.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local handles = require "spec.support.handles"
local machines = require "spec.support.machines"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local COUNT, VOTERS = 5, 3
local MAX_GROWTH = { children = 0, descriptors = 20, megabytes = 40 }

local faults = {}
local apps = { faults = faults }

local kills = setmetatable({}, { __mode = "k" }) -- by app

local function assert_no_crash(cluster)
  for _, machine in ipairs(cluster.machines) do
    assert(machine.app:status().restarts <= (kills[machine.app] or 0), "a node has crashed")
  end
end

local function any_machine(cluster)
  assert_no_crash(cluster)
  return cluster.machines[math.random(COUNT)]
end

function faults.kill(cluster)
  local app = any_machine(cluster).app
  kills[app] = (kills[app] or 0) + 1
  uv.kill(app:status().pid, "sigkill")
end

function faults.pause(cluster)
  local pid = any_machine(cluster).app:status().pid
  uv.kill(pid, "sigstop")
  dqlite.sleep(math.random() * 4)
  uv.kill(pid, "sigcont")
end

function faults.replace(cluster)
  local machine = any_machine(cluster)
  machines.stop(machine)
  machine.dir = cluster.machines.place:fresh "machine"
  machines.start(machine)
end

function faults.restart(cluster)
  local machine = any_machine(cluster)
  machine.app:close()
  machines.start(machine)
end

local function measure()
  collectgarbage()
  return {
    children = tonumber(subprocess.output_of "pgrep -c -P $PPID"),
    descriptors = handles.descriptors(),
    megabytes = uv.resident_set_memory() / 1e6,
  }
end

local function verify(cluster)
  assert_no_crash(cluster)
  for what, limit in pairs(MAX_GROWTH) do
    eventually("this process has leaked no " .. what, function()
      return measure()[what] <= cluster.before[what] + limit
    end)
  end
end

function apps.start()
  local all = machines.new()
  all:plan(COUNT)
  for _, machine in ipairs(all) do machines.start(machine) end
  all:await_all()
  return { machines = all, addresses = all[1].members, voters = VOTERS, before = measure(),
    verify = verify }
end

return apps
