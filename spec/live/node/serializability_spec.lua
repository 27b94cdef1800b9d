-- Concurrent writes have the results that they would have one after the other on plain SQLite,
-- whether or not they share a commit. In each round, every client sends a random statement,
-- pipeline or transaction while another connection holds the write lock, so that they all wait
-- together. So does an optimistic function, which uses all of its results.
-- SCALE=50 SEED=n runs more. A seed fixes the statements, but not their order.
local cluster = require "spec.support.cluster"
local contents = require "dqlite.cluster.database"
local dqlite = require "dqlite"
local has_serial_order = require "spec.live.node.serial.search"
local in_loop = require "spec.support.in_loop"
local luv_loop = require "dqlite.loop.backend.luv"
local models = require "spec.live.node.serial.model"
local outcome = require "spec.live.node.serial.outcome"
local outcomes = require "spec.support.outcomes"
local patient = require "spec.support.patient"
local random = require "spec.support.random"
local scale = require "spec.support.scale"
local scratch = require "spec.support.scratch"
local selection = require "spec.support.selection"
local statements = require "spec.support.random_statements"
local sqlite_message = require "dqlite.error".sqlite_message

if not selection.waits then
  return pending "concurrent statements: in Lua 5.1 coroutines cannot wait"
end

local ROUNDS, SEED = scale.count(45), tonumber(os.getenv "SEED" or 1)
local ROUNDS_PER_TEST = 6 -- the model repeats the earlier ones whenever it goes back
local CLIENTS = 5
local ARRIVAL_GAP = 0.001 -- seconds between two clients; it only makes their order likely

local node, place -- for all tests
local gate, clients, pool, model, choices, generator, transcript -- for one test

-- ---- running statements on the node ----

local function outcome_of(entry, result, err)
  if not result then return outcome.of_error(err.code, sqlite_message(err)) end
  if outcome.has_rows(entry[1]) then return outcome.of_rows(result) end
  return outcome.of_count(entry[1], result.rows_affected, result.last_insert_id)
end

local function run_entry(conn, entry)
  local method = outcome.has_rows(entry[1]) and conn.fetchall or conn.execute
  return { entry = entry, outcome = outcome_of(entry, method(conn, entry[1], { entry[2] })) }
end

