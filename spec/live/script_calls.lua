-- script_calls.lua SEED SECONDS LOOP ADDRESS DATABASE: does what a hostile script could do with a
-- connection. It calls the methods of all objects that it can reach, in any order and with any
-- arguments, replaces fields, and leaves results half read. Under luv, several coroutines do this
-- with the same objects. Errors are fine, but the process must survive, and another connection of
-- the program must not notice anything.
local seed, seconds = tonumber((...)), tonumber((select(2, ...)))
local loop, address, database = select(3, ...)

local core = require "dqlite.core"
local dqlite = require "dqlite"
local random = require "spec.support.random" (seed)
local watchdog = require "spec.support.watchdog"
local unpack = table.unpack or rawget(_G, "unpack")

local WORKERS, MOST = 3, 60 -- coroutines, and how many objects and results they keep
local OPTS = { loop = loop, database = database, timeout = 0.5, busy_timeout = 0.01 }

-- Long results arrive in several frames.
local LONG = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 900) "
local TEXTS = { "SELECT 1", "SELECT 4660.5 * 1000000007 AS a", "SELECT ?", "SELECT :a, :b", "BEGIN",
  "COMMIT", "ROLLBACK", "SELECT x'00ff' AS b, NULL AS n, 'text' AS t", "no statement", "", "\0",
  "CREATE TABLE IF NOT EXISTS t (a INTEGER PRIMARY KEY, b)", "INSERT INTO t (b) VALUES (?)",
  "INSERT INTO t (b) VALUES (1), (2) RETURNING a", "DELETE FROM t", "SELECT a, b FROM t",
  "PRAGMA user_version", "SAVEPOINT s", "RELEASE s", "SELECT 1; SELECT 2",
  LONG .. "SELECT i FROM n", LONG .. "SELECT i, 'row ' || i AS t FROM n",
  LONG .. "INSERT INTO t (b) SELECT i FROM n RETURNING a" }
local NUMBERS = { 0, 1, 2, 3, 0.5, -1, 255, 2 ^ 31, 2 ^ 53, 1e300, -math.huge, 0 / 0 }
local FIELDS = { "address", "database", "opaque", "nparams", "timeout", "arrays", "reuse", "mode",
  "row_types", "max_rows", "kind", "message", "a", "n", "columns", 1, 2, "__index", "__gc",
  "__close", "__tostring", "__metatable", "core", "conn", "channel", "state", "lease", "pool" }

local values = {} -- what the script has got

local function keep(value)
  if value == nil or type(value) == "string" and #value > 1000 then return end
  values[#values < MOST and #values + 1 or random:upto(MOST)] = value
end

-- ---- arguments ----

local act

local function call_back(...)
  for i = 1, select("#", ...) do keep((select(i, ...))) end
  for _ = 1, random:upto(3) do act() end
  if random:chance(0.2) then error(random:pick(values), 0) end
  return random:pick(values)
end

local any

local function some_table()
  local made = {}
  for i = 1, random:upto(4) - 1 do made[i] = any() end
  for _ = 1, random:upto(3) - 1 do made[random:pick(FIELDS)] = any() end
  if random:chance(0.1) then setmetatable(made, { __index = call_back, __len = call_back }) end
  return made
end

local depth = 0

function any()
  local kind = random:upto(10)
  if kind <= 3 then return random:pick(TEXTS) end
  if kind == 4 then return random:pick(NUMBERS) end
  if kind == 5 then return call_back end
  if kind == 6 then return random:chance(0.5) end
  if kind == 7 then return nil end
  if kind <= 9 or depth > 3 then return random:pick(values) end
  depth = depth + 1
  local made = some_table()
  depth = depth - 1
  return made
end

-- ---- what a script can do ----

-- A script would know the names of the methods from the documentation.
local function method_of(object)
  local methods, names = (debug.getmetatable(object) or {}).__index, {}
  if type(object) == "string" or type(methods) ~= "table" then return nil end
  for name in pairs(methods) do names[#names + 1] = name end
  table.sort(names)
  return names[1] and object[random:pick(names)]
end

local function keep_results(ok, ...)
  if not ok then return keep((...)) end
  for i = 1, math.min(select("#", ...), 4) do keep((select(i, ...))) end
end

local ACTIONS = {
  function(value) value[random:pick(FIELDS)] = any() end,
  function(value) rawset(value, random:pick(FIELDS), any()) end,
  function(value) setmetatable(value, some_table()) end,
  function(value)
    keep(getmetatable(value))
    keep(value[random:pick(FIELDS)])
  end,
  function(value) return tostring(value), #value, value == random:pick(values), value .. "" end,
  function(value) for _, each in pairs(value) do keep(each) end end,
}

local function step()
  local value = random:pick(values)
  if type(value) == "string" then return end -- the methods of strings are for the host to protect
  if type(value) == "thread" then return keep_results(coroutine.resume(value, any(), any())) end
  if random:chance(0.2) then return random:pick(ACTIONS)(value) end
  local fn = type(value) == "function" and value or method_of(value)
  if not fn then return end
  local arguments, n = {}, random:upto(4)
  for i = 1, n do arguments[i] = any() end
  if fn ~= value and random:chance(0.95) then arguments[1] = value end
  if random:chance(0.9) then return keep_results(pcall(fn, unpack(arguments, 1, n))) end
  local thread = coroutine.create(fn)
  keep(thread)
  keep_results(coroutine.resume(thread, unpack(arguments, 1, n)))
end

function act() pcall(step) end

-- ---- the host ----

local count, checks = 0, 0

local function act_on()
  if count % 50 == 0 then keep(dqlite.connect(address, OPTS)) end
  count = count + 1
  act()
end

-- Returns a function that checks another connection of the program.
local function checker()
  local other, why = dqlite.connect(address,
    { loop = loop, database = database, timeout = watchdog.SECONDS })
  assert(other, tostring(why))
  return function()
    checks = checks + 1
    local secret = "secret " .. checks
    local value, err = other:fetchval("SELECT ? || '!'", secret)
    assert(value == secret .. "!", tostring(err or value))
    local rows, failed = other:fetch "SELECT 1 AS a, 'b' AS b"
    assert(rows and rows[1].a == 1 and rows[1].b == "b" and not rows[2], tostring(failed))
  end
end

local deadline = core.now() + seconds

local function work()
  while core.now() < deadline do
    act_on()
    if random:chance(0.05) then dqlite.sleep(0) end
  end
end

local function main()
  local check, tasks = checker(), {}
  act_on()
  if loop == "luv" then
    for i = 1, WORKERS do tasks[i] = dqlite.spawn(work) end
  end
  while core.now() < deadline do
    if loop == "luv" then dqlite.sleep(0.01) else act_on() end
    if loop == "luv" or count % 20 == 0 then check() end
  end
  for _, task in ipairs(tasks) do task:wait() end
end

if loop == "luv" then dqlite.run(main) else main() end
io.write(("%d calls, %d checks\n"):format(count, checks))
return 1, 0
