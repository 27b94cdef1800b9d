-- Uses dqlite under Copas, with the adapter in examples/adapters. Coroutines started with
-- copas.addthread share a connection pool with a Copas server, which a client queries.
-- Runs in LuaJIT, from the repository root. With Copas 4, it also runs in Lua 5.4.
local adapter = require "examples.adapters.copas"
local copas = require "copas"
local dqlite = require "dqlite"
local socket = require "socket"

local TASKS, CONNECTIONS, QUERIES = 20, 4, 10

-- Starts a server that returns the square of a number, computed by the database.
local function serve_squares(pool)
  local listener = assert(socket.bind("127.0.0.1", 0))
  copas.addserver(listener, function(client)
    local number = copas.receive(client)
    local square = assert(pool:fetchval("SELECT ? * ?", { tonumber(number), tonumber(number) }))
    copas.send(client, square .. "\n")
    client:close()
  end)
  return select(2, listener:getsockname())
end

local function ask_for_square(port, number)
  local client = socket.tcp()
  assert(copas.connect(client, "127.0.0.1", port))
  copas.send(client, number .. "\n")
  local answer = assert(copas.receive(client))
  client:close()
  return answer
end

local busy, most = 0, 0 -- active coroutines: the current and the peak number

local function multiply(pool, i)
  busy = busy + 1
  most = math.max(most, busy)
  local sum = 0
  for k = 1, QUERIES do
    local product = assert(pool:fetchval("SELECT ? * ?", { i, k }))
    sum = sum + product
  end
  busy = busy - 1
  return sum
end

adapter.run(function()
  local pool = assert(dqlite.temporary { loop = adapter, max_size = CONNECTIONS })
  local port = serve_squares(pool)
  local sum, done, all_done = 0, 0, adapter.cond()
  for i = 1, TASKS do
    copas.addthread(function()
      local part = multiply(pool, i)
      sum, done = sum + part, done + 1
      if done == TASKS then all_done:signal() end
    end)
  end
  print("the square of 12 is " .. ask_for_square(port, 12))
  all_done:wait()
  print(("%d queries by %d coroutines, up to %d at a time"):format(
    TASKS * QUERIES, TASKS, most))
  print("the sum is " .. sum)
  pool:close()
end)
