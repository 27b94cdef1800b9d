--- Runs rounds of random lists through `atomic`, among other writers. It then resets the database,
-- and lets the oracle repeat the lists in the order of their commits. A list that has committed
-- nothing must have the oracle's outcome at some point of its round. One route instead runs each
-- list as an optimistic function. This also runs in nginx.
local database = require "dqlite.cluster.database"
local difference = require "spec.support.ways".difference
local atomic = require "dqlite.client.atomic"
local dqlite = require "dqlite"
local fallback = require "dqlite.client.atomic_fallback"
local lists = require "spec.support.atomic.lists"
local locking = require "spec.support.locking"
local oracle = require "spec.support.atomic.oracle"
local random = require "spec.support.random"
local statements = require "spec.support.random_statements"

local comparison = {}

local LISTS_PER_SEED = 60

--- `width` is the number of lists in a round, which run concurrently.
comparison.ROUTES = {
  { name = "a connection", width = 1 },
  { name = "a pool of one", width = 12, max_size = 1 },
  { name = "a pool of three", width = 12, max_size = 3 },
  { name = "optimistic functions", width = 12, max_size = 2, is_optimistic = true },
}

-- ---- the database ----

local SCHEMA = table.concat(statements.SCHEMA, ";") .. [[;
  CREATE VIEW inbox AS SELECT what FROM log;
  CREATE TRIGGER delivers INSTEAD OF INSERT ON inbox
    BEGIN INSERT INTO log (what) VALUES (new.what); END;
  CREATE TABLE applied (number);
  CREATE TABLE others (id INTEGER PRIMARY KEY);
  PRAGMA user_version = 0]]

local function connect(self)
  return assert(dqlite.connect(self.server.address, self.server.options))
end

-- Unguarded nodes do not support RAISE(FAIL).
local function reset(self)
  local conn = connect(self)
  assert(conn:execute "PRAGMA foreign_keys = OFF")
  assert(conn:transaction(database.clear))
  assert(conn:transaction(function()
    return conn:script(self.server.is_unguarded and SCHEMA:gsub("%(FAIL", "(ABORT") or SCHEMA)
  end))
  conn:close()
end

local function read_tables(conn)
  local tables = { extra = conn:fetch "SELECT * FROM extra",
    version = assert(conn:fetchval "PRAGMA user_version") }
  for _, sql in ipairs(statements.CONTENTS) do tables[sql] = assert(conn:fetchall(sql)) end
  return tables
end

-- A failed list leaves changes() and last_insert_rowid() undefined, since the statements after the
-- failure may have run. And FTS5 overwrites changes() during a COMMIT.
local function leaves_counters_undefined(call)
  for _, entry in ipairs(call.list) do
    if entry[1]:find " words " then return true end
  end
  return call.outcome.err ~= nil
end

local function define_counters(conn, round)
  if #round.calls == 1 and leaves_counters_undefined(round.calls[1]) then
    assert(conn:execute "REPLACE INTO applied (rowid) VALUES (2)")
  end
end

-- ---- recording ----

local function create_pool(self, max_size)
  local options = { max_size = max_size }
  for name, value in pairs(self.server.options) do options[name] = value end
  return assert(dqlite.create_pool(self.server.address, options))
end

local OTHER = "INSERT INTO others VALUES (?)"

