--- The list of mistakes. Each has a `name`, a function `make(cluster)`, and `is_split`.
local advice = require "spec.faults.harmful.mistakes.advice"
local checks = require "spec.faults.harmful.mistakes.checks"
local client_checks = require "spec.faults.harmful.mistakes.client_checks"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local model = require "spec.faults.harmful.mistakes.model"
local patient = require "spec.support.patient"

local run, violate, shell = model.run, model.violate, model.shell
local stop, start, move_aside = model.stop, model.start, model.move_aside
local await_log, others, settle = model.await_log, model.others, model.settle

-- Returns a machine for a mistake, and stops it. It may be the victim of the previous one.
local function take_victim(cluster, must_be_member)
  local victim = cluster.victim
  local is_guest = victim and victim.members == cluster.other.addresses
  if victim and (must_be_member or is_guest or run.random:chance(0.5)) then advice.heal(cluster) end
  cluster.victim = cluster.victim or run.random:pick(others(cluster, cluster.unguarded))
  cluster.victim.is_stuck, cluster.victim.is_waiting = false, false
  settle(cluster)
  stop(cluster.victim)
  return cluster.victim
end

local function reinstall(cluster, choose_members)
  local victim = take_victim(cluster)
  move_aside(victim)
  start(victim, choose_members(others(cluster, victim), victim))
  return victim
end

local function recover(cluster, machine, ...)
  return cluster:run("recover", "--dir", machine.dir, ...)
end

local function must_refuse(output, status)
  if status == 0 then violate("a needless recovery: %s", output) end
end

local MISTAKES = {}

