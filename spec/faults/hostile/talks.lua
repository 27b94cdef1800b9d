--- Complete conversations with a server, for every kind of call: the requests that come and their
-- answers. The hostile server spoils them.
--
-- A talk has `name`, `call(conn)`, which returns true, or nil and the error, and `steps`: how many
-- requests come, then the frames that answer them. Each frame has its bytes and the outcome of the
-- call if that frame is intact and everything after it is missing: "again" (nothing can have
-- happened), "doubt" (a write may have been applied) or "done" (the call needs no more). A further
-- field is the kind of the error of a later call, if the connection is lost before that. `raw`
-- says that the connection is a session that has opened nothing.
local dqlite = require "dqlite"
local hostile = require "spec.faults.hostile.hostile"
local paths = require "spec.support.paths"
local scripted = require "spec.support.scripted"
local sql = require "dqlite.client.statement_info"

local frame, rows = scripted.frame, scripted.rows

local AGAIN, DOUBT, DONE = "again", "doubt", "done"
local LATER = "closed"

-- An INSERT gets a new id. Other statements return the last one, as on real servers.
local RESULT, NO_ID = scripted.result(1, 1), scripted.result(0, 0)
local ROW = rows { columns = { "a", "b" }, { 1, "x" } }
local NO_ROWS = rows { columns = { "1" } }
local FRAMES = {
  rows { columns = { "a", "b" }, { 1, "x" }, more = true },
  rows { columns = { "a", "b" }, { 2, "y" }, more = true },
  rows { columns = { "a", "b" } },
}
local function stmt(params, id)
  return frame("STMT", { schema = 1, stmt = id or 0, params = params, tail = 9 })
end
local EMPTY = frame("EMPTY", {})
local SERVERS = frame("SERVERS", { servers = {
  { id = "1", address = "a:1", role = 0 }, { id = "2", address = "b:2", role = 1 },
} })
local OPEN_ALREADY = scripted.failure(1, "cannot start a transaction within a transaction")

local all = {}

