--- Generates the cells of the matrix, and compares each with plain SQLite. A cell has a
-- `statement`, a `route`, a `context`, a `call` and an `option`.
local dqlite = require "dqlite"
local oracle = require "spec.support.matrix.oracle"
local refusals = require "spec.support.matrix.refusals"
local state_of = require "dqlite.util.class".state_of
local statements = require "spec.support.matrix.statements"
local ways = require "spec.support.ways"

local cells = {}

-- ---- generating ----

local NONE = {}

-- `only` and `except` name the calls that have an option.
local OPTIONS = {
  { NONE },
  { { timeout = 600 } },
  { { busy_timeout = 600 } },
  { { null = false }, except = "conn:execute" },
  { { int64 = "number" } },
  { { blobs = "wrap" } },
  { { dates = "raw" } },
  { { array_mt = {} } },
  { { max_rows = 50 }, except = "rows" },
  { { max_result_bytes = 100000 }, except = "rows" },
  { { idempotent = true }, except = "rows" },
  { { row_types = true }, only = "query" },
  { { arrays = true }, only = "rows pipeline atomic" },
  { { consistency = "leader" }, except = "executemany script" },
  { { consistency = "linearizable" }, except = "executemany script" },
}

local function has_option(route, call, option)
  if call.no_options or route.is_unreachable then return option[1] == NONE end
  local names = " " .. (option.only or option.except or "") .. " "
  return (names:find(" " .. call.name .. " ", 1, true) ~= nil) == (option.only ~= nil)
end

local HAS_ROWS = { read = true, report = true, ["write with RETURNING"] = true }

local function takes(call, statement, is_pooled)
  local class = statement.class
  if call.alone and is_pooled then return false end
  if call.name == "executemany" then return class:find "^write" end
  if call.name ~= "script" then return call.counts or HAS_ROWS[class] end
  -- A pool's script is a session of its own.
  return not (statement[2] or is_pooled and statement.after)
end

--- Returns the cells of a statement in a route and a context. The first one has no option.
function cells.of(statement, route, context)
  local list, is_pooled = {}, route.pooled and not context.ending
  if statement.outside and context.ending then return list end
  for _, call in ipairs(route.calls) do
    for _, option in ipairs(takes(call, statement, is_pooled) and OPTIONS or NONE) do
      list[#list + 1] = has_option(route, call, option) and { statement = statement, route = route,
        class = statement.class, context = context, call = call, option = option[1],
        is_pooled = is_pooled } or nil
    end
  end
  return list
end

function cells.name(cell)
  local option, value = next(cell.option)
  return ("%s by %s%s %s"):format(cell.statement.sql, cell.call.name,
    option and (" with %s = %s"):format(option, tostring(value)) or "", cell.context.name)
end

local function merged(first, second)
  local all = {}
  for name, value in pairs(first) do all[name] = value end
  for name, value in pairs(second or NONE) do all[name] = value end
  return all
end

local function own_step(cell, params)
  local values, options = {}, merged(cell.option, cell.route.options)
  for key, value in pairs(params) do
    values[key] = type(value) == "table" and dqlite.list(value) or value
  end
  return { cell = cell, sql = cell.statement.sql, call = cell.call, params = params,
    values = values, option = cell.option, options = next(options) and dqlite.options(options),
    counts = cell.class:find "^write" }
end

local function extra_step(cell, sql)
  return { sql = sql, call = cell.route.calls[1], params = NONE, values = NONE, option = NONE,
    is_extra = true, counts = sql:find "^DELETE" or sql:find "^INSERT" }
end

