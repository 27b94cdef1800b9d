--- The one catalogue of the calls of a connection, in all ways that differ in their requests or
-- results. Each of them is run
--
-- * with every wait interrupted (spec/unit/loop/cancel_waits_spec.lua, cancel_luv_spec.lua);
-- * with memory running out at every request for more (spec/faults/oom/catalogue.lua);
-- * with answers that are cut off or spoiled, if it has `lost` (spec/faults/hostile/talks.lua);
-- * in nginx on a real node, unless it needs the simulated server (spec/nginx/calls_spec.lua).
--
-- A call has `name`, `run(conn, state)`, and its result in `right` or its error in `fails`: the
-- value itself, or the fields of an error object. The other fields are optional:
--
-- * `before(conn, server)` runs undisturbed, and returns `state`
-- * `version` of the simulated server; `simulated`: it needs that server in any version
-- * `writes`: the texts that it applies, each to one row; `partial`: some may stay after an error
-- * `by_hand`: the program itself ends the transaction, so an error may leave it open
-- * `closes` the connection; `raises` its error; `busy`: it may fail as BUSY
-- * `lost`: for each frame of the answers, the outcome if the connection is lost there. "again":
--   nothing can have happened. "later": the same, but only the next request notices it. "doubt": a
--   write may have been applied. "done": the call succeeds without that frame.
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local outcomes = require "spec.support.outcomes"
local paths = require "spec.support.paths"
local statement_info = require "dqlite.client.statement_info"

local unpack = table.unpack or rawget(_G, "unpack")

local calls = {}

-- ---- the database ----

--- Makes the database on a real node.
calls.SCHEMA = [[
  DROP TABLE IF EXISTS t; DROP TABLE IF EXISTS u;
  CREATE TABLE t (a INTEGER PRIMARY KEY, b TEXT);
  INSERT INTO t VALUES (1, 'one'), (2, 'two'), (3, 'three')]]

local ALL, STAR = "SELECT a, b FROM t WHERE a > ?", "SELECT * FROM t"
local ONE, NONE = "SELECT a FROM t LIMIT 1", "SELECT a, b FROM t LIMIT 0"
local INSERT, SECOND = "INSERT INTO t (b) VALUES (?)", "INSERT INTO t (b) VALUES ('five')"
local DELETE = "DELETE FROM t WHERE a = ?"
local RETURNING = DELETE .. " RETURNING a"
local CREATE, COPY = "CREATE TABLE u (a)", 'CREATE TABLE u AS SELECT "a" FROM t'

-- These statements fail. The last one returns a row first.
local BROKEN, TAKEN = "DELETE FROM broken", "INSERT INTO t (a) VALUES (?)"
local OVERFLOW = "SELECT a, b FROM t WHERE abs(-9223372036854775806 - a)"

local function frame(a, b, more)
  return fake.rows { columns = { "a", "b" }, a and { a, b }, more = more }
end

local ANSWERS = {
  [ALL] = { frame(1, "one", true),
    fake.rows { columns = { "a", "b" }, { 2, "two" }, { 3, "three" }, more = true }, frame() },
  [STAR] = { fake.rows { columns = { "a", "b" }, { 1, "one" }, { 2, "two" }, { 3, "three" } } },
  [NONE] = { frame() },
  [BROKEN] = { fake.failure(1, "no such table: broken") },
  [TAKEN] = { fake.failure(1555, "UNIQUE constraint failed: t.a") },
  [OVERFLOW] = { frame(1, "one", true), fake.failure(1, "integer overflow") },
}

--- Lets a simulated server answer like a real node with that database.
function calls.prepare(server)
  for text, answer in pairs(ANSWERS) do server:on(text, answer) end
  server.last_id = 3
end

local MAPS = { { a = 1, b = "one" }, { a = 2, b = "two" }, { a = 3, b = "three" } }
local ARRAYS = { { 1, "one" }, { 2, "two" }, { 3, "three" } }
local INSERTED, CHANGED = { rows_affected = 1, last_insert_id = 4 }, { rows_affected = 1 }
local FAILED, CONFLICT = { kind = "sql", code = 1 }, { kind = "constraint", index = 1 }

