-- A hundred coroutines share a pool of eight connections. Each multiplies ten pairs of numbers on
-- the server. While one waits for a response, the others keep running.
local dqlite = require "dqlite"

local TASKS, CONNECTIONS, QUERIES = 100, 8, 10

local busy, most = 0, 0 -- active coroutines: the current and the peak number

-- Returns the sum of the products, and whether all of them were correct.
local function multiply(conn, i)
  busy = busy + 1
  most = math.max(most, busy)
  local sum, right = 0, true
  for k = 1, QUERIES do
    local product = assert(conn:fetchval("SELECT ? * ?", { i, k }))
    sum, right = sum + product, right and product == i * k
  end
  busy = busy - 1
  return sum, right
end

local sum, right = dqlite.run(function()
  local pool = assert(dqlite.temporary { max_size = CONNECTIONS })
  local tasks = {}
  for i = 1, TASKS do
    tasks[i] = dqlite.spawn(function()
      return pool:with(function(conn) return multiply(conn, i) end)
    end)
  end
  local total, all_right = 0, true
  for i = 1, TASKS do
    local part, good = tasks[i]:wait()
    total, all_right = total + part, all_right and good
  end
  pool:close()
  return total, all_right
end)

print(("%d queries by %d coroutines, up to %d at a time"):format(
  TASKS * QUERIES, TASKS, most))
print(("the sum is %d, all correct: %s"):format(sum, tostring(right)))
