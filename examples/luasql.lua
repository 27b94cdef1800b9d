-- A program written for LuaSQL and SQLite that now uses dqlite. It fills a table, reads it with a
-- cursor, and transfers points in transactions. Only one line had to change. The original was:
--    local env = require "luasql.sqlite3".sqlite3()
-- Starts its own node in a temporary directory.
local dir = os.tmpname()
os.remove(dir) -- tmpname has created a file; the node needs a directory
local node = assert(require "dqlite.node".new { dir = dir, address = "127.0.0.1:0" })
assert(node:start())

-- This is the changed line.
local env = require "dqlite.luasql".dqlite(node.address)

local conn = assert(env:connect "people.db")

assert(conn:execute [[
  CREATE TABLE people (
    name VARCHAR(50) PRIMARY KEY,
    town VARCHAR(50),
    points INTEGER
  )]])

for _, person in ipairs {
  { "Aoife O'Brien", "Galway", 30 },
  { "Jorge Lima", "Recife", 20 },
  { "Mei Tanaka", nil, 10 },
} do
  local name, town, points = person[1], person[2], person[3]
  assert(conn:execute(("INSERT INTO people VALUES ('%s', %s, %d)"):format(conn:escape(name),
    town and "'" .. conn:escape(town) .. "'" or "NULL", points)))
end

local function show()
  local cur = assert(conn:execute "SELECT name, town, points FROM people ORDER BY name")
  local row = cur:fetch({}, "a")
  while row do
    print(("%-14s %-8s %d"):format(row.name, row.town or "-", row.points))
    row = cur:fetch(row, "a") -- reuses the table
  end -- the cursor closes itself after the last row
end

show()

local function transfer(points, from, to)
  local taken = assert(conn:execute(("UPDATE people SET points = points - %d WHERE name = '%s'")
    :format(points, conn:escape(from))))
  local given = assert(conn:execute(("UPDATE people SET points = points + %d WHERE name = '%s'")
    :format(points, conn:escape(to))))
  if taken == 1 and given == 1 then return conn:commit() end
  assert(conn:rollback())
  return nil, "no such person"
end

conn:setautocommit(false)
print("transfer", transfer(5, "Aoife O'Brien", "Mei Tanaka"))
print("transfer", transfer(5, "Jorge Lima", "Nobody"))
conn:setautocommit(true)

show()
local _, err = conn:execute "SELECT name FROM nobody"
print(err)

conn:close()
env:close()
node:stop()
os.execute("rm -r '" .. dir .. "'")
