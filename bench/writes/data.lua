-- The test data. A write stores 100 bytes under one of 10,000 keys, or increments a counter.
local data = { KEYS = 10000 }

local FILLER = ("0123456789"):rep(9)

--- Creates and fills the tables in SQLite or PostgreSQL. The caller replaces $options.
data.SCHEMA = ([[
  CREATE TABLE kv (k text PRIMARY KEY, v text) $options;
  CREATE TABLE counters (id integer PRIMARY KEY, n integer);
  WITH RECURSIVE ids (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < %d)
  INSERT INTO counters SELECT id, 0 FROM ids;
  INSERT INTO kv SELECT 'key' || (1000000 + id), '0000000000%s' FROM counters]]):format(
  data.KEYS, FILLER)

--- For verified.lua: each transaction adds 1 to a counter.
data.INVARIANTS = { count = "SELECT sum(n) FROM counters" }

--- Keeps a server busy for a time that is proportional to its parameter.
data.REPORT = "SELECT sum(a.id % b.id) FROM counters AS a, counters AS b WHERE a.id <= $1"

--- Returns the id of any row, or of one of the first `rows`.
function data.random_id(rows)
  return math.random(rows or data.KEYS)
end

function data.random_key()
  return "key" .. 1000000 + data.random_id()
end

--- Values differ, because SQLite writes no page for an update that changes nothing.
function data.random_value()
  return ("%010d"):format(math.random(1000000000)) .. FILLER
end

return data
