--- A cluster whose messages pass a checker, and the means to disturb and to repair it.
local ask = require "spec.support.ask"
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local new_checker = require "spec.faults.raft.checker"
local new_network = require "spec.support.raft_network"
local new_random = require "spec.support.random"
local new_workload = require "spec.faults.raft.workload"
local probe = require "dqlite.cluster.probe"
local salvage = require "dqlite.node.salvage"
local scratch = require "spec.support.scratch"

local LATENCY = 0.02 -- seconds: a heartbeat every 30 ms, and an election after 0.3 to 0.6 s
local REQUEST_SECONDS, PROBE_SECONDS = 2, 0.05
local OFTEN, NEVER = 8, 100000 -- entries between snapshots; most seeds leave that to the node
local VOTER, SPARE = 0, 2
local ROLES = { [VOTER] = "a voter", [SPARE] = "a spare" }
local MAX_SEED = 1 << 30

local Rig = {}
Rig.__index = Rig

-- ---- waiting ----

local function check_invariants(self)
  if self.checker.violation then error(self.checker.violation, 0) end
end

-- Raises if a node has crashed or has stopped by itself, as it does after a conflict in its log.
local function check_alive(self, node)
  if self.states[node] ~= "up" then return end
  local _, err = ask(node.inner, "LEADER", nil, PROBE_SECONDS)
  if not tostring(err):find "refused" then return end
  node:stop()
  error(("node %s has failed: %s"):format(node.id, select(2, node.process:output())), 0)
end

--- Like `eventually`, but raises as soon as an invariant is violated or a node has failed.
function Rig:await(what, fn)
  self.checker:note("waiting until %s", what)
  return eventually(what, function()
    check_invariants(self)
    for _, node in ipairs(self.nodes) do check_alive(self, node) end
    return fn()
  end)
end

--- Lets some time pass, or less if a function returns true.
function Rig:pause(seconds, is_over)
  local deadline = core.now() + seconds
  while core.now() < deadline and not (is_over and is_over()) do dqlite.sleep(0.005) end
  check_invariants(self)
end

-- ---- nodes ----

--- Returns the latest leader, which may be down.
function Rig:leader()
  return self.cluster:node(tostring(self.checker:leader())) or self.nodes[1]
end

--- Kills a node, unless it is down. Raises if it has failed, or has lost entries.
function Rig:kill(node)
  local state = self.states[node]
  if state == "down" then return end
  check_alive(self, node)
  node:kill()
  node.proxy:refuse()
  self.states[node] = "down"
  self.checker:note("node %s is down", node.id)
  local _, errors = node.process:output()
  if state == "crashing" and errors:find "Assertion" then
    error(("node %s has failed: %s"):format(node.id, errors), 0)
  end
  self.checker:check_stored(tonumber(node.id), salvage.plan(node.dir).last_index)
end

--- Stops a node in good order, unless it is down or about to crash.
function Rig:stop(node)
  if self.states[node] ~= "up" then return end
  check_alive(self, node)
  self:set_disk(node, nil)
  self.checker:note("node %s is stopping", node.id)
  node:stop()
  local output, errors = node.process:output()
  if not output:find "stopped\n" then
    error(("node %s has failed to stop: %s"):format(node.id, errors), 0)
  end
  self.states[node] = "stopped"
  self:kill(node)
end

--- Ends the faults of a node's disk and process.
function Rig:revive(node)
  self:set_disk(node, nil)
  if self.states[node] ~= "up" then
    self:kill(node)
    node.snapshot_entries = node.snapshot_entries and self.random:pick { OFTEN, OFTEN, NEVER }
    node:restart()
    self.states[node] = "up"
    self.checker:note("node %s is up", node.id)
  end
  node.proxy:accept()
end

--- Sets or ends a plan of spec/support/faults.c.
function Rig:set_disk(node, plan)
  if plan then self.checker:note("node %s has the plan %s", node.id, plan) end
  node:set_fault("plan", plan)
end

--- Sets a plan that kills the node.
function Rig:plan_crash(node, plan)
  check_alive(self, node)
  if self.states[node] == "up" then self.states[node] = "crashing" end
  self:set_disk(node, plan)
end

-- ---- links ----

