--- The operations with `mode = "optimistic"`, as in operations.lua. What their functions write
-- depends on what they have seen, so a result that the node fails to verify corrupts a list.
local locking = require "spec.support.locking"
local steps = require "spec.faults.histories.steps"

local random = math.random

local OPTIMISTIC = { mode = "optimistic" }

local kinds = {}

-- ---- the steps of a function ----

local function append(op, tx, key)
  return tx:execute(steps.APPEND, { steps.record_append(op, key) })
end

local function read(op, tx, key)
  return steps.read(op, tx, nil, key)
end

local function returning(op, tx, key)
  local _, value = steps.record_append(op, key)
  return steps.record_read(op, key, tx:fetchval(steps.APPEND .. " RETURNING v", { key, value }))
end

local function overwrite(op, tx, key)
  local text, err = read(op, tx, key)
  if not text then return nil, err end
  local _, value = steps.record_append(op, key)
  return tx:execute("REPLACE INTO lists VALUES (?, ?)", { key, text .. " " .. value })
end

-- The count alone tells the function that a list is still empty.
local function append_first(op, tx, key)
  local value = steps.unique_value()
  local done, err = tx:execute("INSERT OR IGNORE INTO lists VALUES (?, ?)", { key, value })
  if not done then return nil, err end
  if done.rows_affected == 0 then return append(op, tx, key) end
  steps.record_read(op, key, "")
  table.insert(op.steps, { key = key, append = value })
  return true
end

-- A node cannot return this much from a shared commit, so the function runs again under the lock.
local function large_read(op, tx, key)
  return steps.record_read(op, key, tx:fetchval(steps.READ .. ", zeroblob(70000)", key))
end

local WRITES = { append, append, returning, overwrite, overwrite, append_first }

local function any_write(...)
  return WRITES[random(#WRITES)](...)
end

local function any_step(...)
  return (random(30) == 1 and large_read or random(2) == 1 and read or any_write)(...)
end

-- A pool knows a function by its first statement, and locks at once if that has met many conflicts.
local function disguise(_, tx)
  return tx:fetchval("SELECT " .. random(1000))
end

local function refuse() return nil, "refused" end

-- ---- running a function ----

-- Returns what a run has seen of other transactions: its reads, without its own appends.
local function view_of(run)
  local view, is_own = {}, {}
  for _, step in ipairs(run) do
    if step.append then
      is_own[step.append] = true
    else
      view[#view + 1] = { key = step.key,
        read = step.read:gsub("%d+", function(value) return is_own[value] and "" end) }
    end
  end
  return view
end

-- Each run has the same keys, so that a retry can meet the same rivals.
local function transact(op, pool, functions, opts)
  local keys = {}
  for i = 1, #functions do keys[i] = op.list or steps.some_key() end
  op.discarded, op.runs = {}, 0
  return pool:transaction(function(tx)
    local view = view_of(op.steps)
    if view[1] then table.insert(op.discarded, view) end
    op.steps, op.runs, op.is_lock_free = {}, op.runs + 1, not locking.holds_lock(tx)
    for i, fn in ipairs(functions) do
      local done, err = fn(op, tx, keys[i])
      if not done then return nil, err end
    end
    return true
  end, opts or OPTIMISTIC)
end

local function random_steps()
  local functions = {}
  for i = 1, random(3) do functions[i] = any_step end
  table.insert(functions, random(#functions + 1), any_write)
  if random(3) > 1 then table.insert(functions, 1, disguise) end
  return functions
end

-- ---- the operations ----

function kinds.optimistic(op, pool)
  return transact(op, pool, random_steps())
end

function kinds.hurried_optimistic(op, pool)
  op.timeout = 0.5 + 2 * random()
  return transact(op, pool, random_steps(), { mode = "optimistic", timeout = op.timeout })
end

function kinds.optimistic_read(op, pool)
  op.max_age = 0
  return transact(op, pool, { random(2) == 1 and disguise or read, read, read })
end

-- Its reasons must have been true, so it counts as a read. A write that remains is "garbage".
function kinds.optimistic_refusal(op, pool)
  op.max_age = 0
  local done, err = transact(op, pool, { any_step, read, any_write, refuse })
  assert(not done, "a function that refused has succeeded")
  op.steps = view_of(op.steps)
  if err == "refused" then return true end
  return nil, err
end

function kinds.optimistic_failing(op, pool)
  local functions = random_steps()
  table.insert(functions, random(#functions + 1), function(_, tx)
    return tx:execute "INSERT INTO lists VALUES ('', NULL)"
  end)
  local done, err = transact(op, pool, functions)
  assert(not done, "a function with a failing statement has succeeded")
  return steps.expect("constraint", nil, err)
end

function kinds.optimistic_insert(op, pool)
  op.value = steps.unique_value()
  return transact(op, pool, { function(_, tx)
    local done, err = tx:execute("INSERT INTO entries (v) VALUES (?)", op.value)
    op.key = done and tostring(done.last_insert_id)
    return done, err
  end })
end

-- ---- statements that a node can hold ----

local function held_append(op, tx)
  return tx:execute(steps.SLOW_APPEND, { steps.record_append(op, op.list) })
end

local function held_read(op, tx)
  return steps.record_read(op, op.list, tx:fetchval(steps.SLOW_READ, op.list))
end

function kinds.slow_optimistic_append(op, pool)
  op.list = steps.SLOW_KEY
  return transact(op, pool, { read, held_append })
end

function kinds.slow_optimistic_read(op, pool)
  op.list, op.max_age = steps.SLOW_KEY, 0
  return transact(op, pool, { held_read })
end

return kinds