-- Runs a single statement or a transaction, which is one step (spec.live.node.serial.search).
local function run_in_turn(client, entries)
  local step = { client = client.number }
  client.has_retried = false
  for i, entry in ipairs(entries) do
    step[i] = run_entry(client.conn, entry)
    if step[i].outcome.is_error then break end
  end
  if client.conn:in_transaction() then step[#step + 1] = run_entry(client.conn, { "ROLLBACK" }) end
  step.met_lock = client.has_retried
  return { step }
end

-- Returns the last step if it has no statement yet, otherwise a new one.
local function empty_step(client, steps)
  local last = steps[#steps]
  if not last or last[1] then steps[#steps + 1] = { client = client.number, after = last } end
  return steps[#steps]
end

-- Each statement of a pipeline is a step, except one that meets the lock: that is not retried.
local function run_pipeline(client, entries)
  local steps, results, err = {}, outcomes(client.conn:pipeline(entries, { arrays = true }))
  if not results then assert.equal("unsupported", err.kind, tostring(err)) end -- RETURNING
  for i, result in ipairs(results or {}) do
    local step, entry, failure = empty_step(client, steps), entries[i], result.error
    if failure and failure.kind == "busy" then
      step.met_lock = true
    elseif not (failure and failure.message:find "^RETURNING works only") then -- outside a group
      step[1] = { entry = entry, outcome = outcome_of(entry, not failure and result, failure) }
    end
  end
  return steps
end

local function choose_job(may_pipeline)
  if may_pipeline and choices:chance(0.7) then return run_pipeline, generator:pipeline() end
  return run_in_turn, choices:chance(0.08) and generator:transaction() or generator:single()
end

-- Runs a transaction of the generator. The model runs it with its BEGIN and COMMIT.
local function run_optimistically(entries)
  local ending, step = table.remove(entries), nil
  local function succeeded(entry) return { entry = entry, outcome = outcome.of_count(entry[1]) } end
  local done, err = pool:transaction(function(tx)
    step = { succeeded(entries[1]), client = CLIENTS + 1 }
    for i = 2, #entries do
      step[i] = run_entry(tx, entries[i])
      if step[i].outcome.is_error then return nil, "undone" end
    end
    if ending[1] == "ROLLBACK" then return nil, "undone" end
  end, { mode = "optimistic" })
  if not (done or step[#step].outcome.is_error or ending[1] == "ROLLBACK") then
    step[#step + 1] = { entry = ending, outcome = outcome_of(ending, nil, err) }
  end
  step[#step + 1] = succeeded { done and "COMMIT" or "ROLLBACK" }
  return step
end

local function append_all(list, more)
  for _, each in ipairs(more) do list[#list + 1] = each end
end

-- Adds the client's steps to `finished` when they are over.
local function start_job(client, may_pipeline, finished)
  local run, entries = choose_job(may_pipeline)
  return dqlite.spawn(function()
    local steps = run(client, entries)
    append_all(finished, steps)
    if steps[1] then steps[#steps].counters = run_entry(client.conn, { statements.COUNTERS }) end
  end)
end

-- Returns the steps in the order of their answers.
local function run_round()
  local is_gated, pipeliner = choices:chance(0.8), choices:upto(CLIENTS)
  local steps, tasks = {}, {}
  if is_gated then assert(gate:execute "BEGIN IMMEDIATE") end
  local entries = generator:transaction()
  tasks[1] = dqlite.spawn(function() append_all(steps, { run_optimistically(entries) }) end)
  for i, client in ipairs(clients) do
    tasks[i + 1] = start_job(client, i == pipeliner, steps)
    if is_gated then dqlite.sleep(ARRIVAL_GAP) end
  end
  if is_gated then assert(gate:execute "ROLLBACK") end
  for _, task in ipairs(tasks) do task:wait() end
  return steps
end

-- ---- comparing ----

-- Returns everything that later rounds depend on. Client 0 is one that never writes.
local function state(read)
  local lines = {}
  for i, sql in ipairs(statements.CONTENTS) do lines[i] = read(0, sql).text end
  for i = 1, CLIENTS do
    lines[#lines + 1] = ("client %d: %s"):format(i, read(i, statements.CONNECTION_STATE).text)
  end
  return table.concat(lines, "\n")
end

local function read_node(number, sql)
  return outcome.of_rows(assert((number == 0 and gate or clients[number].conn):fetchall(sql)))
end

local function state_of_model()
  return state(function(number, sql) return model:read(number, sql) end)
end

local function record(round, steps)
  transcript[#transcript + 1] = "round " .. round
  for _, step in ipairs(steps) do
    for _, call in ipairs(step) do
      transcript[#transcript + 1] = ("  client %d: %s -> %s, id %s"):format(step.client,
        call.entry[1]:sub(1, 150), call.outcome.text:sub(1, 150), tostring(call.outcome.id))
    end
  end
end

local function check_round(round)
  local before, steps = state_of_model(), run_round()
  local after = state(read_node)
  record(round, steps)
  if has_serial_order(model, steps, after, state_of_model) then return end
  error(("no serial order explains the last round:\n%s\nbefore it:\n%s\nafter it:\n%s")
    :format(table.concat(transcript, "\n"), before, after), 0)
end

-- ---- the tests ----

local function new_client(number)
  local client = { number = number }
  local loop = in_loop.hooked({ sleep = function() client.has_retried = true end }, luv_loop)
  client.conn = node:connect { loop = loop }
  return client
end

local function create_schema(conn)
  assert(contents.clear(conn))
  for _, sql in ipairs(statements.SCHEMA) do assert(conn:execute(sql)) end
  return true
end

local function open_all()
  gate, clients, transcript = node:connect(), {}, {}
  assert(gate:execute "PRAGMA foreign_keys = OFF")
  assert(gate:transaction(create_schema))
  for i = 1, CLIENTS do clients[i] = new_client(i) end
  pool = assert(dqlite.create_pool(node.address, patient()))
  model = models.new(place.path .. "/model", statements.SCHEMA)
end

local function close_all()
  for _, client in ipairs(clients) do client.conn:close() end
  gate:close()
  pool:close()
  model:close()
end

local function check_rounds(seed, first, last, has_triggers)
  choices = random(seed)
  generator = statements.new(choices)
  for _, sql in ipairs(has_triggers and generator:triggers() or {}) do
    transcript[#transcript + 1] = sql
    assert(gate:execute(sql))
    assert.is_nil(model:run(0, { sql }).is_error)
  end
  for round = first, last do check_round(round) end
end

describe("concurrent statements #fts5", function()
  local seeds = random(SEED)

  setup(function()
    node, place = cluster.start({ nodes = 1, latency = false }).nodes[1], scratch.new()
  end)

  teardown(function()
    cluster.stop_all()
    place:close()
  end)

  before_each(function() dqlite.run(open_all) end)
  after_each(function() dqlite.run(close_all) end)

  for first = 1, ROUNDS, ROUNDS_PER_TEST do
    local seed, last = seeds:upto(1000000000), math.min(first + ROUNDS_PER_TEST - 1, ROUNDS)
    it(("are serializable: SEED=%d, rounds %d to %d"):format(SEED, first, last), function()
      dqlite.run(check_rounds, seed, first, last)
    end)
    it(("with random triggers: SEED=%d, rounds %d to %d"):format(SEED, first, last), function()
      dqlite.run(check_rounds, seed, first, last, true)
    end)
  end
end)
