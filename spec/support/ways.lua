--- Every way to send a statement: a call, the form of its arguments, and the place where it is
-- made. This module also says what each way must return, depending on the server. All rules for
-- differences between ways are here.
--
-- A world has `conn` or `pool`, and optionally `before`, which is called just before the call. A
-- way has `name`, `call`, `form`, `place` and `run(world, sql, value)`, which returns the results
-- of the call, or nil and the error.
local dqlite = require "dqlite"
local locking = require "spec.support.locking"
local paths = require "spec.support.paths"
local resty = require "resty.dqlite"
local resty_options = require "resty.dqlite.options"

local ways = {}

local null = dqlite.null

-- ---- the result of each call ----

local function by_name(rows)
  local list = {}
  for i, row in ipairs(rows) do
    list[i] = {}
    for at, name in ipairs(rows.columns) do
      if row[at] ~= null then list[i][name] = row[at] end
    end
  end
  return list
end

local function by_position(rows)
  local list = {}
  for i, row in ipairs(rows) do list[i] = row end
  return list
end

local function first_column(rows)
  local list = {}
  for i, row in ipairs(rows) do list[i] = row[1] end
  return list
end

local function first_value(rows)
  local value = rows[1] and rows[1][1]
  if value ~= null then return value end
end

-- Returns the counts of a write as well.
local function everything(rows, counts)
  local list = by_position(rows)
  list.columns, list.types = rows.columns, rows.types
  for name, value in pairs(counts or {}) do list[name] = value end
  return list
end

-- ---- the calls ----

-- These two take the parameter and the options in another form than the other calls.
local function pipeline(target, sql, value, opts)
  if type(value) == "table" then value = value[1] end
  return paths.call(target, "pipeline", { { sql, value } }, opts)
end

local function executemany(target, ...)
  local sql, value, opts = ...
  if select("#", ...) == 1 then return target:executemany { { sql } } end -- it is prepared
  if type(value) ~= "table" then value = { value } end
  return target:executemany(sql, { value }, opts)
end

--- Returns an object of the OpenResty facade that uses this pool.
function ways.resty_on(target)
  local db, find = resty:new(), resty_options.pool
  resty_options.pool = function() return target end
  local ok, wrong = db:connect {}
  resty_options.pool = find
  assert(ok, wrong)
  db:set_timeout(target.settings.timeout * 1000)
  return db
end

local function query_of_resty(target, sql, value)
  local db = ways.resty_on(target)
  local answer, err = db:query(sql, value)
  if answer then return answer end
  return nil, db:last_error() or err
end

-- The rules for each method of spec/support/paths.lua that takes parameters. `of_rows`: converts
-- rows into the result; without it, the call runs only statements without rows. `counts`: it also
-- runs those; `of_counts` converts their counts. `alone`: only for a connection. `undoes`: it has
-- its own transaction. `no_wait`: it does not wait for a lock. `pooled`: only for a pool. `keeps`:
-- it keeps all rows in memory, which is limited.
local RULES = {
  execute = { counts = true, of_rows = function() return {} end },
  fetch = { keeps = true, of_rows = by_name },
  fetchall = { keeps = true, of_rows = by_position },
  fetchone = { of_rows = function(list) return by_name(list)[1] end },
  fetchval = { of_rows = first_value },
  fetchcol = { keeps = true, of_rows = first_column },
  query = { keeps = true, counts = true, of_rows = everything },
  rows = { of_rows = by_name, alone = true },
  executemany = { run = executemany, counts = true, undoes = true },
  pipeline = { run = pipeline, counts = true, of_rows = by_name, no_wait = true, unprepared = true,
    keeps = true },
}

local CALLS = {
  { name = "resty.dqlite's query", run = query_of_resty, counts = true, of_rows = by_name,
    keeps = true, pooled = true, no_options = true,
    of_counts = function(counts)
      return { affected_rows = counts.rows_affected or 0, insert_id = counts.last_insert_id or 0 }
    end },
}

