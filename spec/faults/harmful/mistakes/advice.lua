--- An operator who does what the logs and `luadqlite status` advise.
local checks = require "spec.faults.harmful.mistakes.checks"
local model = require "spec.faults.harmful.mistakes.model"

local run, violate, shell = model.run, model.violate, model.shell
local stop, start, move_aside = model.stop, model.start, model.move_aside
local await_log, settle = model.await_log, model.settle

local function rejoin(machine)
  stop(machine)
  move_aside(machine)
  start(machine)
end

local function restart(machine)
  stop(machine)
  start(machine)
end

local function destroy(machine, advice)
  violate("destructive advice: %s", advice)
  stop(machine)
  shell("rm -r %s", machine.dir)
  start(machine)
end

local ADVICE = {
  { "empty [%a/]", destroy },
  { "correct the member list", restart },
  { "give the directory back", function(machine) machine.give_back() end },
  { "decide which one the machine belongs to", rejoin },
  { "move .*aside", rejoin },
  { "^start it", restart },
}

local function obey(machine, advice)
  run.history[#run.history + 1] = "obey: " .. advice
  for _, each in ipairs(ADVICE) do
    if advice:find(each[1]) then return each[2](machine, advice) end
  end
  error("unknown advice: " .. advice)
end

-- Returns what `status` advises for the victim. No advice for any node may be destructive.
local function ask_status(cluster)
  local found
  for _, each in ipairs(checks.status(cluster).problems) do
    local advice = each.advice or ""
    if each.about:find(cluster.victim.address, 1, true) then
      found = found or each.advice
    elseif advice:find(ADVICE[1][1]) then
      violate("destructive advice: %s", advice)
    end
  end
  return found
end

-- Makes the victim a member again, as its log or `status` advises.
local function heal(cluster)
  local victim = cluster.victim
  local host = victim.members == cluster.other.addresses and cluster.other
  if host then settle(host) end
  local advice = ask_status(cluster)
  if victim.is_stuck and (run.random:chance(0.5) or victim.is_waiting) then
    advice = await_log(victim, victim.is_waiting and "waiting" or "cannot_start")
  end
  if advice then obey(victim, advice) end
  await_log(victim, "ready")
  if host then host:run("remove", victim.address) end
  cluster.victim, victim.is_stuck, victim.is_waiting = nil, false, false
  settle(cluster)
end

return { obey = obey, heal = heal, rejoin = rejoin }
