--- A history is a file with one operation per line, in JSON. An operation has these fields:
--
--    kind          its name in operations.lua
--    client        the name of the pool that ran it
--    fault         the name of the latest fault when it ended
--    began, ended  in seconds since the start
--    lag           the seconds in between for which the process did not get to run
--    outcome       "ok", "failed" (certainly not applied) or "ambiguous"
--    error         its text, unless the operation provokes that error itself
--    is_planned    true if it overlapped only with handovers and planned restarts
--    max_age       for reads that are not linearizable; 0 unless they may come from a cache
--    steps         such as { key = "k1", append = "7" } and { key = "k1", read = "3 7" }
--    runs          how often an optimistic function has run
--    is_lock_free  true if the last of them was without the lock
--    discarded     for each earlier run, the steps that show what it has read
--
-- Some kinds add a `timeout`, `count`, `flag`, `list`, `key` or `value`.
local cjson = require "cjson"

local history = {}

function history.write(file, op)
  assert(file:write(cjson.encode(op), "\n"))
end

--- Returns the list of operations.
function history.read(path)
  local ops = {}
  for line in io.lines(path) do ops[#ops + 1] = cjson.decode(line) end
  return ops
end

--- Describes an operation, with only the last element of each list that it has read.
function history.describe(op)
  local words = { ("%s by %s, %s, %.3f-%.3f s, during %s"):format(op.kind, op.client, op.outcome,
    op.began, op.ended, op.fault), op.error }
  for _, step in ipairs(op.steps) do
    words[#words + 1] = step.append and step.key .. "+=" .. step.append
      or ("%s=[..%s]"):format(step.key, step.read:match "%d*$")
  end
  return "{" .. table.concat(words, ", ") .. "}"
end

return history