local function add(name, call, steps, fields)
  local talk = { name = name, call = call, steps = steps }
  for key, value in pairs(fields or {}) do talk[key] = value end
  all[#all + 1] = talk
end

-- Returns the result of the last call, or the first failure.
local function in_turn(conn, ...)
  local answer, err
  for _, call in ipairs { ... } do
    answer, err = call(conn)
    if answer == nil then return nil, err end
  end
  return answer
end

-- ---- one statement ----

local SELECT = "SELECT a, b FROM t"

for _, name in ipairs { "fetch", "fetchall", "fetchone", "fetchval", "fetchcol", "query",
  "execute" } do
  local call = function(conn) return conn[name](conn, SELECT) end
  add(name .. " of a row", call, { { 1, { ROW, AGAIN } } })
end

for _, name in ipairs { "fetch", "fetchval", "query", "execute" } do
  add(name .. " of frames", function(conn) return conn[name](conn, SELECT) end,
    { { 1, { FRAMES[1], AGAIN }, { FRAMES[2], AGAIN }, { FRAMES[3], AGAIN } } })
end

add("rows", function(conn) return paths.call(conn, "rows", SELECT) end,
  { { 1, { FRAMES[1], AGAIN }, { FRAMES[2], AGAIN }, { FRAMES[3], AGAIN } } })

add("a bare star", function(conn) return conn:fetch "SELECT * FROM t" end,
  { { 4, { RESULT, AGAIN }, { NO_ROWS, AGAIN }, { ROW, AGAIN }, { RESULT, DONE } } })

-- The first two answers are looked at for the names and the types of the columns. No column is a
-- date or a boolean, so the read follows.
add("a suspected read", function(conn)
  sql.suspect(SELECT, sql.examined[SELECT])
  return conn:fetch(SELECT)
end, {
  { 4, { RESULT, AGAIN }, { NO_ROWS, AGAIN }, { NO_ROWS, AGAIN }, { RESULT, AGAIN, LATER } },
  { 4, { RESULT, AGAIN }, { NO_ROWS, AGAIN }, { ROW, AGAIN }, { RESULT, AGAIN, LATER } },
  { 1, { ROW, AGAIN } },
})

add("execute", function(conn) return conn:execute("INSERT INTO t VALUES (?)", 1) end,
  { { 1, { RESULT, DOUBT } } })

add("CREATE", function(conn) return conn:execute "CREATE TABLE t (a)" end,
  { { 1, { RESULT, DOUBT } } })

add("ping", function(conn) return conn:ping() end,
  { { 1, { rows { columns = { "1" }, { 1 } }, AGAIN } } })

add("an error", function(conn)
  local _, err = conn:execute "INSERT INTO t VALUES (1)"
  if err.code == 1555 then return true end
  return nil, err
end, { { 1, { scripted.failure(1555, "UNIQUE constraint failed: t.a"), DOUBT } } })

add("an error among rows", function(conn)
  local _, err = conn:fetch(SELECT)
  if err.code == 1 then return true end
  return nil, err
end, { { 1, { FRAMES[1], AGAIN }, { scripted.failure(1, "integer overflow"), AGAIN } } })

-- ---- what is asked of the server first ----

add("many parameters", function(conn)
  local list = {}
  for i = 1, 300 do list[i] = i end
  return conn:execute("INSERT INTO t VALUES (?" .. (",?"):rep(299) .. ")", list)
end, { { 1, { stmt(0), AGAIN } }, { 2, { RESULT, DOUBT }, { EMPTY, DONE } } })

add("RETURNING", function(conn) return conn:fetch "INSERT INTO t VALUES (1) RETURNING a" end,
  { { 1, { stmt(0), AGAIN } }, { 2, { ROW, AGAIN }, { EMPTY, AGAIN } }, { 1, { ROW, DOUBT } } })

add("features", function(conn) return conn:features() end, {
  { 1, { stmt(0), AGAIN } }, { 2, { ROW, AGAIN }, { EMPTY, AGAIN, LATER } },
  { 1, { NO_ID, AGAIN } }, { 1, { NO_ID, AGAIN } }, { 1, { RESULT, AGAIN } },
  { 1, { rows { columns = { "value" }, { dqlite.null } }, AGAIN } },
  { 1, { RESULT, AGAIN } },
})

-- ---- prepared statements ----

add("the statement cache", function(conn)
  local function fetch() return conn:fetch("SELECT a FROM t WHERE a = ?", 1) end
  return in_turn(conn, fetch, fetch, fetch)
end, {
  { 1, { ROW, AGAIN } }, { 2, { ROW, AGAIN }, { stmt(1), AGAIN, LATER } }, { 1, { ROW, AGAIN } },
})

add("prepare", function(conn)
  local statement, err = conn:prepare "INSERT INTO t VALUES (?)"
  if not statement then return nil, err end
  return statement:execute(1)
end, { { 1, { stmt(1), AGAIN } }, { 1, { RESULT, DOUBT } } })

add("FINALIZE", function(conn)
  local statement, err = conn:prepare(SELECT)
  if not statement then return nil, err end
  statement:close()
  return conn:fetch(SELECT)
end, { { 1, { stmt(0), AGAIN } }, { 2, { ROW, AGAIN }, { EMPTY, DONE } } })

add("rows of a statement", function(conn)
  local statement, err = conn:prepare(SELECT)
  if not statement then return nil, err end
  return paths.call(statement, "rows")
end, { { 1, { stmt(0), AGAIN } }, { 1, { FRAMES[1], AGAIN }, { FRAMES[3], AGAIN } } })

-- ---- many statements ----

add("executemany in one statement", function(conn)
  return conn:executemany("INSERT INTO t VALUES (?)", { { 1 }, { 2 } })
end, {
  { 1, { NO_ID, AGAIN } }, { 1, { NO_ROWS, AGAIN } }, { 1, { RESULT, AGAIN } },
  { 1, { RESULT, DOUBT } },
})

add("executemany set by set", function(conn)
  return conn:executemany("DELETE FROM t WHERE a = ?", { { 1 }, { 2 } })
end, {
  { 1, { NO_ID, AGAIN } }, { 1, { NO_ROWS, AGAIN } }, { 1, { stmt(1), AGAIN } },
  { 2, { RESULT, AGAIN }, { RESULT, AGAIN } }, { 1, { RESULT, DOUBT } },
})

add("pipeline of reads", function(conn)
  local results, err = conn:pipeline { { "SELECT 1" }, { "SELECT 2" } }
  if not results then return nil, err end
  for i = 1, 2 do
    if results[i].error then return nil, results[i].error end
  end
  return true
end, { { 2, { ROW, AGAIN }, { ROW, AGAIN } } })

add("pipeline of writes", function(conn)
  local results, err = conn:pipeline { { "INSERT INTO t VALUES (1)" }, { "DELETE FROM t" } }
  if not results then return nil, err end
  for i = 1, 2 do
    if results[i].error then return nil, results[i].error end
  end
  return true
end, { { 2, { RESULT, DOUBT }, { RESULT, DOUBT } } })

add("script", function(conn) return conn:script "INSERT INTO t VALUES (1); DELETE FROM t" end,
  { { 1, { RESULT, DOUBT } }, { 1, { RESULT, DOUBT } } })

-- ---- transactions ----

add("transaction", function(conn)
  return conn:transaction(function() return conn:execute "INSERT INTO t VALUES (1)" end)
end, { { 1, { NO_ID, AGAIN } }, { 1, { RESULT, AGAIN } }, { 1, { RESULT, DOUBT } } })

add("nested transactions", function(conn)
  return conn:transaction(function()
    return conn:transaction(function() return conn:execute "INSERT INTO t VALUES (1)" end)
  end)
end, {
  { 1, { NO_ID, AGAIN } }, { 1, { NO_ID, AGAIN } }, { 1, { RESULT, AGAIN } },
  { 1, { RESULT, AGAIN } }, { 1, { RESULT, DOUBT } },
})

add("begin and commit", function(conn)
  local tx, err = conn:begin()
  if not tx then return nil, err end
  return tx:commit()
end, { { 1, { RESULT, AGAIN } }, { 1, { RESULT, DOUBT } } })

add("begin and rollback", function(conn)
  local tx, err = conn:begin()
  if not tx then return nil, err end
  return tx:rollback()
end, { { 1, { RESULT, AGAIN } }, { 1, { RESULT, AGAIN } } })

add("BEGIN inside of BEGIN", function(conn)
  return in_turn(conn, function() return conn:execute "BEGIN" end, function()
    local done, err = conn:execute "BEGIN"
    return done or err.code == 1 or nil, err
  end, function() return conn:execute "COMMIT" end)
end, { { 1, { RESULT, AGAIN } }, { 1, { OPEN_ALREADY, AGAIN } }, { 1, { RESULT, DOUBT } } })

-- ---- raw sessions: every response that there is ----

local function request(name, fields)
  return function(raw) return raw:request(name, fields) end
end

local RAW = { raw = true }

add("a raw LEADER", request("LEADER"),
  { { 1, { frame("SERVER", { id = "1", address = "127.0.0.1:9001" }), AGAIN } } }, RAW)
add("a raw CLIENT", request("CLIENT", { id = "7" }),
  { { 1, { frame("WELCOME", { heartbeat = 15000 }), AGAIN } } }, RAW)
add("a raw OPEN", request("OPEN", { database = "d" }), { { 1, { frame("DB", {}), AGAIN } } }, RAW)
add("a raw CLUSTER", request("CLUSTER", { format = 1 }), { { 1, { SERVERS, AGAIN } } }, RAW)
add("a raw DUMP", request("DUMP", { database = "d" }), { { 1, { frame("FILES",
  { files = { { name = "d", content = ("x"):rep(16) }, { name = "d-wal", content = "" } } }),
  AGAIN } } }, RAW)
add("a raw DESCRIBE", request("DESCRIBE"),
  { { 1, { frame("METADATA", { failure_domain = 1, weight = 2 }), AGAIN } } }, RAW)
add("a raw INTERRUPT", request("INTERRUPT"), { { 1, { EMPTY, AGAIN } } }, RAW)
add("a raw ADD", request("ADD", { id = "2", address = "b:2" }), { { 1, { EMPTY, DOUBT } } }, RAW)
add("a raw QUERY_SQL", request("QUERY_SQL", { sql = SELECT }),
  { { 1, { FRAMES[1], DOUBT }, { FRAMES[3], DOUBT } } }, RAW)
add("a raw PREPARE", request("PREPARE", { sql = SELECT }), { { 1, { stmt(0), AGAIN } } }, RAW)

-- ---- cases: a talk that goes wrong at one of its frames ----

-- A case has `talk`, `step` and `frame` (the position of a frame in it), `outcome` and `later`
-- (the frame's fields).
local talks = { all = all }

--- Returns the steps of a talk up to the k-th frame of a step. `bytes`, if given, replace that
-- frame.
function talks.steps(talk, step, k, bytes)
  local steps = talk.raw and {} or hostile.opened()
  for s = 1, step do
    local answers, sent = talk.steps[s], {}
    for i = 1, s < step and #answers - 1 or k - 1 do sent[i] = answers[i + 1][1] end
    if s == step then sent[#sent + 1] = bytes end
    steps[#steps + 1] = { "await", answers[1] }
    steps[#steps + 1] = { "send", table.concat(sent) }
  end
  return steps
end

--- Returns all steps of a talk.
function talks.all_steps(talk)
  local last = #talk.steps
  return talks.steps(talk, last, #talk.steps[last])
end

--- Calls fn(case, bytes) with a case for each frame of each talk.
function talks.each_frame(fn)
  for _, talk in ipairs(all) do
    for step, answers in ipairs(talk.steps) do
      for k = 1, #answers - 1 do
        local found = answers[k + 1]
        fn({
          name = ("%s, step %d, frame %d"):format(talk.name, step, k),
          talk = talk, step = step, frame = k, outcome = found[2], later = found[3],
        }, found[1])
      end
    end
  end
end

--- Returns the first case of each response and schema, with its `bytes`.
function talks.one_of_each()
  local list, known = {}, {}
  talks.each_frame(function(case, bytes)
    local header = bytes:sub(5, 6)
    if known[header] then return end
    known[header], list[#list + 1] = true, case
    case.bytes = bytes
  end)
  return list
end

--- Copies a case with other fields, and appends ` what` to its name.
function talks.like(case, what, fields)
  case.likeness = case.likeness or { __index = case }
  fields.name = case.name .. ", " .. what
  return setmetatable(fields, case.likeness)
end

function talks.connect(talk, opts)
  return talk.raw and hostile.session(opts) or hostile.connect(opts)
end

--- Raises unless the error of a call, of this kind, fits the outcome of the case.
function talks.check_outcome(case, kind, ...)
  local outcome = case.outcome
  if outcome ~= "done" then
    return hostile.ended(case.later or kind, outcome == "doubt", ...)
  end
  local answer, err = ...
  if not answer then error("it failed: " .. tostring(err), 0) end
end

--- Raises unless the connection knows that it is lost, then closes it.
function talks.check_lost(talk, conn)
  if not talk.raw then return hostile.lost(conn) end
  hostile.ended("closed", false, conn:request "LEADER")
  conn:close()
end

--- Returns the steps of a case: the frames before its own, `bytes` in place of its own, and the end
-- of the connection.
function talks.spoil(case, bytes, ending)
  local steps = talks.steps(case.talk, case.step, case.frame, bytes)
  steps[#steps + 1] = { ending }
  return steps
end

--- Runs the call of a case, and raises unless it has the expected outcome.
function talks.check(case, kind)
  local conn = talks.connect(case.talk)
  talks.check_outcome(case, kind, case.talk.call(conn))
  talks.check_lost(case.talk, conn)
end

return talks