paths.each(function(path)
  if path.prepared then return end -- that is one of the forms below
  local call = assert(RULES[path.method], "no rules for " .. path.method)
  call.name = path.method
  call.run = call.run or function(target, ...) return paths.call(target, path.method, ...) end
  CALLS[#CALLS + 1] = call
end, "params")

-- ---- the arguments ----

local function prepared(run, target, sql, value)
  local statement, err = target:prepare(sql)
  if not statement then return nil, err end
  return run(statement, value)
end

-- `known`: the text was run before, so that the connection itself has prepared it.
local FORMS = {
  { name = "", run = function(run, target, ...) return run(target, ...) end },
  { name = "with a table", run = function(run, target, sql, value)
    return run(target, sql, { value })
  end },
  { name = "with options", has_options = true, run = function(run, target, sql, value)
    return run(target, sql, { value }, dqlite.options { dates = "raw" })
  end },
  { name = "of a known text", known = true,
    run = function(run, target, ...) return run(target, ...) end },
  { name = "of a prepared statement", run = prepared, alone = true, prepares = true },
}

-- ---- the places ----

local function begin_and_commit(world, use)
  local tx, refused = world.conn:begin()
  if not tx then return nil, refused end
  local answer, err = use(world.conn)
  if err then tx:rollback() else assert(tx:commit()) end
  return answer, err
end

local function in_transaction(world, use)
  local has_begun, answer, err = false, nil, nil
  local done, failed = world.conn:transaction(function(conn)
    has_begun, answer, err = true, use(conn)
    return true
  end)
  if not has_begun then return nil, failed end
  -- an unhandled failure rolls it back, and is its result
  assert(failed == err and (done == nil) == (err ~= nil), "a transaction hides a failure")
  return answer, err
end

local function behind_rows(world, use)
  world.conn:rows(ways.SEVERAL)()
  return use(world.conn)
end

local function behind_begin_as_text(world, use)
  local begun, refused = world.conn:execute "BEGIN IMMEDIATE"
  if not begun then return nil, refused end
  local answer, err = use(world.conn)
  if not err then assert(world.conn:execute "COMMIT") end
  if err and world.conn:is_open() then assert(world.conn:execute "ROLLBACK") end
  return answer, err
end

-- The failure may have ended the transaction, which is checked before the next statement.
local function behind_a_failure(world, use)
  local tx, refused = world.conn:begin()
  if not tx then return nil, refused end
  assert(not world.conn:execute(ways.WRONG))
  local answer, err = use(world.conn)
  tx:rollback()
  return answer, err
end

local function in_savepoint(world, use)
  local answer, err
  local done, failed = world.conn:transaction(function(conn)
    answer, err = in_transaction({ conn = conn }, use)
    return true
  end)
  if not done and not err then return nil, failed end
  return answer, err
end

-- What was lost with its connection is repeated as a whole.
local function in_transaction_of_pool(world, use, opts)
  local answer, err
  local done, failed = world.pool:transaction(function(conn)
    answer, err = use(conn)
    return true
  end, opts)
  if not done and not err then return nil, failed end
  return answer, err
end

-- A run without the lock never gets a statement's error, but `rows` catches the one that ends it.
local function in_optimistic_transaction(world, use)
  return in_transaction_of_pool(world, function(tx)
    local answer, err = use(tx)
    return answer, locking.holds_lock(tx) and err or nil
  end, { mode = "optimistic" })
end

-- `inside`: in a transaction. `repeats`: what was certainly not applied is repeated after a lost
-- connection. `pooled`: on a connection of the pool. `plain`: not with every form. `opts`: of the
-- connection. `own`: by the pool's own calls. `by_lua`: C leaves these calls to Lua on every
-- connection.
local PLACES = {
  { name = "on a connection", run = function(world, use) return use(world.conn) end },
  { name = "where events are told", run = function(world, use) return use(world.conn) end,
    plain = true, by_lua = true, opts = { on_event = function() end } },
  { name = "without prepared statements", run = function(world, use) return use(world.conn) end,
    plain = true, opts = { statement_cache = 0 } },
  { name = "after abandoned rows", plain = true, run = behind_rows },
  { name = "in transaction()", plain = true, run = in_transaction, inside = true },
  { name = "after begin()", plain = true, run = begin_and_commit, inside = true },
  { name = "after BEGIN as text", plain = true, run = behind_begin_as_text, inside = true },
  { name = "after a failure in a transaction", plain = true, run = behind_a_failure,
    by_lua = true, inside = true },
  { name = "in a savepoint", plain = true, by_lua = true, run = in_savepoint, inside = true },
  { name = "in pool:transaction()", plain = true, pooled = true, inside = true, repeats = true,
    by_lua = true, run = in_transaction_of_pool },
  { name = "in an optimistic transaction", plain = true, pooled = true, inside = true,
    repeats = true, by_lua = true, run = in_optimistic_transaction },
  { name = "through a pool with setup", plain = true, pooled = true, repeats = true, own = true,
    by_lua = true, opts = { setup = function() end },
    run = function(world, use) return use(world.pool) end },
  { name = "through a pool", pooled = true, repeats = true, own = true,
    run = function(world, use) return use(world.pool) end },
  { name = "in pool:with()", plain = true, pooled = true,
    run = function(world, use) return world.pool:with(use) end },
}

--- A statement that returns several rows, for `after abandoned rows`.
ways.SEVERAL = "SELECT 1 UNION ALL SELECT 2"

--- A statement that fails, for `after a failure`.
ways.WRONG = "SELECT nothing"

-- ---- ways ----

local function new(call, form, place)
  return {
    name = ("%s %s %s"):format(call.name, form.name, place.name):gsub("  ", " "),
    call = call,
    form = form,
    place = place,
    run = function(world, sql, value)
      local function run(...)
        local before = world.before
        world.before = nil -- only once, in case it is repeated
        if before then before() end
        return call.run(...)
      end
      return place.run(world, function(target) return form.run(run, target, sql, value) end)
    end,
  }
end

local function exists(call, form, place)
  if place.plain and form ~= FORMS[1] then return false end
  if place.own and (call.alone or form.alone) then return false end
  if call.pooled and not place.own then return false end
  return not (form.prepares and call.unprepared or form.has_options and call.no_options)
end

ways.all = {}

for _, place in ipairs(PLACES) do
  for _, form in ipairs(FORMS) do
    for _, call in ipairs(CALLS) do
      if exists(call, form, place) then ways.all[#ways.all + 1] = new(call, form, place) end
    end
  end
end

-- Is the call suitable for such statements?
local function takes(call, outcome)
  if call.undoes then return outcome.writes end
  return call.counts or outcome.rows ~= nil
end

--- Returns the ways in which a statement can be sent or, with `false`, those that refuse it.
-- `outcome` has `rows` if it returns some, and `writes` if it writes.
function ways.of(outcome, wanted)
  local list = {}
  for _, way in ipairs(ways.all) do
    if (takes(way.call, outcome) or false) == (wanted ~= false) then list[#list + 1] = way end
  end
  return list
end

-- ---- the expected results ----

-- Returns the result of a statement that succeeds.
local function answer_of(call, outcome)
  local rows, counts = outcome.rows, outcome.counts
  if call.undoes then return { rows_affected = counts.rows_affected } end
  if call.name == "query" then return everything(rows or { columns = {} }, counts) end
  if rows and not (call.name == "execute" and counts) then return call.of_rows(rows) end
  return call.of_counts and call.of_counts(counts) or counts
end

-- The fields of an error that must be the same for all ways.
local function fields_of(err)
  if type(err) ~= "table" then return err end
  return {
    kind = err.kind,
    code = err.code,
    message = err.message,
    fatal = err.fatal or false,
    retryable = err.retryable or false,
    ambiguous = err.ambiguous or false,
  }
end

-- Returns the error of a write with RETURNING in a pipeline, if it would need a transaction.
local function pipeline_refusal(outcome)
  local what = outcome.err and outcome.err.kind == "policy" and "with a result limit"
    or outcome.is_old and not outcome.is_guarded and "on this server"
  if what then
    return { kind = "unsupported", message = "RETURNING " .. what .. " cannot be used in a pipeline"
      .. " outside a transaction: run the statement on its own, in a transaction, or with atomic" }
  end
end

local RISKY = "; the statement may have caused this, as the node is not guarded, so a pool retries"
  .. " it only with `idempotent = true`"

-- Returns the expected result of a way.
local function expect(way, outcome)
  local err, call, place = outcome.err, way.call, way.place
  local returns = outcome.writes and outcome.rows
  local is_pipelined = returns and call.name == "pipeline" and not place.inside
  if is_pipelined and pipeline_refusal(outcome) then
    return nil, fields_of(pipeline_refusal(outcome))
  end
  if err and err.unsent then return nil, fields_of(err) end
  local answer = answer_of(call, outcome)
  local keeps = outcome.rows and (call.keeps or call.name == "rows" and outcome.writes)
  if not err or err.kind == "policy" and not keeps then return answer end
  -- nothing in a transaction survives the loss of its connection
  local inside = place.inside or call.undoes
  local ambiguous = err.applied == "maybe" and outcome.writes and not inside or false
  -- rows of RETURNING cannot be checked for values that stop a node
  local is_risky = returns and inside and place.pooled and err.kind == "closed"
    and err.applied == "maybe"
  local retryable = err.applied ~= nil and not (ambiguous or is_risky)
  local waits = err.kind == "busy" and not inside and not call.no_wait
  local repeats = place.repeats and retryable and err.fatal
  if (waits or repeats) and not outcome.lasts then return answer end
  return nil, {
    kind = err.kind,
    code = err.code,
    message = err.message .. (is_risky and RISKY or ""),
    fatal = err.fatal or false,
    retryable = retryable,
    ambiguous = ambiguous,
  }
end

local function show(value)
  if type(value) ~= "table" then return tostring(value) end
  return value.kind and ("%s: %s"):format(value.kind, value.message) or "a table"
end

-- Describes the difference between two values; nil if they are the same.
local function difference(expected, found, where)
  if type(expected) ~= "table" or type(found) ~= "table" then
    if expected == found then return nil end
    return ("%s is %s, not %s"):format(where or "it", show(found), show(expected))
  end
  local list, keys = {}, {}
  for _, value in ipairs { expected, found } do
    for key in pairs(value) do keys[key] = expected[key] ~= found[key] or nil end
  end
  for key in pairs(keys) do
    local name = where and where .. "." .. tostring(key) or tostring(key)
    list[#list + 1] = difference(expected[key], found[key], name)
  end
  return list[1] and table.concat(list, ", ")
end

-- Returns the visible state of a connection or a pool after a call.
local function state_of(way, world)
  local conn, pool = world.conn, world.pool
  if way.place.pooled then
    return { in_use = pool:stats().in_use, works = pool:fetchval "SELECT 1" == 1 }
  end
  return { is_open = conn:is_open(), in_transaction = conn:in_transaction(),
    works = conn:fetchval "SELECT 1" == 1 }
end

local function expected_state(way, err)
  if way.place.pooled then return { in_use = 0, works = true } end
  local is_open = not (err and err.fatal)
  return { is_open = is_open, in_transaction = false, works = is_open }
end

--- Runs the text often enough to be prepared, if the way needs that. The server must answer it
-- meanwhile.
function ways.prepare(way, world, sql, value)
  if not way.form.known then return end
  local target = way.place.pooled and world.pool or world.conn
  for _ = 1, 3 do assert(target:execute(sql, value)) end
end

--- Runs a statement in one way.
-- @tparam table way
-- @tparam table world
-- @tparam string sql
-- @param value its parameter
-- @tparam table outcome `rows`, `counts`, `writes`; `err`: what the server or the network does to
-- it at first, with `kind`, `code`, `message`, `fatal` and `applied`, "no" or "maybe"; or
-- `unsent`: it is refused before that; `lasts`: the error repeats; `is_old`: the server is older
-- than 1.15
-- @treturn string|nil how its result, its error or the state that it leaves differs from what is
-- expected
function ways.check(way, world, sql, value, outcome)
  local answer, err = way.run(world, sql, value)
  local expected, wrong = expect(way, outcome)
  return difference({ answer = expected, err = wrong, state = expected_state(way, wrong) },
    { answer = answer, err = fields_of(err), state = state_of(way, world) })
end

--- For spec/support/matrix, which takes its expected results from plain SQLite.
ways.CALLS, ways.answer_of, ways.difference = CALLS, answer_of, difference

return ways
