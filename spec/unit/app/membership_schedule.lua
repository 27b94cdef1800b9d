--- Random schedules in which machines start, fail and find each other, while
-- dqlite.app.membership makes them members of one cluster. The network is simulated, and everything
-- follows from a seed.
--
-- A cluster here is its committed list of members. It has a leader while most of its voters run and
-- are connected; only then the list can change. Voters and standbys have its log on their disks.
local membership = require "dqlite.app.membership"
local random = require "spec.support.random"

local membership_schedule = {}

local BOOTSTRAP_ID = "3297041220608546238"
local SIZES = { 1, 2, 3, 3, 3, 5, 7 }
local FAULTY = 1500 -- steps at most in which machines fail
local LIMIT = 50000 -- steps in which the machines must agree afterwards

local Schedule = {}
Schedule.__index = Schedule

-- ---- raft, as far as it matters here ----

local function find(nodes, address)
  for i, node in ipairs(nodes) do
    if node.address == address then return node, i end
  end
end

local function copy(nodes)
  local copied = {}
  for i, node in ipairs(nodes) do
    copied[i] = { id = node.id, address = node.address, role = node.role }
  end
  return copied
end

local function are_connected(a, b)
  return a.group == b.group and not a.frozen and not b.frozen
end

-- Returns the voters, and those of them that still have the log.
function Schedule:voters(cluster)
  local voters, intact = {}, {}
  for _, member in ipairs(cluster.members) do
    if member.role == "voter" then
      local machine = self.at[member.address]
      voters[#voters + 1] = machine
      if machine.disk.log == cluster and machine.disk.state.id == member.id then
        intact[#intact + 1] = machine
      end
    end
  end
  return voters, intact
end

-- Returns a voter that runs and reaches most of the voters, itself included.
function Schedule:leader(cluster)
  local voters, intact = self:voters(cluster)
  for _, machine in ipairs(intact) do
    local reached = 0
    for _, other in ipairs(intact) do
      if other.node and are_connected(machine, other) then reached = reached + 1 end
    end
    if machine.node and reached > #voters / 2 then return machine end
  end
end

-- Finds a cluster whose leader is known at one of the addresses.
function Schedule:find_cluster(machine, addresses)
  for _, address in ipairs(addresses) do
    local other = self.at[address]
    if other and other.node and other.disk.log and are_connected(machine, other) then
      local leader = self:leader(other.disk.log)
      if leader and are_connected(machine, leader) then return other.disk.log, leader end
    end
  end
end

-- Tells those whom the leader reaches about new members.
function Schedule:replicate(cluster, leader)
  for _, member in ipairs(cluster.members) do
    local machine = self.at[member.address]
    if machine.node == member.id and machine.disk.log == cluster
      and are_connected(machine, leader) then
      machine.disk.known = copy(cluster.members)
    end
  end
end

-- The leader looks at one member, and changes its role if need be.
function Schedule:adjust(cluster)
  local leader = self:leader(cluster)
  if not leader then return end
  local voters = #self:voters(cluster)
  local member = self.random:pick(cluster.members)
  local machine = self.at[member.address]
  if machine.node ~= member.id or not are_connected(machine, leader) then
    if member.role == "voter" then member.role = "spare" end
  elseif member.role == "spare" then
    member.role, machine.disk.log = "standby", cluster
  elseif member.role == "standby" and #cluster.members > 2 and voters < 3 then
    member.role = "voter"
  end
  self:replicate(cluster, leader)
end

function Schedule:begin_cluster(machine)
  for _, other in ipairs(self.machines) do
    if other.disk.log then
      error(machine.address .. " begins a cluster beside that of " .. other.address, 0)
    end
  end
  local cluster = { members = { { id = BOOTSTRAP_ID, address = machine.address, role = "voter" } } }
  self.clusters[#self.clusters + 1] = cluster
  machine.disk.log, machine.disk.known = cluster, copy(cluster.members)
end

-- ---- the env of a machine, which may end wherever it yields ----

local calls = {}

local step = coroutine.yield

function calls.load(_, machine)
  local state = machine.disk.state
  return state and { members = state.members, id = machine.disk.log and state.id }
end

function calls.save(_, machine, state)
  machine.disk.state = { members = state.members, id = state.id }
end

function calls.advertise(_, machine, nodes)
  machine.answer = nodes
end

function calls.identify(schedule, machine, address)
  local other = schedule.at[address]
  if not other or not are_connected(machine, other) or schedule:loses() then return nil end
  local nodes = other.answer or other.node and (other.disk.log and other.disk.known or {})
  step()
  return nodes and not schedule:loses() and { members = copy(nodes) } or nil
end

function calls.join(schedule, machine, id, addresses)
  while true do
    local cluster, leader = schedule:find_cluster(machine, addresses)
    if not cluster or schedule:loses() then return nil, "no leader" end
    local member, i = find(cluster.members, machine.address)
    if member and member.id == id then return true end
    if member then
      table.remove(cluster.members, i)
    else
      table.insert(cluster.members, { id = id, address = machine.address, role = "spare" })
    end
    schedule:replicate(cluster, leader)
    step()
    if schedule:loses() then return nil, "no answer" end
  end
end

function calls.start(schedule, machine, id)
  machine.answer = nil
  step()
  if id == BOOTSTRAP_ID and not machine.disk.log then schedule:begin_cluster(machine) end
  machine.node = id
end

function calls.pause(schedule)
  for _ = 1, schedule.random:upto(10) do step() end
end

function calls.report(_, machine, text)
  machine.said = text
end

function Schedule:env(machine)
  self.last_id = self.last_id + 1
  local env = { address = machine.address, members = machine.members, id = "" .. self.last_id }
  for name, call in pairs(calls) do
    env[name] = function(...)
      step()
      local result, err = call(self, machine, ...)
      step()
      return result, err
    end
  end
  return env
end

-- ---- what happens to machines ----

local function stop(machine)
  machine.thread, machine.answer, machine.node, machine.said = nil, nil, nil, nil
end

function Schedule:start(machine)
  stop(machine)
  local env = self:env(machine)
  machine.thread = coroutine.create(function() self.run_machine(env) end)
end

local function resume(machine)
  if not machine.thread or machine.frozen then return end
  local ok, err = coroutine.resume(machine.thread)
  if not ok then error(err, 0) end
  if coroutine.status(machine.thread) == "dead" then machine.thread = nil end
end

-- The app ends a node without data that no leader lists, and starts again.
function Schedule:supervise(machine)
  if not machine.node or machine.thread or machine.disk.log then return end
  local cluster = self:find_cluster(machine, self.addresses)
  local member = cluster and find(cluster.members, machine.address)
  if not member or member.id ~= machine.node then self:start(machine) end
end

-- Some of the others are missing, or there is a stranger.
function Schedule:wrong_members(machine)
  local members = {}
  for _, address in ipairs(self.addresses) do
    if address == machine.address or self.random:chance(0.5) then
      members[#members + 1] = address
    end
  end
  if not members[2] or self.random:chance(0.3) then members[#members + 1] = "10.0.0.9:9001" end
  return members
end

-- Only one machine is given wrong lists: two with the same one would rightly begin a cluster. A
-- machine that has started before may be given none.
function Schedule:choose_members(machine)
  if machine.is_alone or machine.disk.state and self.random:chance(0.3) then return nil end
  if machine == self.mistaken and self.random:chance(0.7) then
    return self:wrong_members(machine)
  end
  return self.addresses
end

function Schedule:restart(machine)
  machine.members = self:choose_members(machine)
  self:start(machine)
end

local faults = {
  Schedule.restart,
  function(_, machine) stop(machine) end,
  function(_, machine)
    stop(machine)
    if not machine.is_alone then machine.disk = {} end
  end,
  function(self, machine) machine.group = self.random:upto(2) end,
  function(_, machine) machine.frozen = not machine.frozen end,
}

-- ---- a schedule ----

function Schedule:loses()
  return self.random:chance(self.loss)
end

function Schedule:step()
  resume(self.random:pick(self.machines))
  if self.random:chance(self.diligence) then
    self:supervise(self.random:pick(self.machines))
    for _, cluster in ipairs(self.clusters) do self:adjust(cluster) end
  end
end

function Schedule:faulty_step()
  local machine = self.random:pick(self.machines)
  if self.random:chance(self.fault) then self.random:pick(faults)(self, machine) end
  if not machine.thread and not machine.node and self.random:chance(0.03) then
    self:restart(machine)
  end
  self:step()
end

function Schedule:end_faults()
  self.loss = 0
  for _, machine in ipairs(self.machines) do
    machine.group, machine.frozen = 1, false
    if not machine.is_alone then machine.members = self.addresses end
    if not machine.node then self:start(machine) end
  end
end

-- "complete": all machines are members of one cluster, and nobody else is. "lost": it has lost most
-- of its voters' disks, and all others say that they wait.
function Schedule:outcome()
  local members, waiting, is_lost = 0, 0, false
  for _, machine in ipairs(self.machines) do
    local cluster = machine.disk.log or self:find_cluster(machine, self.addresses)
    local member = cluster and find(cluster.members, machine.address)
    if cluster then
      local voters, intact = self:voters(cluster)
      is_lost = #intact <= #voters / 2
    end
    if member and member.id == machine.node and #cluster.members == #self.machines then
      members = members + 1
    end
    if machine.node or machine.said then waiting = waiting + 1 end
  end
  if is_lost and waiting == #self.machines then return "lost" end
  return members == #self.machines and "complete"
end

function Schedule:run()
  for _ = 1, self.random:upto(FAULTY) do self:faulty_step() end
  self:end_faults()
  for i = 1, LIMIT do
    local outcome = i % 20 == 0 and self:outcome()
    if outcome then return outcome end
    self:step()
  end
  error("the machines have not become members of one cluster", 0)
end

--- Runs the schedule that follows from a seed; raises what is wrong in it.
-- @tparam number seed
-- @tparam[opt=membership.run] function run_machine what each machine does
-- @treturn string "complete": all machines are members of one cluster; "lost": it has lost most of
--   its voters' disks, and no other has begun
function membership_schedule.run(seed, run_machine)
  local generator = random(seed)
  local self = setmetatable({
    random = generator,
    run_machine = run_machine or membership.run,
    machines = {},
    addresses = {},
    at = {}, -- machines by address
    clusters = {},
    last_id = 0,
    loss = generator:pick { 0, 0.05, 0.3 }, -- of messages
    fault = generator:pick { 0, 0.003, 0.01, 0.03 }, -- at each step
    diligence = generator:pick { 0.1, 0.01 }, -- how soon roles are adjusted
  }, Schedule)
  for i = 1, generator:pick(SIZES) do
    local address = ("10.0.0.%d:9001"):format(i)
    local machine = { address = address, disk = {}, group = 1 }
    self.machines[i], self.addresses[i], self.at[address] = machine, address, machine
  end
  if generator:chance(0.1) then generator:pick(self.machines).is_alone = true end
  if generator:chance(0.3) then self.mistaken = generator:pick(self.machines) end
  return self:run()
end

return membership_schedule
