--- The checks of a history. Each is called as check(run, report), and calls report(name, text) for
-- each anomaly. `run` has the `ops` (history.lua), the `final` state (operations.lua), `is_strict`,
-- and the `stale_seconds` by which a default read may lag behind.
local check_lists = require "spec.faults.histories.lists"
local describe = require "spec.faults.histories.history".describe
local writers = require "spec.faults.writers"

local OVERRUN_SECONDS = 2 -- by which a call may exceed its timeout
local LAST_RETRY_SECONDS = 0.25 -- no retry begins this close to the deadline

-- Makes a check from a function that returns the name of an operation's anomaly, if it has one.
local function each_op(find_anomaly)
  return function(run, report)
    for _, op in ipairs(run.ops) do
      local name = find_anomaly(op, run)
      if name then report(name, describe(op)) end
    end
  end
end

local function find_lost_undo(op, run)
  return op.outcome == "ok" and run.final.flags[op.flag] and "lost-undo"
end

local function find_wrong_result(op, run)
  if op.outcome ~= "ok" then return nil end
  if op.kind == "add" and run.final.added[op.key] ~= op.value then return "lost-add" end
  local has_id = op.kind == "insert" or op.kind == "optimistic_insert"
  if has_id and run.final.rows[op.key] ~= op.value then return "wrong-row-id" end
end

local function find_wrong_duration(op)
  if not op.timeout then return nil end
  local left = op.timeout - (op.ended - op.began)
  if left + op.lag < -OVERRUN_SECONDS then return "timeout-exceeded" end
  return op.kind == "hurried_once" and op.outcome == "ambiguous" and left > LAST_RETRY_SECONDS
    and "once-gave-up"
end

local function find_unexpected_error(op, run)
  if op.has_raised then return "raised" end
  return run.is_strict and op.is_planned and op.error and "planned-error"
end

local function increments(run, outcome)
  local list = {}
  for _, op in ipairs(run.ops) do
    if op.kind == "incr" and op.outcome == outcome then list[#list + 1] = op end
  end
  return list
end

local function check_counter(run, report)
  local confirmed, counts, latest = increments(run, "ok"), {}, 0
  table.sort(confirmed, function(a, b) return a.count < b.count end)
  for i, op in ipairs(confirmed) do
    if op.ended < latest then report("counter-order", describe(op)) end
    counts[i], latest = op.count, math.max(latest, op.began)
  end
  local problem = writers.find_miscount(run.final.counter, counts, #increments(run, "ambiguous"))
  if problem then report("miscount", problem) end
end

return {
  { title = "lists are strictly serializable", check = check_lists },
  { title = "a write that undoes another is not lost", check = each_op(find_lost_undo) },
  { title = "INSERT and dict:add return true results", check = each_op(find_wrong_result) },
  { title = "the counter is linearizable", check = check_counter },
  { title = "calls respect their timeouts", check = each_op(find_wrong_duration) },
  { title = "calls fail only when they may", check = each_op(find_unexpected_error) },
}
