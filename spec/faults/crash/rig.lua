--- A cluster of machines (machine.lua), writers that remember what was confirmed, and the
-- comparison of all replicas with that.
local core = require "dqlite.core"
local dqlite = require "dqlite"
local leashed = require "spec.support.leashed"
local ledgers = require "spec.faults.crash.ledger"
local machine = require "spec.faults.crash.machine"
local scratch = require "spec.support.scratch"
local source = require "dqlite.cluster.restore_source"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local rig = {}

local Rig = {}
Rig.__index = Rig

-- Each has a writing process of its own, so that some writes to the log contain several batches.
-- The first has concurrent writers, too.
local DATABASES = { "first", "second" }
local ROWS_PER_WRITER = 1000000
local SNAPSHOT_RETRY = 30 -- seconds that raft waits for a snapshot that was lost on its way

local open = {}

--- Makes machines that know each other, and does not start them. The first founds the cluster.
-- @tparam number count
-- @tparam[opt] number megabytes as for machine.new
-- @treturn table the list of the machines, with `addresses` and `cluster`
function rig.new(count, megabytes)
  local self = setmetatable({ addresses = {}, place = scratch.new(), writers = {} }, Rig)
  for i = 1, count do self[i] = machine.new(megabytes) end
  table.sort(self, function(a, b) return a.address < b.address end)
  for i, each in ipairs(self) do self.addresses[i], each.members = each.address, self.addresses end
  self.cluster = assert(dqlite.cluster(self.addresses, { timeout = 3 }))
  open[self] = true
  return self
end

--- Makes and starts a cluster.
function rig.start(count, megabytes)
  local self = rig.new(count, megabytes)
  for _, each in ipairs(self) do each:start() end
  self:create_tables()
  return self
end

function Rig:close()
  self:stop_writers()
  self.cluster:close()
  for _, each in ipairs(self) do each:destroy() end
  self.place:close()
  open[self] = nil
end

--- For after_each.
function rig.close_all()
  for each in pairs(open) do each:close() end
end

-- ---- the cluster ----

