--- Clients that keep a database open on one node while the cluster changes. Each function takes an
-- address, a database and a timeout, and returns a connection, or nil if the node refuses.
local dqlite = require "dqlite"

local ROWS = 4000 -- of 3 KB each, which is more than the buffers of a connection hold
local NUMBERS = ("WITH RECURSIVE n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT %d)")
  :format(ROWS)

local lingering = {}

--- Opens the database and does nothing. Followers allow that before libdqlite 1.18.2.
function lingering.idle(address, database, timeout)
  return (dqlite.connect(address, { database = database, direct = true, timeout = timeout }))
end

local function stall(conn, sql)
  if not conn then return nil end
  local has_begun, next_row, state = pcall(conn.rows, conn, sql)
  if not (has_begun and pcall(next_row, state)) then
    conn:close()
    return nil
  end
  return conn, function()
    local count = 1
    local has_ended = pcall(function()
      while next_row(state) do count = count + 1 end
    end)
    assert(not has_ended or count == ROWS, ("a result ended after %d rows"):format(count))
    return has_ended
  end
end

--- Reads the first row of a large result. Also returns a function that reads the rest, which
-- returns false after an error, and raises if rows are missing without one.
function lingering.reader(...)
  return stall(lingering.idle(...),
    NUMBERS .. " SELECT zeroblob(3000), (SELECT count(*) FROM sqlite_schema) FROM n")
end

--- Like `reader`, but holds the write lock.
function lingering.writer(...)
  local conn = lingering.idle(...)
  if conn then conn:script "BEGIN IMMEDIATE; CREATE TABLE uncommitted (v)" end
  return stall(conn, NUMBERS .. " SELECT zeroblob(3000) FROM n")
end

return lingering