-- ---- building blocks ----

calls.list = {}

local function add(name, run, call)
  call.name, call.run = name, run
  calls.list[#calls.list + 1] = call
end

-- Adds a call, and the same for two old versions of the server, which get no spoiled answers.
local function add_versions(name, run, call)
  add(name, run, call)
  for _, version in ipairs { "1.14", "1.11.1" } do
    add(name .. " on " .. version, run,
      setmetatable({ version = version, lost = false }, { __index = call }))
  end
end

-- Returns a function that calls a method of `state` if there is one, or else of the connection.
local function does(method, ...)
  local arguments = { ... }
  return function(conn, state) return paths.call(state or conn, method, unpack(arguments)) end
end

-- Returns a function that takes these steps until one fails, and has the result of the last one.
local function in_turn(first, second, ...)
  if not second then return first end
  local rest = in_turn(second, ...)
  return function(conn)
    local done, err = first(conn)
    if not done then return nil, err end
    return rest(conn)
  end
end

local function within(fn, opts)
  return function(conn) return conn:transaction(fn, opts) end
end

local function prepared(text)
  return function(conn) return assert(conn:prepare(text)) end
end

local function busy_twice(text)
  return function(_, server)
    local locked = { fake.failure(5, "database is locked") }
    server:sequence(text, locked, locked)
  end
end

local insert, begin = does("execute", INSERT, "four"), does "begin"

local function leave_rows(conn)
  conn:rows(ALL, 0)()
end

-- ---- reads ----

local SHAPES = {
  execute = {}, fetch = MAPS, rows = MAPS, fetchall = ARRAYS, fetchone = MAPS[1], fetchval = 1,
  fetchcol = { 1, 2, 3 },
  query = { ARRAYS[1], ARRAYS[2], ARRAYS[3],
    columns = { "a", "b" }, types = { "INTEGER", "TEXT" } },
}

paths.each(function(path)
  if not path.rows and path.method ~= "execute" then return end
  local is_spoiled = not path.prepared or path.method == "rows"
  add(path.name .. " of rows", does(path.method, paths.arguments(path, ALL, 0)), {
    before = path.prepared and prepared(ALL), right = assert(SHAPES[path.method]),
    lost = is_spoiled and "again again again",
  })
end)
add("fetchone of no rows", function(conn)
  local row, err = conn:fetchone(NONE)
  if err then return nil, err end
  return { row }
end, { right = {} })
add("fetchval of a single frame", does("fetchval", ONE), { right = 1, lost = "again" })

for times, lost in ipairs { "again done", "again", false } do
  add_versions(("fetch of a text seen %d times"):format(times), does("fetch", ONE), {
    before = function(conn) for _ = 1, times do assert(conn:fetch(ONE)) end end,
    right = { { a = 1 } }, lost = lost,
  })
end

-- The text is so long that what is known about it is not cached.
add("fetch of a long text, with names", does("fetch",
  "SELECT :a AS a WHERE :b AND $c" .. (" "):rep(4100), { a = 1, b = 2, c = 3 }),
  { right = { { a = 1 } } })
add("fetch of a star", does("fetch", STAR), { right = MAPS, lost = "again again again done" })
-- The first two rounds of answers tell the names and the types of the columns.
add("fetch of a suspected read", does("fetch", ONE), {
  before = function() statement_info.suspect(ONE, statement_info.examined[ONE]) end,
  simulated = true, right = { { a = 1 } },
  lost = "again again again later again again again later again",
})
add("fetch of more than max_rows", does("fetch", ALL, { 0 }, dqlite.options { max_rows = 1 }),
  { fails = { kind = "policy" } })
add("fetch that fails after a row", does("fetch", OVERFLOW),
  { fails = FAILED, lost = "again again" })
add("query with row_types", function(conn)
  local found, err = conn:query(ALL, { 0 }, dqlite.options { row_types = true })
  if not found then return nil, err end
  return found.row_types
end, { right = { SHAPES.query.types, SHAPES.query.types, SHAPES.query.types } })

local ones = {}
for i = 1, 300 do ones[i] = 1 end
local WIDE = DELETE .. (" AND ?"):rep(299)
add("execute with 300 parameters", does("execute", WIDE, ones),
  { version = "1.18.6", right = CHANGED, writes = { WIDE }, lost = "again doubt done" })
add("fetchval with 300 parameters on 1.14", does("fetchval", "SELECT ?" .. (", ?"):rep(299), ones),
  { version = "1.14", right = 1 })

-- ---- rows one by one ----

local function loop(opts, most)
  return function(conn)
    local seen = {}
    local ok, err = pcall(function()
      for row in conn:rows(ALL, { 0 }, opts and dqlite.options(opts)) do
        seen[#seen + 1] = row[opts.arrays and 2 or "b"]
        if #seen == most then break end
      end
    end)
    if not ok then return nil, err end
    return seen
  end
end

local WORDS = { "one", "two", "three" }
add("rows as arrays", loop { arrays = true }, { right = WORDS })
add("rows in one table", loop { reuse = true }, { right = WORDS })
add("rows in one array", loop { reuse = true, arrays = true }, { right = WORDS })
add("rows that are left at once", loop({}, 1), { right = { "one" } })
add("rows that are left in a later frame", loop({}, 2), { right = { "one", "two" } })
add("rows of a star", does("rows", STAR), { right = MAPS })
add("rows of RETURNING", does("rows", RETURNING, 1),
  { right = { { a = 1 } }, writes = { RETURNING } })
add("rows while they are BUSY", does("rows", ONE),
  { before = busy_twice(ONE), busy = true, right = { { a = 1 } } })
add("rows that fail", does("rows", "SELECT a FROM broken"), {
  before = function(_, server) server:on("SELECT a FROM broken", ANSWERS[BROKEN]) end,
  simulated = true, fails = FAILED,
})
add("rows that fail after a row", does("rows", OVERFLOW), { fails = FAILED })
add("a call after rows that are left", insert,
  { before = leave_rows, right = INSERTED, writes = { INSERT } })
add("rows that are left in a transaction", within(in_turn(loop({}, 1), insert)),
  { right = INSERTED, writes = { INSERT } })

-- ---- writes ----

add_versions("execute", insert, { right = INSERTED, writes = { INSERT }, lost = "doubt" })
add("execute with a dqlite.row", function(conn)
  return conn:execute("INSERT INTO t ?", { dqlite.row({ b = "four" }, { "b" }) })
end, { right = INSERTED, writes = { "INSERT INTO t (`b`) VALUES (?)" }, lost = "doubt" })
add("execute with names in double quotes", does("execute", 'DELETE FROM "t" WHERE a = 1'),
  { right = CHANGED, writes = { 'DELETE FROM `t`/*"*/ WHERE a = 1' } })
add("execute of CREATE TABLE AS with such names", does("execute", COPY),
  { right = {}, writes = { COPY } })
add("execute of DDL", does("execute", CREATE), { right = {}, writes = { CREATE }, lost = "doubt" })
add("execute of OR FAIL", does("execute", "INSERT OR FAIL INTO t (b) VALUES (4)"),
  { right = INSERTED, writes = { "INSERT OR FAIL INTO t (b) VALUES (4)" } })
add("execute while it is BUSY", insert,
  { before = busy_twice(INSERT), busy = true, right = INSERTED, writes = { INSERT } })
add("execute that fails", does("execute", TAKEN, 1), { lost = "doubt",
  fails = { kind = "constraint", code = 1555, message = "UNIQUE constraint failed: t.a" } })
add_versions("fetch of RETURNING", does("fetch", RETURNING, 1),
  { right = { { a = 1 } }, writes = { RETURNING }, lost = "again again later doubt" })
add_versions("execute of RETURNING", does("execute", RETURNING, 1),
  { right = CHANGED, writes = { RETURNING } })
add("execute of RETURNING *", does("execute", DELETE .. " RETURNING *", 1),
  { right = CHANGED, writes = { DELETE .. " RETURNING *" } })

-- ---- prepared statements ----

add_versions("prepare", function(conn)
  local statement, err = conn:prepare(DELETE)
  if not statement then return nil, err end
  return statement.nparams
end, { right = 1, lost = "again" })
add("statement:execute", does("execute", "four"),
  { before = prepared(INSERT), right = INSERTED, writes = { INSERT }, lost = "doubt" })
add("statement:fetchcol with names", does("fetchcol", { first = 1 }),
  { before = prepared "SELECT :first", right = { 1 } })
add("statement:executemany", does("executemany", { { 1 }, { 2 } }),
  { before = prepared(DELETE), right = { rows_affected = 2 }, writes = { DELETE, DELETE } })
add("statement:close, and the next call", function(conn, statement)
  assert(statement:close())
  return conn:fetchval(ONE)
end, { before = prepared(DELETE), right = 1, lost = "again done" })

-- ---- many statements ----

local TWO = { rows_affected = 2 }
local delete_two = does("executemany", DELETE, { { 1 }, { 2 } })
local insert_taken = does("executemany", TAKEN, { { 1 }, { 2 } })

add_versions("executemany set by set", delete_two,
  { right = TWO, writes = { DELETE, DELETE }, lost = "again again again again again doubt" })
add("executemany in one statement", does("executemany", INSERT, { { "four" }, { "five" } }),
  { right = TWO, writes = { INSERT, INSERT }, lost = "again again again doubt" })
add_versions("executemany of an iterator", function(conn)
  local i = 0
  return conn:executemany(INSERT, function()
    i = i + 1
    return i <= 2 and { i } or nil
  end)
end, { right = TWO, writes = { INSERT, INSERT } })
add("executemany of RETURNING", does("executemany", RETURNING, { { 1 }, { 2 } }),
  { right = TWO, writes = { RETURNING, RETURNING } })
add("executemany in a transaction", within(delete_two),
  { right = TWO, writes = { DELETE, DELETE } })
add("executemany that fails", insert_taken, { fails = CONFLICT })
add("executemany that fails in a transaction", insert_taken,
  { before = function(conn) assert(conn:begin()) end, by_hand = true, fails = CONFLICT })

-- A statement that the server refuses has the result "sql". Any other error fails the call.
local function pipeline(list, opts)
  return function(conn)
    local results, err = outcomes(conn:pipeline(list, opts))
    if not results then return nil, err end
    for i, result in ipairs(results) do
      if result.error and result.error.kind ~= "sql" then return nil, result.error end
      results[i] = result.error and "sql" or result
    end
    return results
  end
end

add("a pipeline of reads", pipeline { { ONE }, { ALL, 0 } },
  { right = { { { a = 1 } }, MAPS }, lost = "again again again again" })
add("a pipeline of writes", pipeline { { INSERT, "four" }, { DELETE, 1 } },
  { right = { INSERTED, CHANGED }, writes = { INSERT, DELETE }, partial = true,
    lost = "doubt doubt" })
add("a pipeline of everything, with RETURNING",
  pipeline { { STAR }, { INSERT, dqlite.null }, { BROKEN }, { RETURNING, 1 } },
  { version = "1.18.6", right = { MAPS, INSERTED, "sql", { { a = 1 } } },
    writes = { INSERT, RETURNING }, partial = true })
add("a pipeline in a transaction",
  within(pipeline({ { STAR }, { INSERT, "four" }, { ONE } }, { arrays = true })),
  { right = { ARRAYS, INSERTED, { { 1 } } }, writes = { INSERT } })

local function atomic(list, opts)
  return function(conn) return conn:atomic(list, opts) end
end

local LIST = { { ONE }, { INSERT, "four" }, { DELETE, 1, required = true } }
add("an atomic list", atomic(LIST),
  { right = { { { a = 1 } }, INSERTED, CHANGED }, writes = { INSERT, DELETE } })
add("an atomic list in a transaction", within(atomic(LIST, { arrays = true })),
  { right = { { { 1 } }, INSERTED, CHANGED }, writes = { INSERT, DELETE } })
add("an atomic list that fails", atomic({ { DELETE, 1 }, { NONE, required = true } }),
  { fails = { name = "DQLITE_CONSTRAINT_REQUIRED", index = 2 } })

add("a script", does("script", SECOND .. ";" .. CREATE),
  { right = 2, writes = { SECOND, CREATE }, partial = true, lost = "doubt doubt" })
add("a script with a transaction", does("script", ("BEGIN; %s; %s; COMMIT"):format(SECOND, STAR)),
  { right = 4, writes = { SECOND } })
add("a script that fails", does("script", ("BEGIN; %s; %s; COMMIT"):format(SECOND, BROKEN)),
  { fails = { kind = "sql", index = 3 } })

-- ---- transactions ----

local function refuse() return nil, "no" end

local function two() return "done", 2 end

-- Goes on after a step has failed.
local function despite(step)
  return function(conn)
    step(conn)
    return true
  end
end

add("transaction", within(insert),
  { right = INSERTED, writes = { INSERT }, lost = "again again doubt" })
add("transaction that reads", within(does("fetchval", ALL, 0), { mode = "read" }), { right = 1 })
add("transaction with several results", function(conn)
  local first, second = conn:transaction(in_turn(insert, two), { mode = "exclusive" })
  if not first then return nil, second end
  return { first, second }
end, { right = { "done", 2 }, writes = { INSERT } })
add("transaction that is BUSY", within(insert),
  { before = busy_twice "BEGIN IMMEDIATE", busy = true, right = INSERTED, writes = { INSERT } })
add("transaction that is refused", within(in_turn(insert, refuse)), { fails = "no" })
add("transaction in which something is raised", within(function(conn)
  local done, err = insert(conn)
  error(done and "no" or err, 0)
end), { fails = "no", raises = true })
add("transaction in which a statement fails",
  within(in_turn(insert, despite(does("execute", BROKEN)))), { fails = FAILED })
add("transactions inside of each other",
  within(in_turn(insert, within(does("execute", DELETE, 1)))),
  { right = CHANGED, writes = { INSERT, DELETE }, lost = "again again again again again doubt" })
add("an inner transaction that is refused",
  within(in_turn(insert, despite(within(in_turn(does("execute", DELETE, 1), refuse))))),
  { right = true, writes = { INSERT } })
add("an inner transaction that fails",
  within(in_turn(despite(within(does("execute", BROKEN))), insert)),
  { right = INSERTED, writes = { INSERT } })

local function opened(conn)
  local tx = assert(begin(conn))
  assert(insert(conn))
  return tx
end

for _, ending in ipairs { "commit", "rollback" } do
  local writes = { ending == "commit" and INSERT or nil }
  local lost = writes[1] and "doubt" or "again"
  add("tx:" .. ending, does(ending),
    { before = opened, right = true, writes = writes, by_hand = true, lost = lost })
  add("conn:" .. ending .. " of a handle", function(conn) return conn[ending](conn) end,
    { before = opened, right = true, writes = writes, by_hand = true })
  add("begin and " .. ending, in_turn(does("begin", "deferred"), insert, does(ending)),
    { right = true, writes = writes, by_hand = true, lost = "again again " .. lost })
  add("BEGIN and " .. ending, in_turn(does("execute", "BEGIN"), insert, does(ending)),
    { right = true, writes = writes, by_hand = true })
end

add("BEGIN inside of BEGIN, and COMMIT", in_turn(does("execute", "BEGIN"), function(conn)
  local strict = conn:strict()
  local _, raised = pcall(strict.execute, strict, "BEGIN")
  local err = dqlite.error_behind(raised) or error(raised, 0) -- such as a lack of memory
  if err.code ~= 1 then return nil, err end
  return insert(conn)
end, does("execute", "COMMIT")),
  { right = {}, writes = { INSERT }, by_hand = true, lost = "again again again doubt" })

-- ---- the connection ----

add("ping", does "ping", { right = true, lost = "again" })
for _, version in ipairs { "1.11.1", "1.14", "1.18.6" } do
  local is_new = version == "1.18.6"
  add("features of " .. version, does "features", {
    version = version, lost = is_new and "again again later again again again again again",
    right = { params_32bit = version ~= "1.11.1", statement_tail = is_new, returning = is_new,
      typed_null = true },
  })
end
add("close with rows that are left", does "close",
  { before = leave_rows, right = true, closes = true })
add("close with rows that are left in a transaction", does "close", {
  before = function(conn)
    assert(begin(conn))
    leave_rows(conn)
  end,
  right = true, closes = true,
})

-- ---- judging the outcome ----

--- Runs a call. Errors that it raises are returned.
-- @return its result, or nil and the error
function calls.run(call, conn, state)
  local ok, answer, err = pcall(call.run, conn, state)
  if ok then return answer, err end
  return nil, answer
end

--- Are two values equal? Tables are compared by their contents.
function calls.same(a, b)
  if a == b then return true end
  if type(a) ~= "table" or type(b) ~= "table" then return false end
  for key, value in pairs(a) do
    if not calls.same(value, b[key]) then return false end
  end
  for key in pairs(b) do
    if a[key] == nil then return false end
  end
  return true
end

--- Is this the error that an undisturbed run of the call has?
function calls.is_expected(call, err)
  if err == nil then return false end
  if type(call.fails) ~= "table" or type(err) ~= "table" then return err == call.fails end
  for name, value in pairs(call.fails) do
    if err[name] ~= value then return false end
  end
  return true
end

--- Returns what is wrong with the outcome of an undisturbed call, or nil.
function calls.unexpected(call, answer, err)
  if answer == nil and not calls.is_expected(call, err) then return "error: " .. tostring(err) end
  if not calls.same(answer, call.right) then return "wrong answer: " .. tostring(answer) end
end

local function is_error(err)
  return type(err) == "table" and err.kind ~= nil and err.message ~= nil
end

--- Returns the writes that a simulated server has applied after the first `from`, except those to
-- the temporary table of `features`.
function calls.applied(server, from)
  local list = {}
  for i = from + 1, #server.applied do
    if not server.applied[i]:find "dqlite_typed_null" then list[#list + 1] = server.applied[i] end
  end
  return list
end

-- An interrupted executemany may not have found out which set is wrong.
local function is_failure_of(call, about, err)
  return calls.is_expected(call, err)
    or next(about.kinds) and call.fails == CONFLICT and err.kind == CONFLICT.kind
end

--- Returns what is wrong with the outcome of an interrupted call, or nil.
-- @tparam table call
-- @tparam table server simulated
-- @tparam table about `from` (how much had been applied before), `kinds` (set of
-- the kinds of error that the disturbance may give), `sent` (was a byte of it?)
-- @param answer of the call
-- @param err of the call
function calls.wrong(call, server, about, answer, err)
  local applied = calls.applied(server, about.from)
  local count = #applied
  if answer ~= nil then
    if not calls.same(applied, call.writes or {}) then return "success with other writes" end
    return calls.unexpected(call, answer)
  end
  if err == nil then return "neither an answer nor an error" end
  if is_failure_of(call, about, err) then return count > 0 and "refused, and yet applied" or nil end
  if not is_error(err) then return "not an error value: " .. tostring(err) end
  if err.kind == "busy" and call.busy then return count > 0 and "BUSY, and yet applied" or nil end
  if not about.kinds[err.kind] then return "kind " .. err.kind .. ": " .. tostring(err) end
  if not err.fatal then return "not fatal: " .. tostring(err) end
  local is_unapplied = err.retryable or call.partial and err.partial or false
  if err.ambiguous == is_unapplied then return "ambiguous and retryable: " .. tostring(err) end
  if err.retryable and count > 0 then return "retryable, and yet applied" end
  if err.ambiguous and not (call.writes or {})[1] and call.lost ~= "doubt" then
    return "ambiguous, and it applies nothing"
  end
  if err.ambiguous and not about.sent then return "ambiguous, and nothing was sent" end
  if not err.ambiguous and count > 0 and not call.partial then
    return "not ambiguous, and yet applied: " .. tostring(err)
  end
end

return calls
