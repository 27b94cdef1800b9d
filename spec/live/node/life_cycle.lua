--- Puts generated databases (history.lua) through random events in the life of a cluster, and
-- raises an error unless every node can then restart, lead, and hold what plain SQLite holds.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local history = require "spec.support.round_trip.history"
local lingering = require "spec.support.lingering"
local patient = require "spec.support.patient"
local plain = require "spec.support.round_trip.plain"
local random = require "spec.support.random"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local EVENTS = 12
local DATABASES = { "first", "second" }
local FUTURE_SECONDS = 40 * 365 * 24 * 3600 -- nodes see the true time only while they write

local function note(self, ...)
  table.insert(self.log, table.concat({ ... }, " "))
end

-- ---- nodes ----

local function any_node(self)
  return self.random:pick(self.cluster.nodes)
end

local function depose(self, node)
  if self.cluster:leader() ~= node then return end
  local successor
  repeat successor = any_node(self) until successor ~= node and successor.role == "voter"
  self.cluster:transfer_to(successor)
end

-- `release` is false for this machine's libdqlite, and nil for any.
local function restart(self, node, release)
  if release == nil then release = self.random:pick(self.releases) end
  note(self, "-- node", node.id, "restarts on", release or "this system")
  depose(self, node)
  assert(node:is_running(), "node " .. node.id .. " has crashed")
  if self.random:chance(0.5) then node:kill() else node:assert_stops() end
  node.release = release
  node:restart()
end

-- Other versions of SQLite have other features, and write other bytes into search indexes.
local function leader_with_own_sqlite(self)
  local leader = self.cluster:leader()
  if not leader.release then return leader end
  restart(self, leader, false)
  self.cluster:transfer_to(leader)
  return leader
end

-- ---- databases ----

local function reset(self, database)
  database.next_statements = history.endless(random(self.random:upto(1000000000)))
  scratch.write(database.path, "")
end

local function run(self, leader, database, statements)
  local conn, db = leader:connect { database = database.name }, plain.open(database.path)
  leader:set_fault "clock"
  note(self, "-- in", database.name, "on node", leader.id)
  for _, sql in ipairs(statements) do
    note(self, sql .. ";")
    local done, err = conn:execute(sql)
    if done or not err.message:find "VACUUM would destroy" then
      local expected, message = db:run(sql)
      assert((not done) == (not expected), ("SQLite: %s\nThe node: %s"):format(
        expected and "success" or message, tostring(err or "success")))
    end
  end
  leader:set_fault("clock", FUTURE_SECONDS)
  conn:close()
  db:close()
end

-- ANALYZE visits the tables in an order that depends on when the schema was last read.
local function describe(path)
  local results = plain.describe(path)
  results['SELECT rowid, oid, _rowid_, * FROM "sqlite_stat1"'] = nil
  return results
end

local function compare(self, node, database)
  local client = assert(dqlite.cluster(node.address, patient()))
  assert(client:node(node.address):dump(database.name, { to = self.dir }))
  client:close()
  local difference = plain.difference(describe(database.path),
    describe(self.dir .. "/" .. database.name))
  assert(not difference, ("%s on node %s: %s"):format(database.name, node.id, difference or ""))
end

local function attach(self, kind, node, database)
  note(self, "--", kind, "client of", database.name, "on node", node.id)
  local conn, read_rest = lingering[kind](node.address, database.name, watchdog.SECONDS)
  if conn then table.insert(self.clients, { conn = conn, read_rest = read_rest }) end
end

-- ---- events ----

local events = {}

function events.write(self, database)
  run(self, leader_with_own_sqlite(self), database,
    database.next_statements(self.random:pick { 3, 10, 20 }))
end

-- More than 4 MB cause a checkpoint.
function events.vacuum(self, database)
  run(self, self.cluster:leader(), database, {
    ("CREATE TABLE fixed_bulk AS SELECT zeroblob(%s) AS a")
      :format(self.random:pick { "1e4", "1e5", "1e5", "42e5" }),
    "DROP TABLE fixed_bulk", "VACUUM" })
end

