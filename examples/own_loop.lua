-- A program with its own event loop, without luv. It computes primes in small steps, and between
-- steps it lets three dqlite coroutines write concurrently.
local dqlite = require "dqlite"

local host = dqlite.host.new()

local function count(pool, name)
  for n = 1, 10 do
    assert(pool:execute("INSERT INTO counts VALUES (?, ?)", { name, n }))
  end
end

host:spawn(function()
  local pool = assert(dqlite.temporary { max_size = 3 })
  assert(pool:execute "CREATE TABLE counts (name TEXT, n INTEGER)")
  local tasks = {}
  for i, name in ipairs { "one", "two", "three" } do tasks[i] = host:spawn(count, pool, name) end
  for _, task in ipairs(tasks) do task:wait() end
  local rows = assert(pool:fetch "SELECT name, count(*) AS n FROM counts GROUP BY 1 ORDER BY 1")
  for _, row in ipairs(rows) do print(row.name, row.n) end
  pool:close()
end)

-- The program's own work: finds the primes below a thousand.
local primes, candidate = {}, 2

local function work()
  for _, prime in ipairs(primes) do
    if candidate % prime == 0 then
      candidate = candidate + 1
      return
    end
  end
  primes[#primes + 1], candidate = candidate, candidate + 1
end

-- While there is work to do, the loop never blocks. After that, it waits until dqlite can make
-- progress. A program that has its own descriptors would poll them together with those from
-- host:descriptors().
local more = true
while more or candidate < 1000 do
  if candidate < 1000 then
    work()
    more = host:step()
  else
    more = host:step(host:wait())
  end
end
print(#primes .. " primes")
