-- The client for lua-dqlite. All writers of a process share one pool. It has default options,
-- unless the name of the operation ends in "+options".
local data = require "bench.writes.data"
local dqlite = require "dqlite"
local tpcb = require "bench.writes.tpcb"

local client = {}

local PUT = "INSERT INTO kv VALUES (?, ?) ON CONFLICT (k) DO UPDATE SET v = excluded.v"
local GET = "SELECT v FROM kv WHERE k = ?"
local GET_COUNTER = "SELECT n FROM counters WHERE id = ?"

-- The limits are never reached, so only the cost of having the options is measured.
local OPTIONS = { on_event = function() end, acquire_timeout = 10, backlog = 10000 }

local function increment(conn, id)
  local n, err = conn:fetchval(GET_COUNTER, id)
  if not n then return nil, err end
  return conn:execute("UPDATE counters SET n = ? WHERE id = ?", { n + 1, id })
end

-- Starts over if another writer has changed the counter since it was read.
local function increment_optimistically(pool, id)
  local n, err = pool:fetchval(GET_COUNTER, id)
  if not n then return nil, err end
  local done, failure = pool:atomic {
    { "UPDATE counters SET n = ? WHERE id = ? AND n = ?", n + 1, id, n, required = true },
  }
  if done or failure.name ~= "DQLITE_CONSTRAINT_REQUIRED" then return done, failure end
  return increment_optimistically(pool, id)
end

local function run_each(conn)
  for _, entry in ipairs(tpcb.random_statements()) do
    local method = entry[1]:find "^SELECT" and conn.fetch or conn.execute
    local result, err = method(conn, table.unpack(entry))
    if not result then return nil, err end
  end
  return true
end

local OPERATIONS = {
  put = function(pool) return pool:execute(PUT, { data.random_key(), data.random_value() }) end,
  get = function(pool) return pool:fetchval(GET, data.random_key()) end,
  report = function(pool, rows) return pool:fetchval(data.REPORT, rows) end,
  transaction = function(pool, rows)
    return pool:transaction(function(conn) return increment(conn, data.random_id(rows)) end)
  end,
  optimistic = function(pool, rows) return increment_optimistically(pool, data.random_id(rows)) end,
  tpcb_transaction = function(pool) return pool:transaction(run_each) end,
  tpcb_atomic = function(pool) return pool:atomic(tpcb.random_statements()) end,
}

function OPERATIONS.mix(pool, percent)
  return OPERATIONS[math.random(100) <= percent and "put" or "get"](pool)
end

function client.run(operation, addresses, writers, work)
  local options = operation.has_options and OPTIONS or { database = operation.database }
  dqlite.run(function()
    local pool, tasks = assert(dqlite.create_pool(addresses, options)), {}
    local function write() return OPERATIONS[operation.name](pool, operation.number) end
    assert(pool:fetchval "SELECT 1") -- finds the leader
    for i = 1, writers do tasks[i] = dqlite.spawn(work, write) end
    for _, task in ipairs(tasks) do task:wait() end
  end)
end

return client
