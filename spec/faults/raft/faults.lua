--- The faults of the generator. Each takes a rig, and lasts until a later step or the end of the
-- round repairs it.
local ask = require "spec.support.ask"

local REQUEST_SECONDS = 0.3
local ELECTION_SECONDS = 1.5 -- a node that has not been elected by then may lack a quorum

local function any_node(rig)
  return rig.random:pick(rig.nodes)
end

local function victim(rig)
  return rig.random:chance(0.4) and rig:leader() or any_node(rig)
end

local function transfer(rig)
  local successor = any_node(rig)
  rig.checker:note("node %s is to lead", successor.id)
  ask(rig:leader().inner, "TRANSFER", { id = successor.id }, REQUEST_SECONDS)
end

local faults = { transfer = transfer }

-- ---- processes ----

function faults.kill(rig)
  rig:kill(victim(rig))
end

function faults.stop(rig)
  rig:stop(victim(rig))
end

function faults.leave_behind(rig)
  rig[rig.random:pick { "kill", "stop" }](rig, any_node(rig))
  for _ = 1, 3 do rig.workload:write(rig:leader()) end
end

-- A leader first hands over, as that of `luadqlite node` does.
function faults.rolling_restart(rig)
  for _, node in ipairs(rig.nodes) do
    if node == rig:leader() then transfer(rig) end
    rig:stop(node)
    if rig.random:chance(0.5) then rig.workload:write(rig:leader()) end
    rig:pause(rig.random:pick { 0, 0, 0.2 })
    rig:revive(node)
  end
end

-- ---- the network ----

function faults.isolate(rig)
  rig:set_links(victim(rig), rig.random:pick { "hold", "cut" })
end

function faults.link(rig)
  rig:set_link(victim(rig), victim(rig), rig.random:pick { "hold", "cut", "lossy", "short" })
end

function faults.reorder(rig)
  local from, to = victim(rig), victim(rig)
  rig:set_link(from, to, "hold")
  rig.workload:write(rig:leader())
  rig.checker:note("%s>%s is reordered", from.id, to.id)
  rig.network:reorder(from, to)
end

-- Leaves a leader with entries that nobody else has.
function faults.depose(rig)
  local old = rig:leader()
  rig:set_links(old, rig.random:pick { "hold", "cut", "cut" })
  rig.workload:write(old)
  rig:pause(ELECTION_SECONDS, function() return rig:leader() ~= old end)
  rig:pause(0.1)
end

-- A deposed leader returns with stale entries, and its successor's messages end before these.
function faults.shorten(rig)
  local old = rig:leader()
  faults.depose(rig)
  for _ = 1, 2 do rig.workload:write(rig:leader()) end
  rig:set_links(old, "short")
  if rig.states[old] == "up" then old.proxy:accept() end
  rig:pause(0.3)
end

-- ---- disks ----

function faults.hang(rig)
  local calls = rig.random:pick { "append *", "* *snapshot*", "@(unlink|rename) *" }
  rig:set_disk(victim(rig), "hang 0 0 " .. calls)
end

function faults.crash(rig)
  local action = rig.random:pick { "kill", "tear" }
  rig:plan_crash(victim(rig), ("%s %d 0 *"):format(action, rig.random:upto(30)))
end

-- ---- members ----

-- A leader of two voters that demotes itself causes a second leader in its term
-- (docs/internals/server-hazards.md, Elections), so dqlite.cluster refuses that too.
function faults.assign(rig)
  local node, role = any_node(rig), rig.random:pick { "voter", "voter", "standby", "spare" }
  if node == rig:leader() then return end
  rig.checker:note("node %s is to be a %s", node.id, role)
  rig.have_roles_changed = true
  ask(rig:leader().inner, "ASSIGN", { id = node.id, role = role }, REQUEST_SECONDS)
end

return faults