--- Waits until a function returns a true value. Otherwise raises its second result, with the logs
-- and the files of all machines.
function Rig:await(what, fn)
  local deadline = core.now() + SNAPSHOT_RETRY + watchdog.SECONDS
  local ok, found, reason
  repeat
    ok, found, reason = pcall(fn)
    if ok and found then return found end
    dqlite.sleep(0.03)
  until not ok or core.now() > deadline
  local result = ok and "it never came true: " .. what or tostring(found)
  local lines = { ("%s (%s)"):format(result, tostring(reason)) }
  for _, each in ipairs(self) do lines[#lines + 1] = each:describe() end
  error(table.concat(lines, "\n"), 0)
end

--- Waits until all machines vote, and there is no other member.
function Rig:await_voters()
  self:await("all machines vote", function()
    local health = self.cluster:health()
    return health.leader and health.voters == #self and health.answering == #self
      and #(self.cluster:nodes() or {}) == #self
  end)
end

--- Returns the machine that leads, and waits for one.
-- @tparam[opt] table other_than
function Rig:leader(other_than)
  return self:await("there is a leader", function()
    for _, each in ipairs(self) do
      local leader = each ~= other_than and self.cluster:node(each.address):leader()
      if leader and leader.address == each.address then return each end
    end
  end)
end

--- Returns the id of a machine, and waits until the leader lists it.
function Rig:id_of(wanted)
  return self:await("it is a member", function()
    for _, node in ipairs(self.cluster:nodes() or {}) do
      if node.address == wanted.address then return node.id end
    end
  end)
end

function Rig:transfer_to(wanted)
  self:await("the leadership is transferred", function()
    return self.cluster:transfer(self:id_of(wanted))
  end)
end

--- Returns the other machines.
function Rig:others(one)
  local others = {}
  for _, each in ipairs(self) do others[#others + 1] = each ~= one and each or nil end
  return others
end

--- Runs `luadqlite` with arguments, a format.
-- @treturn string its output, which ends with a line "status N" after a failure
function Rig:command(arguments, ...)
  return subprocess.output_of(("DQLITE_CLUSTER=%s %s %s 2>&1 || echo status $?"):format(
    table.concat(self.addresses, ","), subprocess.lua_command "bin/luadqlite",
    arguments:format(...)))
end

--- Waits until the output of `luadqlite status` matches a pattern.
function Rig:await_status(pattern)
  self:await("the status matches " .. pattern, function()
    local output = self:command "status"
    return output:find(pattern), output
  end)
end

-- ---- writing ----

--- Runs a statement once, on a connection of its own. The timeout defaults to the watchdog's.
-- @return as conn:query
function Rig:query(database, sql, timeout)
  local conn, err = self.cluster:connect { database = database,
    timeout = timeout or watchdog.SECONDS }
  if not conn then return nil, err end
  local result, failed = conn:query(sql)
  conn:close()
  return result, failed
end

--- Repeats a statement until it succeeds.
function Rig:execute(sql, database)
  return self:await(sql, function() return self:query(database or DATABASES[1], sql) end)
end

--- Waits for a new cluster, and forgets the writes of any earlier one.
function Rig:create_tables()
  self:await_voters()
  self.ledgers, self.next_number = {}, 1
  for _, database in ipairs(DATABASES) do
    self.ledgers[database] = ledgers.new()
    self:execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, v NOT NULL)", database)
    self:execute("CREATE TABLE IF NOT EXISTS large (id INTEGER PRIMARY KEY, v)", database)
  end
end

--- Writes a row of some megabytes, which replaces the last one.
function Rig:write_large(megabytes, timeout)
  return self:query(DATABASES[1],
    ("REPLACE INTO large VALUES (1, randomblob(%d))"):format(math.floor(megabytes * 1e6)), timeout)
end

function Rig:start_writers()
  for _, database in ipairs(DATABASES) do
    local command = subprocess.lua_command("spec/faults/crash/writer.lua", database,
      tostring(self.next_number), database == DATABASES[1] and "concurrent" or "alone",
      table.unpack(self.addresses))
    self.writers[database] = leashed.start(command, self.place:fresh "writer")
  end
  self.next_number = self.next_number + ROWS_PER_WRITER
end

local function count_writes(self)
  local total = 0
  for _, writer in pairs(self.writers) do
    total = total + select(2, writer:output():gsub("committed\n", ""))
  end
  return total
end

--- Waits until the writers have got so many more commits confirmed.
function Rig:await_writes(count)
  local wanted = count_writes(self) + count
  self:await("writes are confirmed", function() return count_writes(self) >= wanted end)
end

function Rig:stop_writers()
  for database, writer in pairs(self.writers) do
    writer:kill()
    local output, errors = writer:output()
    self.ledgers[database]:add(output)
    self.writer_errors = errors ~= "" and errors or self.writer_errors
  end
  self.writers = {}
end

--- Gets at least so many writes confirmed.
function Rig:write(count)
  self:start_writers()
  self:await_writes(count)
  self:stop_writers()
end

-- ---- comparing ----

local function find_fault(path, ledger)
  local verdict, err = source.classify(path)
  if err or verdict.detail then return "it is corrupt: " .. tostring(err or verdict.detail) end
  local file = assert(source.open(path))
  local fault = ledger:find_mismatch(file)
  file:close()
  return fault
end

local function compare(self, database)
  local path, first = self.place.path .. "/" .. database, nil
  for _, each in ipairs(self) do
    local dumped, err = self.cluster:node(each.address):dump(database, { to = self.place.path })
    if not dumped then return nil, err end
    local bytes = scratch.read(path)
    local fault = not first and find_fault(path, self.ledgers[database])
      or first and bytes ~= first and "it differs from the first"
    if fault then return nil, ("%s at %s: %s"):format(database, each.address, fault) end
    first = bytes
  end
  return true
end

--- Waits until the databases of all machines are intact and identical, and agree with what the
-- writers were told.
function Rig:await_replicas()
  for _, database in ipairs(DATABASES) do
    self:await("the replicas are right", function() return compare(self, database) end)
  end
end

--- Asserts that all machines vote and take writes, and that their replicas are right. Stops the
-- writers.
function Rig:verify()
  self:await_voters()
  if next(self.writers) then self:await_writes(2) else self:write(2) end
  self:stop_writers()
  assert(not self.writer_errors, self.writer_errors)
  self:await_replicas()
end

return rig
