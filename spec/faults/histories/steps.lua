--- What the operations have in common: the statements on lists, and the recording of their steps.
local steps = {}

steps.UPSERT = " ON CONFLICT DO UPDATE SET v = v || ' ' || excluded.v"
steps.APPEND = "INSERT INTO lists VALUES (?, ?)" .. steps.UPSERT
steps.READ = "SELECT coalesce((SELECT v FROM lists WHERE k = ?), '') AS v"

--- A list of its own, for statements that a node can hold (spec/support/faults.c).
steps.SLOW_KEY = "slow"
steps.SLOW_APPEND = "INSERT /* held */ INTO lists VALUES (?, ?)" .. steps.UPSERT
steps.SLOW_READ = "SELECT /* held */ v FROM (" .. steps.READ .. ")"

local last_value = 0

function steps.unique_value()
  last_value = last_value + 1
  return tostring(last_value)
end

--- Returns one of `count` numbers, which move up by one after every `period` values.
function steps.recent_number(period, count)
  return math.floor(last_value / period) + math.random(count)
end

--- Operations share a few keys at a time, so that they conflict and lists stay short.
function steps.some_key()
  return "k" .. steps.recent_number(100, 6)
end

--- Returns the parameters of APPEND.
function steps.record_append(op, key)
  local step = { key = key or steps.some_key(), append = steps.unique_value() }
  table.insert(op.steps, step)
  return step.key, step.append
end

function steps.record_read(op, key, text, err)
  if text then table.insert(op.steps, { key = key, read = text }) end
  return text, err
end

function steps.read(op, target, opts, key)
  key = key or steps.some_key()
  return steps.record_read(op, key, target:fetchval(steps.READ, { key }, opts))
end

--- Turns an error that an operation provokes into a string, which is not recorded.
function steps.expect(kind, done, err)
  if type(err) == "table" and err.kind == kind and not err.ambiguous then return nil, kind end
  return done, err
end

return steps
