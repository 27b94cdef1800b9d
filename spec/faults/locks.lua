-- locks.lua: four processes use a lock, a dictionary and sessions on three nodes whose
-- clocks are 3 s apart. Every 5 s the leader is killed or cut off, and the holder of the lock is
-- killed. The last line is `N passed, N failed`.
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local patient = require "spec.support.patient"
local scale = require "spec.support.scale"
local subprocess = require "spec.support.subprocess"

local SKEW, SESSION_TTL, LOCK_TTL = 3, 5, 0.5 -- seconds
local TICK = 0.0011 -- SQLite's clock counts milliseconds, and julianday() rounds them a little

-- ---- a worker: prints one line for each thing that was confirmed to it ----

local function say(...)
  io.stdout:write(table.concat({ ... }, " "), "\n")
  io.stdout:flush()
end

local pause_at = core.now() + 10 -- on a slow machine, chance alone would take too long

local function increment(pool, id)
  local lock = pool:lock("counter", { ttl = LOCK_TTL })
  if not lock then return say "unserved" end
  local n = pool:fetchval("SELECT n FROM counter", dqlite.options { consistency = "linearizable" })
  if core.random() < 0.02 or core.now() > pause_at then
    pause_at = core.now() + 10
    say "pausing"
    dqlite.sleep(2 * LOCK_TTL)
  end
  if n then
    local done, err = lock:transaction(function(conn)
      conn:execute("UPDATE counter SET n = ?", n + 1)
      conn:execute("INSERT INTO increments VALUES (?)", id)
    end)
    say(done and "incremented" or err == "lost" and "lost" or "failed", id)
  end
  lock:unlock()
end

local function check_sessions(storage, sessions, id)
  local began = core.now()
  if storage:set("session", id, "data", SESSION_TTL) then sessions[id] = began end
  for key, since in pairs(sessions) do
    if core.now() > since + SESSION_TTL - SKEW - 0.2 then
      local value, err = storage:get("session", key)
      local age = core.now() - since
      local is_due = age < SESSION_TTL - SKEW - TICK
      if is_due and not err then say(value and "alive" or "early", ("%s@%.4f"):format(key, age)) end
      sessions[key] = nil
    end
  end
end

-- Clients reach the nodes without their proxies, and so also a leader that is cut off.
local function work(name, routes)
  local inner, addresses = {}, {}
  for address, direct in routes:gmatch "([^,=]+)=([^,]+)" do
    inner[address], addresses[#addresses + 1] = direct, address
  end
  local pool = assert(dqlite.create_pool(addresses, {
    min_size = 0, translate = function(address) return inner[address] or address end,
  }))
  local dict, storage = pool:dict "claims", require "resty.dqlite.session".new { pool = pool }
  local sessions = {}
  for i = 1, math.huge do
    increment(pool, name .. "." .. i)
    local key = ("%d"):format(math.floor(core.now() * 20))
    if dict:add(key, "the same for all") then say("added", key) end
    check_sessions(storage, sessions, name .. "." .. i)
  end
end

if arg[1] == "worker" then return work(arg[2], arg[3]) end

-- ---- the faults ----

local three = cluster.start { cuttable = true, faulty = true, latency = 0.05 }
local routes, workers, all = {}, {}, {}
for i, node in ipairs(three.nodes) do
  node:set_fault("clock", ({ 0, SKEW, 1 })[i])
  routes[i] = node.address .. "=" .. node.inner
end

local function start_worker(i)
  local command = subprocess.lua_command(arg[0], "worker", tostring(#all),
    table.concat(routes, ","))
  workers[i] = leashed.start(command, three.scratch:fresh "log")
  all[#all + 1] = workers[i]
end

local function kill_holder()
  local i = eventually("a worker pauses with the lock", function()
    for i, worker in ipairs(workers) do
      if worker:output():sub(-8) == "pausing\n" then return i end
    end
    dqlite.sleep(0.1)
  end)
  workers[i]:kill()
  start_worker(i)
end

local function kill(leader)
  leader:kill()
  three:wait_for_leader(leader)
  leader:restart()
end

-- The old leader wakes up without hearing of the new one.
local function cut_off(leader)
  leader:freeze()
  leader.proxy:black_hole()
  three:wait_for_leader(leader)
  leader:thaw()
  dqlite.sleep(1.5)
  leader.proxy:cut()
  leader.proxy:pass()
end

local pool = assert(dqlite.create_pool(three:addresses(), patient()))
eventually("the tables exist", function() -- a short pause of the machine changes the leader
  return pool:script [[CREATE TABLE IF NOT EXISTS counter AS SELECT 0 AS n;
    CREATE TABLE IF NOT EXISTS increments (id TEXT PRIMARY KEY)]]
end)
for i = 1, 4 do start_worker(i) end
local deadline, faults = core.now() + scale.count(16), 0
while core.now() < deadline do
  local next_fault = core.now() + 5
  faults = faults + 1
  kill_holder()
  ;(faults % 2 == 1 and kill or cut_off)(three:settle())
  dqlite.sleep(math.max(next_fault - core.now(), 0.5))
end

local function has_said(word)
  for _, worker in ipairs(all) do
    if worker:output():find(word .. " ", 1, true) then return true end
  end
end

for _, word in ipairs { "incremented", "added", "alive" } do -- checked below
  pcall(eventually, word, function() return has_said(word) end)
end

-- ---- the result ----

local kept = {} -- for each promise: has it always held?

local function check(holds, promise, detail)
  kept[promise] = holds and kept[promise] ~= false or false
  if not holds then print(("FAIL  %s: %s"):format(promise, detail or "")) end
end

for _, worker in ipairs(workers) do
  check(worker:is_running(), "no worker ends", (select(2, worker:output())))
  worker:kill()
end
local stored, added, counts = {}, {}, {}
local counter = assert(pool:transaction(function(conn)
  for _, id in ipairs(assert(conn:fetchcol "SELECT id FROM increments")) do stored[id] = true end
  return conn:fetchone "SELECT n, (SELECT count(*) FROM increments) AS increments FROM counter"
end, { idempotent = true }))
check(counter.n == counter.increments,
  "the counter has all increments", ("%d of %d"):format(counter.n, counter.increments))
for _, worker in ipairs(all) do
  for word, id in worker:output():gmatch "(%a+) ?(%S*)\n" do
    counts[word] = (counts[word] or 0) + 1
    if word == "incremented" then check(stored[id], "increments stay", id) end
    if word == "lost" then check(not stored[id], "a lost lock writes nothing", id) end
    if word == "alive" or word == "early" then check(word == "alive", "no key ends early", id) end
    if word == "added" then
      check(not added[id], "a key is added once", id)
      added[id] = true
    end
  end
end
check(counts.incremented and counts.added and counts.alive, "the workers do their work")
for word, count in pairs(counts) do io.write(count, " ", word, ", ") end
print(faults .. " faults")
pool:close()
cluster.stop_all()
local passed, failed = 0, 0
for _, held in pairs(kept) do
  if held then passed = passed + 1 else failed = failed + 1 end
end
print(("%d passed, %d failed"):format(passed, failed))
os.exit(failed == 0 and 0 or 1)
