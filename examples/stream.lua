-- Reads 100,000 rows one at a time. `rows` holds only one frame (about 4 KiB) in memory, whereas
-- `fetchall` holds the entire result. If you leave the loop early, the next call stops the query.
local dqlite = require "dqlite"

local ROWS = 100000
local SQL = [[
  WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < ?)
  SELECT n, 'row ' || n AS text FROM numbers]]

local pool = assert(dqlite.temporary())
local conn = assert(pool:acquire())

-- Returns Lua's memory use in KB, not counting garbage.
local function memory()
  collectgarbage()
  return collectgarbage "count"
end

-- The iterator raises errors. To handle them, wrap the loop in pcall.
local before = memory()
local most, n, sum = before, 0, 0
-- Two options for speed: `arrays` returns rows indexed by position, and `reuse` uses one table for
-- all rows, so you cannot keep them. By default, each row is a new table keyed by column name.
for row in conn:rows(SQL, { ROWS }, dqlite.options { arrays = true, reuse = true }) do
  n, sum = n + 1, sum + row[1]
  if n % 5000 == 0 then most = math.max(most, memory()) end
end
print(("rows: read %d, the sum is %.0f"):format(n, sum))
print(("rows: %.0f KB before, at most %.0f KB more while reading"):format(before, most - before))
assert(most - before < 1024, "memory use has grown")

local list = assert(conn:fetchall(SQL, { ROWS }))
print(("fetchall: %.0f KB more for %d rows"):format(memory() - before, #list))

for row in conn:rows(SQL, { ROWS }) do
  print("by name", row.n, row.text)
  if row.n == 3 then break end
end
print("after the break", assert(conn:fetchval "SELECT 'the connection still works'"))

conn:release()
pool:close()
