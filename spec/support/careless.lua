--- Random transactions of careless callers, which ignore results, change the rows that they are
-- given, and leave by every exit. Each write adds a row with a new mark to the table `marks`.
--
-- The rule: if the outermost call reports success, the marks of all its writes are there. Those
-- that a failed nested transaction or ROLLBACK TO has undone are not, and those of a failure that
-- the caller has allowed need not be. If it reports a definite failure, none is there. This also
-- runs in nginx.
local dqlite = require "dqlite"
local random = require "spec.support.random"

local careless = {}

careless.SCHEMA = [[
  CREATE TABLE marks (mark PRIMARY KEY, is_valid CHECK (is_valid));
  CREATE TABLE users (name UNIQUE, logins DEFAULT 1);
  CREATE TABLE sessions (mark PRIMARY KEY, name, user) WITHOUT ROWID;
  CREATE TABLE prices (price);
  INSERT INTO prices VALUES (100)]]

local GOOD, BAD = "INSERT INTO marks VALUES (%d, 1)", "INSERT INTO marks VALUES (%d, 0)"
local FATAL = "INSERT OR ROLLBACK INTO marks VALUES (%d, 0)"
local FAILING = { BAD, BAD, FATAL, "INSERT INTO missing VALUES (%d)",
  "INSERT INTO marks VALUES (%d, ?)" }
local PRICES, CACHED = "SELECT price FROM prices", dqlite.options { max_age = 3600 }

-- ---- a run of a program ----

-- `marks` maps each mark to "wanted", "optional" or "undone". `failures` are the errors of the
-- calls that forbid a commit.
local Run = {}
Run.__index = Run

-- A function that runs again forgets its earlier run.
function Run:begin()
  self.dice, self.marks, self.failures, self.lines = random(self.seed), {}, {}, {}
  self.is_disturbed, self.is_ordinary = self.has_cut, false
end