--- Sets a link's mode: "hold", "cut", "lossy", "short", or nil.
function Rig:set_link(from, to, mode)
  self.checker:note("%s>%s is set to %s", from.id, to.id, mode or "pass")
  local function is_delivered() return self.losses:chance(0.7) end
  local function shorten(message)
    local count = #(message.entries or {})
    if count > 0 and self.losses:chance(0.7) then
      self.network.shorten(message, self.losses:upto(count) - 1)
    end
    return true
  end
  self.network:set(from, to, ({ lossy = is_delivered, short = shorten })[mode] or mode)
end

--- Sets all links of a node. Raft gives up on the messages for a node only if it cannot connect.
function Rig:set_links(node, mode)
  if mode == "cut" then node.proxy:refuse() end
  for _, other in ipairs(self.nodes) do
    if other ~= node then
      self:set_link(node, other, mode)
      self:set_link(other, node, mode)
    end
  end
end

-- ---- members ----

-- Repeats requests until a node has this role, or none. An election may interrupt any of them.
local function change_member(self, node, role, request_for)
  self:await(("node %s is %s"):format(node.id, ROLES[role] or "removed"), function()
    local leader = self:leader().inner
    local members, current = ask(leader, "CLUSTER", { format = 1 }, REQUEST_SECONDS), nil
    for _, member in ipairs(members and members.servers or {}) do
      if member.id == node.id then current = member.role end
    end
    if members and current == role then return true end
    local name, fields = request_for(current)
    return nil, select(2, ask(leader, name, fields, REQUEST_SECONDS))
  end)
end

--- Makes a node a voter.
function Rig:promote(node)
  change_member(self, node, VOTER, function(role)
    if role then return "ASSIGN", { id = node.id, role = "voter" } end
    return "ADD", { id = node.id, address = node.address }
  end)
end

--- Starts a new voter.
function Rig:add()
  self.last_id = self.last_id + 1
  local node = self.cluster:add_node(nil, tostring(self.last_id))
  self.states[node] = "up"
  self:promote(node)
end

--- Makes a node a spare.
function Rig:demote(node)
  change_member(self, node, SPARE, function() return "ASSIGN", { id = node.id, role = "spare" } end)
end

--- Waits until no running node holds log entries for a message or a write.
function Rig:await_release()
  self:await("no node holds entries", function()
    for _, node in ipairs(self.nodes) do
      if self.states[node] == "up" then
        local rows = probe.show(node.inner, { timeout = REQUEST_SECONDS }, "NODE")
        local count = rows and rows[1].held_entries
        if count ~= 0 then return false, ("node %s holds %s"):format(node.id, count) end
      end
    end
    return true
  end)
end

--- Removes a member for good.
function Rig:remove(node)
  self:kill(node)
  change_member(self, node, nil, function() return "REMOVE", { id = node.id } end)
  self.cluster:drop(node)
end

-- ---- the rig ----

--- Starts the cluster.
function Rig:start()
  self.cluster = cluster.start { nodes = 1, latency = LATENCY, faulty = true,
    cuttable = self.network, snapshot_entries = self.random:chance(0.3) and NEVER or nil }
  self.nodes = self.cluster.nodes
  self.states[self.nodes[1]] = "up"
  for _ = 2, self.random:pick { 3, 3, 3, 5 } do self:add() end
  self:await("the tables exist", function() return self.workload:create_tables(self:leader()) end)
end

--- Returns the trace, followed by the files and the errors of each node.
function Rig:report()
  local parts = { table.concat(self.checker.trace, "\n") }
  for _, node in ipairs(self.nodes) do
    table.insert(parts, ("node %s, at %s:\n%s%s"):format(node.id, node.address,
      scratch.run(node.dir, "ls -l"), select(2, node.process:output())))
  end
  return table.concat(parts, "\n\n")
end

--- Restarts the random choices, so that they do not depend on the timing of earlier rounds.
function Rig:reseed()
  self.random = new_random(self.seeds:upto(MAX_SEED))
end

--- Creates a rig. Messages and writes, whose number depends on timing, have their own generators.
return function(seed)
  local checker, seeds = new_checker(), new_random(seed)
  return setmetatable({
    seeds = seeds,
    random = new_random(seeds:upto(MAX_SEED)),
    losses = new_random(seeds:upto(MAX_SEED)),
    checker = checker,
    network = new_network(checker),
    workload = new_workload(new_random(seeds:upto(MAX_SEED))),
    cluster = nil,
    nodes = {},
    states = {}, -- [node]: "up", "crashing" by a plan, "stopped" in good order, or "down"
    last_id = 1,
    have_roles_changed = false,
  }, Rig)
end