-- Repeated calls reach the caches of statements and of results.
local function steps_of(cell)
  local statement, route = cell.statement, cell.route
  local first, second = statement[2] or NONE, statement[3] or statement[2] or NONE
  local steps = { own_step(cell, first) }
  if not statement.once then steps[2] = own_step(cell, first) end
  if route.is_unreachable then return steps end
  if statement[2] then steps[3] = own_step(cell, second) end
  if route.options and cell.class == "read" then
    steps[#steps + 1] = extra_step(cell, "DELETE FROM t WHERE id = 1")
  end
  if statement[2] or cell.class == "read" then steps[#steps + 1] = own_step(cell, first) end
  if statement.after then steps[#steps + 1] = extra_step(cell, statement.after) end
  return steps
end

-- ---- comparing results ----

local function is_blob(value)
  return type(value) == "userdata" and value ~= dqlite.null
end

local function apply_option(rows, option)
  for _, row in ipairs(rows) do
    for i, value in ipairs(row) do
      if is_blob(value) and option.blobs ~= "wrap" then row[i] = tostring(value) end
      if value == dqlite.null and option.null ~= nil then row[i] = option.null end
    end
  end
  return rows
end

-- SQLite keeps the last rowid if a statement inserts nothing, and the client then reports none.
local function counts_of(step, sqlite, previous_id, has_rows)
  if not step.counts then return not has_rows and {} or nil end
  local changes, id = sqlite:counts()
  local is_new = id ~= previous_id or step.sql:find "^REPLACE"
    or changes > 0 and step.sql:find "^INSERT" and not step.sql:find "DO UPDATE"
  local is_reported = not has_rows or step.cell.is_guarded
  return { rows_affected = changes, last_insert_id = is_new and is_reported and id or nil }
end

local function expect(step, sqlite)
  local _, previous_id = sqlite:counts()
  local rows, message = sqlite:fetchall(step.sql, step.params)
  if not rows then return { err = message } end
  rows = rows.columns[1] and apply_option(rows, step.option)
  if rows and step.option.arrays then
    rows.columns = nil
    return { result = rows }
  end
  local counts = counts_of(step, sqlite, previous_id, rows)
  return { result = ways.answer_of(step.call, { rows = rows, counts = counts }) }
end

local function expect_atomic(step, sqlite)
  assert(sqlite:fetchall "SAVEPOINT atomic")
  local expected = expect(step, sqlite)
  if expected.err then assert(sqlite:fetchall "ROLLBACK TO atomic") end
  assert(sqlite:fetchall "RELEASE atomic")
  return expected
end

local function outcome_of(step, ok, result, err)
  if not ok then result, err = nil, result end
  err = err and (dqlite.error_behind(err) or err)
  if result and step.call.name == "query" then
    result = merged(result) -- it may be cached
    result.types, result.row_types = nil, nil
  end
  if type(err) == "table" then err = require "dqlite.error".sqlite_message(err) end
  return { result = result, err = err }
end

local function is_refused(cell, step, message)
  if cell.route.is_unreachable and step.number > 1 then return true end
  for _, refusal in ipairs(refusals) do
    if message:find(refusal[1]) and refusal[2](cell) then return true end
  end
  return false
end

-- The results are examined later, since an optimistic function may run again, and looking at the
-- result of a write changes how it runs.
local function run_steps(cell, target)
  local steps = steps_of(cell)
  for number, step in ipairs(steps) do
    step.number = number
    step.ok, step.result, step.err = pcall(cell.route.send, target, step)
  end
  return steps
end

local function compare_steps(cell, steps, sqlite)
  for number, step in ipairs(steps) do
    local found = outcome_of(step, step.ok, step.result, step.err)
    cell.has_failed = cell.has_failed or found.err ~= nil
    if not (found.err and is_refused(cell, step, found.err)) then
      local is_atomic = step.call.undoes or step.call.name == "atomic"
      local expected = (is_atomic and expect_atomic or expect)(step, sqlite)
      local difference = ways.difference(expected, found)
      if difference then return ("call %d: %s"):format(number, difference) end
    end
  end
end

-- ---- comparing data ----

local function contents(db)
  local schema = assert(db:fetchall [[SELECT type, name, sql, user_version
    FROM main.sqlite_schema, pragma_user_version WHERE name <> 'other' ORDER BY name]])
  local all = { schema = schema }
  for _, row in ipairs(schema) do
    if row[1] == "table" then all[row[2]] = assert(db:fetchall("SELECT * FROM main." .. row[2])) end
  end
  for _, rows in pairs(all) do apply_option(rows, NONE).columns = nil end
  return all
end

local RESET = [[BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS other AS SELECT 1 AS n;
  DROP TABLE IF EXISTS extra; DROP TABLE IF EXISTS child; DROP TABLE IF EXISTS t;]]
  .. table.concat(statements.SCHEMA, ";") .. "; COMMIT"

--- Gives the database its initial contents.
function cells.reset(conn)
  assert(conn:script(RESET))
end

local initial

--- Runs a cell on a database with the initial contents. Sets its `has_failed` if a statement fails.
-- @tparam table cell
-- @param target what its route has opened
-- @tparam table observer another connection to the database
-- @treturn string|nil how the results or the data differ from those of plain SQLite
-- @treturn boolean true if the data has changed
function cells.check(cell, target, observer)
  local sqlite, ending, steps = oracle.open(), cell.context.ending, nil
  initial = initial or contents(sqlite)
  cell.is_guarded = state_of(observer).core:is_guarded()
  local ok, err = pcall(cell.route.enter, target, cell.context, function(inner)
    steps = run_steps(cell, inner)
    return steps -- so that LuaJIT gets tables for the results of optimistic writes
  end)
  if ending then assert(sqlite:fetchall "BEGIN") end
  local difference = not steps and "nothing was run" or compare_steps(cell, steps, sqlite)
  if ending then assert(sqlite:fetchall(ending)) end
  local expected, found = contents(sqlite), contents(observer)
  sqlite:close()
  return not ok and tostring(err) or difference or ways.difference(expected, found, "data"),
    ways.difference(initial, found) ~= nil
end

return cells
