--- Forty callers run random cells of the matrix through one small pool. Each has its own tables,
-- which it keeps extending, and its own rows in a common one. As soon as a call waits, the others
-- overwrite its argument tables. Every caller must get what it gets when it runs alone, with all
-- transactions under the lock.
local cells = require "spec.support.matrix.cells"
local dqlite = require "dqlite"
local paths = require "spec.support.paths"
local random = require "spec.support.random"
local statements = require "spec.support.matrix.statements"
local ways = require "spec.support.ways"

local unpack = table.unpack or rawget(_G, "unpack")

local callers = {}

local CALLERS, STEPS = 40, 25

--- The options of the pools.
callers.POOLS = {
  { name = "one connection", { max_size = 1 } },
  { name = "three connections", { max_size = 3 } },
  { name = "hooks", { max_size = 3, setup = function() end, on_event = function() end } },
}

-- ---- the steps of a caller ----

local ME = "the caller's number"

local STATEMENTS = {
  { class = "read", "SELECT owner, n FROM common WHERE owner = ?", { ME } },
  { class = "read", "SELECT n + :me AS n FROM common WHERE owner = :me", { me = ME } },
  { class = "write", "INSERT INTO common VALUES (?, 0) ON CONFLICT DO UPDATE SET n = n + 1",
    { ME } },
  { class = "write", "UPDATE common SET n = n + ? WHERE owner = ?", { ME, ME } },
  { class = "read", "SELECT last_insert_rowid() AS id, changes() AS n", outside = true },
}
for i = 1, 3 do -- reads and writes
  for _, statement in ipairs(statements.CLASSES[i]) do STATEMENTS[#STATEMENTS + 1] = statement end
end

local ROUTE = { pooled = true, calls = { { name = "atomic", counts = true },
  { name = "once", counts = true, no_options = true, pooled = true }, unpack(ways.CALLS) } }
local CONTEXTS = { {}, {}, { is_cached = true }, { ending = "COMMIT" },
  { ending = "COMMIT", mode = "optimistic" } }

local function own_tables(text, me)
  return (text:gsub("%f[%w_]t%f[^%w_]", "t_" .. me):gsub("%f[%w_]child%f[^%w_]", "child_" .. me))
end

local function random_step(generator)
  local statement, context = generator:pick(STATEMENTS), generator:pick(CONTEXTS)
  local list = cells.of(statement, ROUTE, context)
  local cell = list[1] and generator:pick(list)
  if not cell or cell.call.pooled and context.ending then return random_step(generator) end
  return { sql = statement[1], params = statement[1 + generator:upto(2)] or statement[2] or {},
    call = cell.call, option = cell.option, in_transaction = context.ending, mode = context.mode,
    is_cached = context.is_cached and statement.class == "read" }
end

local function plain_step(sql)
  return { sql = sql, params = {}, call = { name = "query" }, option = {} }
end

-- Twice, it adds a column, and then uses it in a way that an outdated schema would reject.
local function steps_of(me, seed)
  local generator, steps = random(seed * 100 + me), {}
  for i = 1, STEPS do steps[i] = random_step(generator) end
  for i = 2, 1, -1 do
    local at = (i - 1) * 12 + generator:upto(12)
    local values = "0" .. (", 1"):rep(i)
    table.insert(steps, at, plain_step(("INSERT INTO more_%d VALUES (%s)"):format(me, values)))
    table.insert(steps, at, plain_step(("ALTER TABLE more_%d ADD c%d"):format(me, i)))
  end
  return steps
end

-- ---- making a call ----

-- Returns the arguments of a step, in new tables.
local function arguments_of(step, me, id)
  local method, sql, params, opts = step.call.name, own_tables(step.sql, me), {}, {}
  for key, value in pairs(step.params) do
    params[key] = type(value) == "table" and dqlite.list(value) or value == ME and me or value
  end
  for name, value in pairs(step.option) do opts[name] = value end
  if step.is_cached and method:find "^fetch" then opts.max_age = 3600 end
  opts = next(opts) and dqlite.options(opts)
  local list = { params[1] and { sql, unpack(params) } or { sql, params = params } }
  if method == "once" then return { id, list } end
  if method == "pipeline" or method == "atomic" then return { list, opts } end
  return { sql, method == "executemany" and { params } or params, opts }
end

local function overwrite(argument)
  if getmetatable(argument) then -- options
    argument.null, argument.max_result_bytes = "overwritten", 8
    return
  end
  for key, value in pairs(argument) do
    if type(value) == "table" then overwrite(value) end
    argument[key] = "SELECT 'overwritten'"
  end
end

-- `run.latest` has the arguments of the latest call, which is waiting if another one begins.
local function send(run, target, call, arguments)
  overwrite(run.latest)
  run.latest = arguments
  local ok, result, err
  if call.name:find "^resty" then
    ok, result, err = pcall(call.run, target, unpack(arguments))
  else
    ok, result, err = pcall(paths.call, target, call.name, unpack(arguments))
  end
  if not ok then return { raised = tostring(result) } end
  return { result = result, err = type(err) == "table" and err.message or err }
end

local function run_steps(run, me)
  local pool, outcomes = run.pool, {}
  for i, step in ipairs(steps_of(me, run.seed)) do
    local name = ("%d.%d %s by %s"):format(me, i, step.sql, step.call.name)
    local function use(target)
      outcomes[i] = { name = name, send(run, target, step.call, arguments_of(step, me, name)) }
      return outcomes[i] -- so that LuaJIT gets a table for the result of an optimistic write
    end
    if step.in_transaction then
      local mode = run.has_modes and step.mode or nil
      assert(pool:transaction(use, { on_error = "commit", mode = mode }))
    else
      use(pool)
    end
  end
  local rows = assert(pool:fetchall(own_tables("SELECT * FROM t", me)))
  outcomes[#outcomes + 1] = { name = "the rows of caller " .. me, rows }
  return outcomes
end

-- ---- a run ----

local function reset(pool)
  local texts = { [[BEGIN IMMEDIATE; DROP TABLE IF EXISTS dqlite_once; DROP TABLE IF EXISTS common;
    CREATE TABLE common (owner INTEGER PRIMARY KEY, n)]] }
  for me = 1, CALLERS do
    texts[#texts + 1] = own_tables("DROP TABLE IF EXISTS child; DROP TABLE IF EXISTS t;"
      .. table.concat(statements.SCHEMA, ";"), me)
    texts[#texts + 1] = ("DROP TABLE IF EXISTS more_%d; CREATE TABLE more_%d (c0)"):format(me, me)
  end
  assert(pool:script(table.concat(texts, ";") .. "; COMMIT"))
end

local function outcomes_of(server, given, seed, run_all)
  local opts, jobs, outcomes = {}, {}, {}
  for _, each in ipairs { server.options, given } do
    for name, value in pairs(each) do opts[name] = value end
  end
  local run = { pool = assert(dqlite.create_pool(server.address, opts)), seed = seed, latest = {},
    has_modes = run_all == server.run_all }
  reset(run.pool)
  for me = 1, CALLERS do
    jobs[me] = function() outcomes[me] = run_steps(run, me) end
  end
  local ok, err = pcall(run_all, jobs)
  run.pool:close(0)
  if not ok then error(err, 0) end
  return outcomes
end

local function run_in_turn(jobs)
  for _, job in ipairs(jobs) do job() end
end

--- Raises with the first difference of each caller, if there are any.
-- @tparam table server `address`, `options`, and `run_all(jobs)`, which runs functions concurrently
-- @tparam table pool one of POOLS
-- @tparam number seed
function callers.run(server, pool, seed)
  local alone = outcomes_of(server, { max_size = 1 }, seed, run_in_turn)
  local together, differences = outcomes_of(server, pool[1], seed, server.run_all), {}
  for me = 1, CALLERS do
    local difference, successes = nil, 0
    for i, expected in ipairs(alone[me]) do
      difference = difference or ways.difference(expected, together[me][i], expected.name)
      successes = successes + (expected[1].result and 1 or 0)
    end
    assert(successes > STEPS / 4, "too few calls have succeeded")
    differences[#differences + 1] = difference
  end
  assert(#differences == 0, table.concat(differences, "\n"))
end

return callers
