-- The client for lua-dqlite. All writers of a process share one pool with default options.
local data = require "bench.writes.data"
local dqlite = require "dqlite"
local tpcb = require "bench.writes.tpcb"

local client = {}

local PUT = "INSERT INTO kv VALUES (?, ?) ON CONFLICT (k) DO UPDATE SET v = excluded.v"

local function increment(conn)
  local id = data.random_id()
  local n, err = conn:fetchval("SELECT n FROM counters WHERE id = ?", id)
  if not n then return nil, err end
  return conn:execute("UPDATE counters SET n = ? WHERE id = ?", n + 1, id)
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
  put = function(pool) return pool:execute(PUT, data.random_key(), data.random_value()) end,
  transaction = function(pool) return pool:transaction(increment) end,
  tpcb_transaction = function(pool) return pool:transaction(run_each) end,
  tpcb_atomic = function(pool) return pool:atomic(tpcb.random_statements()) end,
}

function client.run(operation, addresses, writers, work)
  dqlite.run(function()
    local pool, tasks = assert(dqlite.create_pool(addresses)), {}
    local function write() return OPERATIONS[operation](pool) end
    assert(pool:fetchval "SELECT 1") -- finds the leader
    for i = 1, writers do tasks[i] = dqlite.spawn(work, write) end
    for _, task in ipairs(tasks) do task:wait() end
  end)
end

return client