local function mistake(name, make)
  MISTAKES[#MISTAKES + 1] = { name = name, make = make }
end

mistake("changes the leader", function(cluster)
  settle(cluster)
  cluster:run("transfer", run.random:pick(others(cluster, cluster.victim)).address)
end)

mistake("starts a removed node", function(cluster)
  local victim = take_victim(cluster, true)
  eventually("it is removed", function()
    return select(2, cluster:run("remove", victim.address)) == 0
  end)
  start(victim)
  victim.is_stuck = true
  await_log(victim, "cannot_start")
end)

mistake("reinstalls without --members", function(cluster)
  await_log(reinstall(cluster, function(_, victim) return { victim.address } end), "ready")
end)

mistake("reinstalls with an address of the other cluster", function(cluster)
  local victim = reinstall(cluster, function(rest, victim)
    return { others(cluster.other, cluster.other.victim)[1].address, rest[1].address,
      victim.address }
  end)
  victim.is_stuck, victim.is_waiting = true, true
  await_log(victim, "waiting", "ready")
end)

mistake("gives an address to the other cluster", function(cluster)
  if cluster.other.victim then advice.heal(cluster.other) end
  local victim = take_victim(cluster)
  if run.random:chance(0.3) then cluster:run("remove", victim.address) end
  move_aside(victim)
  start(victim, cluster.other.addresses)
  await_log(victim, "ready")
end)

mistake("boots without the data volume, and then with it", function(cluster)
  local victim = take_victim(cluster, true)
  move_aside(victim)
  local volume = victim.aside
  start(victim, { others(cluster, victim)[1].address, victim.address })
  await_log(victim, "ready")
  settle(cluster)
  stop(victim)
  move_aside(victim)
  assert(os.rename(volume, victim.dir))
  if run.random:chance(0.5) then must_refuse(recover(cluster, victim, "--yes")) end
  start(victim)
  victim.is_stuck = true
  await_log(victim, "cannot_start")
end)

mistake("swaps two directories", function(cluster)
  local one = take_victim(cluster, true)
  local another = others(cluster, one)[1]
  local function swap()
    stop(another)
    one.dir, another.dir = another.dir, one.dir
    start(one)
    start(another)
  end
  swap()
  local message = await_log(one, "failed")
  await_log(another, "failed")
  function one.give_back()
    eventually("it has exited", function() return not one.process:is_running() end)
    eventually("so has the other", function() return not another.process:is_running() end)
    swap()
  end
  eventually("it has exited", function() return not one.process:is_running() end)
  advice.obey(one, message)
  cluster.victim = nil
end)

mistake("recovers beside a leader", function(cluster)
  local victim = take_victim(cluster, true)
  settle(cluster)
  must_refuse(recover(cluster, victim, "--yes", "--address",
    run.random:pick { victim.address, run.spare.address }))
  start(victim)
  cluster.victim = nil
end)

mistake("pastes the recovery after the others have returned", function(cluster)
  local survivor = take_victim(cluster, true)
  settle(cluster)
  local rest = others(cluster, survivor)
  for _, each in ipairs(rest) do each:crash() end
  local address = recover(cluster, survivor):match "%-%-address (%S+) %-%-yes"
  for _, each in ipairs(rest) do start(each) end
  checks.cluster(cluster)
  if address then must_refuse(recover(cluster, survivor, "--address", address, "--yes")) end
  start(survivor)
  cluster.victim = nil
end)

mistake("makes a staging system from a copy", function(cluster)
  local original, copy = take_victim(cluster, true), run.spare
  shell("rm -rf %s; cp -a %s %s", copy.dir, original.dir, copy.dir)
  start(original)
  cluster.victim = nil
  if select(2, recover(cluster, copy, "--address", copy.address, "--copy", "--yes")) ~= 0 then
    return violate "no independent copy can be made"
  end
  start(copy, { copy.address, others(cluster, original)[1].address })
  await_log(copy, "ready")
  local staging = assert(dqlite.connect(copy.address, patient { database = "shop" }))
  assert(staging:execute "DROP TABLE IF EXISTS orders")
  staging:close()
  checks.cluster(cluster)
  copy:crash()
end)

-- ---- splits: several leaders with one cluster ID ----

local function split(name, make)
  MISTAKES[#MISTAKES + 1] = { name = name, is_split = true, make = function(cluster)
    for _, each in ipairs(run.clusters) do
      if each.victim then advice.heal(each) end
    end
    checks.cluster(cluster)
    make(cluster)
  end }
end

local function leads(machine)
  local leader = model.administer(machine.home):node(machine.address):leader()
  return leader and leader.address == machine.address
end

-- Returns the machine with the most recent log.
local function recover_all(cluster)
  local newest, newest_position
  for _, machine in ipairs(cluster) do
    local output = recover(cluster, machine, "--yes")
    local entry, term = output:match "up to entry (%d+) of term (%d+)"
    local position = ("%20s %20s"):format(assert(term, output), entry)
    if not newest or position > newest_position then newest, newest_position = machine, position end
  end
  return newest
end

-- Clients learn the members when they connect. To one that knew only two, of which one has been
-- replaced since, the other has kept half of the cluster, so there would be no tie.
local function reconnect_clients(cluster)
  local successor = others(cluster, model.leader(cluster))[1]
  eventually("the leader changes", function()
    return select(2, cluster:run("transfer", successor.address)) == 0
  end)
  checks.cluster(cluster)
end

split("recovers on every machine", function(cluster)
  reconnect_clients(cluster)
  for _, machine in ipairs(cluster) do machine:crash() end
  local kept = recover_all(cluster)
  model.take_image(kept)
  for _, machine in ipairs(cluster) do start(machine) end
  for _, machine in ipairs(cluster) do
    eventually("each machine leads", function() return leads(machine) end)
  end
  client_checks.tie(cluster)
  checks.split_status(cluster)
  local rest = others(cluster, kept)
  for _, machine in ipairs(rest) do stop(machine) end
  for _, machine in ipairs(rest) do advice.rejoin(machine) end
  for _, machine in ipairs(rest) do await_log(machine, "ready") end
end)

split("resets the first machine to an old image", function(cluster)
  local victim = cluster.image.machine
  cluster.victim, victim.is_reset = victim, true
  stop(victim)
  settle(cluster)
  move_aside(victim)
  shell("cp -a %s %s", cluster.image.dir, victim.dir)
  start(victim)
  eventually("it leads", function() return leads(victim), victim.process:output() end)
  checks.cluster(cluster)
  checks.split_status(cluster)
  advice.rejoin(victim)
  await_log(victim, "ready")
  cluster.victim, victim.is_reset = nil, false
end)

return MISTAKES