function events.drop(self, database)
  local output = subprocess.output_of(subprocess.lua_command("bin/luadqlite", "--cluster",
    self.cluster:leader().address, "--timeout", tostring(watchdog.SECONDS), "drop", database.name)
    .. " 2>&1")
  if output:find "has no tables" then return end
  assert(output:find ": dropped", output)
  reset(self, database)
end

function events.snapshot(self) self.cluster:compact_log(any_node(self)) end
function events.restart(self) restart(self, any_node(self)) end
function events.handover(self) depose(self, self.cluster:leader()) end
function events.idle(self, database) attach(self, "idle", any_node(self), database) end
function events.stall(self, database) attach(self, "reader", self.cluster:leader(), database) end

-- A spare gets no entries, and keeps its clients.
function events.catch_up(self, database)
  local node = any_node(self)
  if self.random:chance(0.5) then
    attach(self, node == self.cluster:leader() and "reader" or "idle", node, database)
  end
  depose(self, node)
  note(self, "-- node", node.id, "falls behind")
  self.cluster:assign(node, "spare")
  events[self.random:pick { "write", "write", "write", "vacuum", "drop" }](self, database)
  self.cluster:compact_log()
  self.cluster:assign(node, "voter")
end

function events.join(self)
  local old, new = any_node(self), self.cluster:add_node(nil, tostring(10 + #self.log))
  note(self, "-- node", new.id, "replaces node", old.id)
  new:set_fault("clock", FUTURE_SECONDS)
  self.cluster:assign(new, "voter")
  depose(self, old)
  self.cluster:remove(old)
  old:assert_stops()
  self.cluster:drop(old)
end

local NAMES = { "write", "write", "write", "vacuum", "drop", "snapshot", "restart", "restart",
  "handover", "idle", "stall", "catch_up", "catch_up", "join" }

-- ---- the whole cycle ----

local function verify(self, node)
  note(self, "-- node", node.id, "leads")
  self.cluster:transfer_to(node)
  for _, database in ipairs(self.databases) do
    run(self, node, database, { "CREATE TABLE IF NOT EXISTS fixed_leaders (a)",
      ("INSERT INTO fixed_leaders VALUES (%s)"):format(node.id) })
    compare(self, node, database)
  end
end

local function live(self)
  for _, node in ipairs(self.cluster.nodes) do node:set_fault("clock", FUTURE_SECONDS) end
  for i, name in ipairs(DATABASES) do
    self.databases[i] = { name = name, path = self.dir .. "/plain-" .. name }
    reset(self, self.databases[i])
    events.write(self, self.databases[i])
  end
  for _, node in ipairs(self.releases[2] and self.cluster.nodes or {}) do restart(self, node) end
  for _ = 1, EVENTS do
    local name, database = self.random:pick(NAMES), self.random:pick(self.databases)
    note(self, "-- event:", name, database.name)
    events[name](self, database)
  end
  for _, node in ipairs(self.cluster.nodes) do verify(self, node) end
  for _, client in ipairs(self.clients) do
    if client.read_rest then client.read_rest() end
  end
  for _, node in ipairs(self.cluster.nodes) do
    restart(self, node)
    verify(self, node)
  end
  for _, node in ipairs(self.cluster.nodes) do node:assert_stops() end
end

--- Runs one life cycle.
-- @tparam number seed
-- @tparam table releases those of Debian on which a node may restart; false is this system
-- @treturn string|nil what went wrong, the nodes' errors, and all events
return function(seed, releases)
  local self = { random = random(seed), releases = releases, log = {}, databases = {},
    clients = {} }
  self.cluster = cluster.start { faulty = true, snapshot_entries = self.random:pick { 4, 8, 16 },
    latency = cluster.STEADY }
  self.dir = self.cluster.scratch.path
  local ok, problem = xpcall(function() live(self) end, debug.traceback)
  local lines = { tostring(problem) }
  for _, node in ipairs(self.cluster.nodes) do
    lines[#lines + 1] = ("node %s: %s"):format(node.id, table.concat { node.process:output() })
  end
  self.cluster:stop()
  for _, client in ipairs(self.clients) do client.conn:close() end
  return not ok and table.concat(lines, "\n") .. table.concat(self.log, "\n") or nil
end