function Run:say(...)
  self.lines[#self.lines + 1] = table.concat({ ... }, " ")
end

function Run:statement(template)
  self.shared.last_mark = self.shared.last_mark + 1
  local mark = self.shared.last_mark
  self.marks[mark], self.is_disturbed = "wanted", self.is_disturbed or template == FATAL
  return template:format(mark), mark
end

function Run:any_statement()
  return self:statement(self.dice:chance(0.12) and self.dice:pick(FAILING) or GOOD)
end

-- Relabels the marks after `last`.
function Run:label(last, label)
  for mark, old in pairs(self.marks) do
    if mark > last and old ~= "undone" then self.marks[mark] = label end
  end
end

-- Only the model looks at the outcome of a call; the program continues in any case.
function Run:call(scope, last, fn)
  local ok, result, err = pcall(fn)
  if not ok and not dqlite.error_behind(result) then error(result, 0) end
  if ok and not err then return end
  self:say("  failed:", tostring(ok and err or result))
  if scope.allows_failures then return self:label(last, "optional") end
  self.failures[#self.failures + 1] = err or result
end

-- ---- the steps of a transaction ----

local function list_of(self)
  local list = {}
  for i = 1, self.dice:upto(3) do list[i] = { (self:any_statement()) } end
  return list
end

local function texts_of(list)
  local texts = {}
  for i, entry in ipairs(list) do texts[i] = entry[1] end
  return table.concat(texts, "; ")
end

local calls = {}

function calls.execute(self, conn)
  local text = self:any_statement()
  self:say(text)
  return conn:execute(text)
end

function calls.atomic(self, conn)
  local list = list_of(self)
  if self.dice:chance(0.1) then
    list[#list + 1] = { "UPDATE prices SET price = 0 WHERE 0", required = true }
  end
  self:say("atomic", texts_of(list))
  return conn:atomic(list)
end

function calls.pipeline(self, conn)
  local list = list_of(self)
  self:say("pipeline", texts_of(list))
  return conn:pipeline(list)
end

function calls.script(self, conn)
  local text = texts_of(list_of(self))
  self:say("script", text)
  return conn:script(text)
end

function calls.executemany(self, conn)
  local sets = {}
  for i = 1, 2 do sets[i] = { select(2, self:statement(GOOD)), self.dice:upto(12) - 1 } end
  self:say("executemany", sets[1][1], sets[1][2], sets[2][1], sets[2][2])
  return conn:executemany("INSERT INTO marks VALUES (?, ?)", sets)
end

local LOG_IN = {
  "INSERT INTO users (name) VALUES (?) ON CONFLICT DO UPDATE SET logins = logins + 1",
  "INSERT OR IGNORE INTO users (name) VALUES (?)",
}

-- The user may exist, so that the first statement adds no row.
function calls.log_in(self, conn)
  local text, mark = self:statement(GOOD)
  local name = self.dice:chance(0.3) and "regular" or "user " .. mark
  local list = { { text }, { self.dice:pick(LOG_IN), params = { name } },
    { "INSERT INTO sessions VALUES (?, ?, last_insert_rowid())", params = { mark, name } } }
  local method = self.dice:pick { "execute", "execute", "atomic", "pipeline" }
  self:say("log in", name, "by", method)
  if method ~= "execute" then return conn[method](conn, list) end
  local failed
  for _, entry in ipairs(list) do
    failed = select(2, conn:execute(entry[1], entry.params or {})) or failed
  end
  return not failed, failed
end

function calls.discount(self, conn)
  self:say "discount"
  local rows, err = conn:fetch(PRICES)
  if rows then rows[1].price = 0 end
  return rows, err
end

local PLAIN_CALLS = { "execute", "execute", "execute", "atomic", "pipeline", "script",
  "executemany", "discount" }

local EXITS = {
  function() end,
  function() return "value" end,
  function() return nil end,
  function() return false end,
  function() return nil, "refused" end,
  function() return false, "refused" end,
  function() error "raised" end,
  function() error { reason = "raised" } end,
}
local ORDINARY_EXITS = 4

local function pick_exit(self)
  local exit = self.dice:upto(self.dice:chance(0.7) and ORDINARY_EXITS or #EXITS)
  self:say("exit", exit)
  return EXITS[exit], exit <= ORDINARY_EXITS
end

local function has_succeeded(ok, result, err)
  return ok and (result or err == nil)
end

local run_steps

local function nest(self, conn, scope)
  local last, failures = self.shared.last_mark, self.failures
  self.failures = {}
  self:say "nested transaction"
  local is_kept = has_succeeded(pcall(conn.transaction, conn, function(inner)
    run_steps(self, inner, { depth = scope.depth + 1 })
    return pick_exit(self)()
  end))
  if not is_kept then self:label(last, "undone") end
  self.failures = failures
end

local function savepoint(self, conn, scope)
  local last, failures, name = self.shared.last_mark, #self.failures, self.dice:pick { "a", "b" }
  local function control(text)
    self:say(text)
    local before = #self.failures
    self:call(scope, math.huge, function() return conn:execute(text) end)
    return #self.failures == before
  end
  control("SAVEPOINT " .. name)
  run_steps(self, conn, setmetatable({ depth = scope.depth + 1 }, { __index = scope }))
  if self.dice:chance(0.6) and control(('ROLLBACK TO "%s"'):format(name:upper())) then
    self:label(last, "undone")
    for i = #self.failures, scope.is_manual and failures + 1 or math.huge, -1 do
      self.failures[i] = nil
    end
  end
  control("RELEASE " .. name)
end

function run_steps(self, conn, scope)
  for _ = 1, self.dice:upto(3) do
    local throw, name = self.dice:number(), self.dice:pick(PLAIN_CALLS)
    if throw < 0.2 and scope.depth < 3 then
      (throw < 0.1 and nest or savepoint)(self, conn, scope)
    elseif throw > 0.98 and self.shared.cut and not self.has_cut then
      self:say "the connection is lost"
      self.has_cut, self.is_disturbed = true, true
      self.shared.cut()
    else
      if throw > 0.85 then name = "log_in" end
      self:call(scope, self.shared.last_mark, function() return calls[name](self, conn) end)
    end
  end
end

-- ---- the routes: each runs a transaction, and returns what its outermost call reports ----

local function body_of(self, scope)
  return function(conn)
    self:begin()
    -- An exit is allowed before the first write that succeeds.
    if self.leave then conn:execute((self:statement(GOOD))) end
    run_steps(self, conn, scope)
    if self.leave then self.leave() end
    local exit
    exit, self.is_ordinary = pick_exit(self)
    return exit()
  end
end

local function function_route(call, opts)
  return function(self, db)
    local scope = { depth = 0, allows_failures = opts and opts.on_error }
    return call(db, body_of(self, scope), opts, self)
  end
end

local function transact(db, fn, opts) return db:transaction(fn, opts) end

local function once(db, fn, opts, self) return db:once("request " .. self.seed, fn, opts) end

local function borrowed(db, fn)
  return db:with(function(conn) return conn:transaction(fn) end)
end

local function locked(db, fn, _, self)
  local lock, err = db:lock("lock " .. self.seed)
  if not lock then return nil, err end
  return lock:transaction(fn)
end

-- `begin` returns the function that commits. A caller that cannot begin does not continue.
local function manual_route(begin, allows_failures)
  return function(self, db, is_strict)
    local scope = { depth = 0, is_manual = true,
      allows_failures = allows_failures or is_strict }
    self:begin()
    return db:with(function(conn)
      local commit = begin(conn)
      self.is_ordinary = self.dice:chance(0.9)
      -- A transaction may be left open before its first write that succeeds.
      if not self.is_ordinary then conn:execute((self:statement(GOOD))) end
      run_steps(self, conn, scope)
      if self.is_ordinary then return commit() end
      self:say "no commit"
      return "value"
    end)
  end
end

local function handle(opts)
  return function(conn)
    local transaction = assert(conn:begin(opts))
    return function() return transaction:commit() end
  end
end

local function by_statements(method, first, last)
  return manual_route(function(conn)
    assert(conn[method](conn, first))
    if not last then return function() return conn:commit() end end
    return function() return conn[method](conn, last) end
  end)
end

local function list_route(name)
  return function(self, db)
    self:begin()
    self.is_partial, self.is_disturbed = name == "pipeline", true
    return calls[name](self, db)
  end
end

local OPTIMISTIC = { mode = "optimistic" }

careless.ROUTES = {
  { "pool:transaction", function_route(transact), has_function = true },
  { "a deferred one", function_route(transact, { mode = "deferred" }), has_function = true },
  { "an optimistic one", function_route(transact, OPTIMISTIC), has_function = true },
  { "one that allows failures", function_route(transact, { on_error = "commit" }) },
  { "conn:transaction", function_route(borrowed), has_function = true },
  { "pool:once", function_route(once), has_function = true },
  { "an optimistic once", function_route(once, OPTIMISTIC), has_function = true },
  { "lock:transaction", function_route(locked), has_function = true },
  { "a handle", manual_route(handle()) },
  { "a handle that allows failures", manual_route(handle { on_error = "commit" }, true) },
  { "BEGIN and conn:commit", by_statements("execute", "BEGIN") },
  { "BEGIN and COMMIT", by_statements("execute", "BEGIN IMMEDIATE", "COMMIT") },
  { "BEGIN and END in scripts", by_statements("script", "SELECT 1; BEGIN", "SELECT 1; END") },
  { "SAVEPOINT and RELEASE", by_statements("execute", "SAVEPOINT a", "RELEASE a") },
  { "pool:atomic", list_route "atomic" },
  { "pool:pipeline", list_route "pipeline" },
}

-- ---- the rule ----

--- Returns a run whose marks follow those of earlier ones.
-- @tparam table shared has `last_mark`, and may have `cut`, which resets the pool's connections
-- @tparam[opt] function leave called at the end of a transaction's function, to exit from it
function careless.new(shared, seed, leave)
  return setmetatable({ shared = shared, seed = seed, leave = leave,
    first_mark = shared.last_mark + 1 }, Run)
end

--- Runs a transaction. Returns "success", "failure" or "ambiguous".
function Run:perform(route, pool)
  local is_strict = self.seed % 3 == 0
  local ok, result, err = pcall(route[2], self, is_strict and pool:strict() or pool, is_strict)
  self:say(is_strict and "strict:" or "outcome:", tostring(result), tostring(err))
  if has_succeeded(ok, result, err) then return "success" end
  err = dqlite.error_behind(ok and err or result)
  return err and err.ambiguous and "ambiguous" or "failure"
end

local WRONG_SESSIONS = [[SELECT count(*) FROM sessions LEFT JOIN users ON users.rowid = user
  WHERE users.name IS NOT sessions.name]]

local function find_fault(self, outcome, pool)
  local found = {}
  for _, mark in ipairs(assert(pool:fetchcol("SELECT mark FROM marks WHERE mark >= ?",
    self.first_mark))) do
    if (self.marks[mark] or "undone") == "undone" then return "an undone write is there" end
    found[mark] = true
  end
  if outcome == "failure" and next(found) and not self.is_partial then
    return "a write of a failed transaction is there"
  end
  local is_committed = outcome == "success" or outcome == "ambiguous" and next(found)
  for mark, label in pairs(self.marks) do
    if is_committed and label == "wanted" and not found[mark] then return mark .. " is missing" end
  end
  if outcome ~= "success" and self.is_ordinary and not (self.failures[1] or self.is_disturbed) then
    return "a transaction without a fault has failed"
  end
  if assert(pool:fetchval(WRONG_SESSIONS)) > 0 then return "a session belongs to another user" end
  local rows = assert(pool:fetch(PRICES, CACHED))
  local price = rows[1].price
  rows[1].price = 0
  if assert(pool:fetch(PRICES, CACHED))[1].price ~= price then return "a price has changed" end
end

--- Raises if the database does not match the outcome.
function Run:check(outcome, pool)
  local fault = find_fault(self, outcome, pool)
  if not fault then return end
  error(("%s after %s, with the seed %d:\n%s"):format(fault, outcome, self.seed,
    table.concat(self.lines, "\n")), 0)
end

return careless
