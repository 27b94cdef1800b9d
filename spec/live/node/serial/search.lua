--- Searches for a serial order in which plain SQLite does what a node has done.
--
-- A step is what ran without interruption: a list of `{ entry =, outcome = }`, with the fields
-- `client`, `after` (the client's previous step, if any) and `met_lock`. A client's last step also
-- has `counters`, a query that followed it, which rules out most wrong orders early.
local outcome = require "spec.live.node.serial.outcome"

-- An attempt that fails with "busy" sets changes() to 0, also in plain SQLite. One that only waits
-- in a queue does not. So a client that has met the lock may or may not have run this first.
local FAILED_ATTEMPT = { "UPDATE keyed SET n = n WHERE 0" }

local function replay(model, step)
  for _, call in ipairs(step) do
    if not outcome.matches(call.outcome, model:run(step.client, call.entry)) then return false end
  end
  return true
end

local function replay_after_attempt(model, step)
  model:run(step.client, FAILED_ATTEMPT)
  return replay(model, step)
end

-- Before libdqlite 1.18.2, the client runs RETURNING in a transaction. If that fails, changes() and
-- total_changes() may differ from those of the statement alone.
local function replay_in_transaction(model, step)
  local failure
  for _, entry in ipairs { { "BEGIN IMMEDIATE" }, step[1].entry, { "COMMIT" } } do
    local result = model:run(step.client, entry)
    failure = result.is_error and result
    if failure then break end
  end
  model:run(step.client, { "ROLLBACK" })
  return failure and outcome.matches(step[1].outcome, failure)
end

-- Most statements set changes() without having read it.
local function keeps_or_reads_changes(call)
  return not call or call.outcome.text:find "no such table" or call.entry[1]:find "[ (]changes%("
    or call.entry[1]:find "watched" -- which has triggers
end

local function ways_to_replay(step)
  local shows_attempt = step.met_lock and keeps_or_reads_changes(step[1])
  local ways = shows_attempt and { replay_after_attempt, replay } or { replay }
  if #step == 1 and step[1].outcome.is_error and step[1].entry[1]:find "RETURNING" then
    ways[#ways + 1] = replay_in_transaction
  end
  return ways
end

local function has_same_counters(model, step)
  local call = step.counters
  return not call or outcome.matches(call.outcome, model:read(step.client, call.entry[1]))
end

local extends

local function continues_with(search, step, way)
  search.is_done[step] = true
  local is_found = way(search.model, step) and has_same_counters(search.model, step)
    and extends(search)
  search.is_done[step] = nil
  return is_found
end

local function remaining_steps(search)
  local ready, numbers = {}, {}
  for i, step in ipairs(search.steps) do
    if not search.is_done[step] then
      numbers[#numbers + 1] = i
      if not step.after or search.is_done[step.after] then ready[#ready + 1] = step end
    end
  end
  return ready, table.concat(numbers, " ")
end

-- Many orders lead to the same state, from which the search is not repeated.
function extends(search)
  local ready, remaining = remaining_steps(search)
  local state, position = search.state_of_model(), search.model:position()
  if #ready == 0 then return state == search.final_state end
  if search.visited[remaining .. state] then return false end
  search.visited[remaining .. state] = true
  for _, step in ipairs(ready) do
    for _, way in ipairs(ways_to_replay(step)) do
      search.model:rewind(position)
      if continues_with(search, step, way) then return true end
    end
  end
  return false
end

--- Returns true if there is such an order, and then leaves the model at its end.
-- @tparam table model of spec.live.node.serial.model
-- @tparam table steps in the most likely order
-- @tparam string final_state of the node
-- @tparam function state_of_model returns the same for the model
return function(model, steps, final_state, state_of_model)
  return extends { model = model, steps = steps, final_state = final_state,
    state_of_model = state_of_model, is_done = {}, visited = {} }
end
