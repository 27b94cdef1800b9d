--- The clients of the generator. They bypass the network, and any of their calls may fail.
local dqlite = require "dqlite"
local source = require "dqlite.cluster.restore_source"

-- A leader without a quorum accepts one write for each database.
local DATABASES = { "a", "b", "c" }
local TIMEOUT_SECONDS = 0.3

-- An entry can be large while the data stay small.
local SCHEMA = [[
  CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, size);
  CREATE TABLE IF NOT EXISTS padding AS SELECT 0 AS v;
  CREATE TRIGGER IF NOT EXISTS pad AFTER INSERT ON t BEGIN
    UPDATE padding SET v = randomblob(NEW.size);
  END]]

local Workload = {}
Workload.__index = Workload

-- Returns the result of a function that gets a connection, or nil if there is none.
local function with_connection(node, database, fn)
  local conn = dqlite.connect(node.inner, { database = database, timeout = TIMEOUT_SECONDS })
  if not conn then return nil end
  local result = fn(conn)
  conn:close()
  return result
end

--- Returns true if it has created all tables.
function Workload.create_tables(_, node)
  for _, database in ipairs(DATABASES) do
    if not with_connection(node, database, function(conn) return conn:script(SCHEMA) end) then
      return false
    end
  end
  return true
end

local function insert_rows(self, conn, confirmed, count)
  for _ = 1, count do
    self.last_id = self.last_id + 1
    local id, size = self.last_id, self.random:pick { 1, 1, 1, 1, 5000, 40000 }
    if not conn:execute("INSERT INTO t VALUES (?, ?)", { id, size }) then return end
    table.insert(confirmed, id)
  end
end

--- Inserts some rows into all databases at once.
function Workload:write(node)
  local count, tasks = self.random:pick { 1, 1, 2, 5, 12 }, {}
  for i, database in ipairs(DATABASES) do
    tasks[i] = dqlite.spawn(with_connection, node, database, function(conn)
      insert_rows(self, conn, self.confirmed[database], count)
    end)
  end
  for _, task in ipairs(tasks) do task:wait() end
end

--- Raises if a read succeeds but is stale, as that of a deposed leader could be.
function Workload:read(node)
  local database = self.random:pick(DATABASES)
  local confirmed = self.confirmed[database]
  local id = with_connection(node, database, function(conn)
    return conn:fetchval "SELECT coalesce(max(id), 0) FROM t"
  end)
  assert(not id or id >= (confirmed[#confirmed] or 0), "a read is stale")
end

-- Returns a node's own copy of a database as ",ID,ID,...,PADDING", or nil.
local function contents(node, database)
  local object = assert(dqlite.cluster(node.inner))
  local dump = object:node(node.inner):dump(database)
  object:close()
  local file = dump and source.open_dump(dump)
  if not file then return nil end
  local rows = file:select "SELECT (SELECT group_concat(id) FROM t), hex(v) FROM padding"
  file:close()
  return rows and (",%s,%s"):format(rows[1][1], rows[1][2])
end

--- True if all these nodes have the same data, which includes every confirmed write.
-- @treturn bool
-- @treturn string|nil what is wrong
function Workload:is_replicated(nodes)
  for _, database in ipairs(DATABASES) do
    local first = contents(nodes[1], database)
    for _, node in ipairs(nodes) do
      if not first or contents(node, database) ~= first then return false, "the copies differ" end
    end
    for _, id in ipairs(self.confirmed[database]) do
      if not first:find("," .. id .. ",", 1, true) then return false, "a confirmed row is lost" end
    end
  end
  return true
end

--- Creates a workload.
return function(random)
  local confirmed = {} -- [database]: the ids of the rows, in order
  for _, database in ipairs(DATABASES) do confirmed[database] = {} end
  return setmetatable({ random = random, confirmed = confirmed, last_id = 0 }, Workload)
end