local function add_other_writer(self, jobs, pool)
  self.other_rows = self.other_rows + 1
  local id, is_list = 1000000 + self.other_rows, self.random:chance(0.3) and pool == self.others
  table.insert(jobs, self.random:upto(#jobs + 1), function()
    local result = is_list and assert(pool:atomic { { "SELECT 1" }, { OTHER, id } })[2]
      or assert(pool:execute(OTHER, id))
    assert(result.rows_affected == 1 and result.last_insert_id == id, "another writer was affected")
  end)
end

-- Returns as `atomic` does. What the function has seen in its last run must be what was committed.
local function run_as_function(self, pool, call)
  local failure
  local results, err = pool:transaction(function(tx)
    self.has_fallen_back[call.list], failure = locking.holds_lock(tx), nil
    local results
    results, failure = oracle.run_entries(tx, call)
    return results, failure and "failed"
  end, { mode = "optimistic" })
  return results, not results and (failure or err) or nil
end

local function run_call(self, target, call)
  if self.route.is_optimistic then return run_as_function(self, target, call) end
  return target:atomic(call.list, call.options)
end

local function record_round(self, generator, target)
  local calls, jobs = {}, {}
  for i = 1, self.route.width do
    local call = generator:call()
    calls[i], jobs[i] = call, function()
      call.outcome = oracle.outcome(call.list, run_call(self, target, call))
    end
  end
  for _ = 1, 3 do
    add_other_writer(self, jobs, self.others)
    if self.route.max_size then add_other_writer(self, jobs, target) end
  end
  self.server.run_all(jobs)
  return { calls = calls, tables = read_tables(self.observer),
    order = assert(self.observer:fetchcol(
      "SELECT number FROM applied WHERE number >= ? ORDER BY rowid", calls[1].number)) }
end

local function record(self, target)
  local rounds, generator = {}, lists.new(self.random, { has_one_connection = self.route.width == 1,
    lacks_returning = self.server.lacks_returning, is_optimistic = self.route.is_optimistic })
  for i = 1, LISTS_PER_SEED / self.route.width do
    rounds[i] = record_round(self, generator, target)
    define_counters(target, rounds[i])
  end
  assert(self.observer:fetchval "SELECT count(*) FROM others" == self.other_rows,
    "rows of other writers are lost")
  assert(self.observer:execute "INSERT INTO words (words) VALUES ('integrity-check')")
  return rounds
end

-- ---- replaying ----

local function describe(call)
  local lines = { ("list %d, option %s:"):format(call.number, next(call.options or {}) or "none") }
  for i, entry in ipairs(call.list) do
    local line = ("%d. %s%s"):format(i, entry[1]:sub(1, 200), entry.required and ", required" or "")
    if entry ~= call.list[i - 1] then lines[#lines + 1] = line end
  end
  return table.concat(lines, "\n  ")
end

local function fail_if(problem, call)
  if problem then error(("%s\n%s"):format(problem:sub(1, 1000), describe(call)), 0) end
end

local function compare(conn, call, is_dry_run)
  local expected, found = oracle.run(conn, call, is_dry_run), call.outcome
  return difference(expected.err or {}, found.err or {}, "error")
    or difference(expected.results, found.results, "results")
end

-- Returns the calls that have committed, in that order, and the set of the others.
local function split(round)
  if #round.calls == 1 then return round.calls, {} end
  local committed, others = {}, {}
  for _, call in ipairs(round.calls) do others[call] = true end
  for i, number in ipairs(round.order) do
    local call = round.calls[number - round.calls[1].number + 1]
    fail_if(not others[call] and "it was applied twice", call)
    fail_if(call.outcome.err and "it was applied, although it failed", call)
    committed[i], others[call] = call, nil
  end
  for call in pairs(others) do
    fail_if(call.writes and call.outcome.results and "it is lost", call)
  end
  return committed, others
end

local function replay_round(conn, round)
  local committed, unexplained = split(round)
  for i = 0, #committed do
    if i > 0 then fail_if(compare(conn, committed[i]), committed[i]) end
    for call in pairs(unexplained) do unexplained[call] = compare(conn, call, true) end
  end
  for call, problem in pairs(unexplained) do fail_if(problem, call) end
  define_counters(conn, round)
end

-- ---- the two paths ----

local make_plan, run_fallback = atomic.plan, fallback.run

-- Returns a set that receives each list that falls back.
local function watch_fallbacks()
  local seen, list_of = {}, {}
  function atomic.plan(list, ...)
    local plan, err = make_plan(list, ...)
    list_of[plan or err] = list
    return plan, err
  end
  function fallback.run(conn, plan, ...)
    seen[list_of[plan]] = true
    return run_fallback(conn, plan, ...)
  end
  return seen
end

local function check_paths(self, rounds)
  local grouped, fallbacks = 0, 0
  for _, round in ipairs(rounds) do
    for _, call in ipairs(round.calls) do
      if self.has_fallen_back[call.list] then
        fallbacks = fallbacks + 1
      elseif call.outcome.results and (call.writes or not self.route.is_optimistic) then
        grouped = grouped + 1
      end
    end
  end
  assert(fallbacks > 0 and (grouped > 0) == (self.server.groups_lists == true),
    ("%d lists succeeded in a group, and %d fell back"):format(grouped, fallbacks))
end

-- ---- a run ----

local function keep(self, closable)
  table.insert(self.opened, closable)
  return closable
end

local function run(self)
  reset(self)
  self.observer, self.others = keep(self, connect(self)), keep(self, create_pool(self, 3))
  local max_size = self.route.max_size
  local target = keep(self, max_size and create_pool(self, max_size) or connect(self))
  local rounds = record(self, target)
  reset(self)
  local conn = keep(self, connect(self))
  for _, round in ipairs(rounds) do
    replay_round(conn, round)
    fail_if(difference(read_tables(self.observer), round.tables, "tables"), round.calls[1])
  end
  check_paths(self, rounds)
end

--- Compares the lists of one seed, and raises an error at the first difference.
-- @tparam table server `address`; connection `options`; `run_all(functions)`, which runs them
-- concurrently; and the flags `is_unguarded`, `lacks_returning` and `groups_lists`
-- @tparam table route one of ROUTES
-- @tparam int seed
function comparison.run(server, route, seed)
  local self = { server = server, route = route, random = random(seed * 10 + (route.max_size or 0)),
    opened = {}, other_rows = 0, has_fallen_back = watch_fallbacks() }
  local ok, err = pcall(run, self)
  atomic.plan, fallback.run = make_plan, run_fallback
  for _, closable in ipairs(self.opened) do closable:close() end
  if not ok then error(tostring(err), 0) end
end

return comparison
