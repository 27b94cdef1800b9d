-- Writes a row in a transaction, and fetches it in three shapes.
--
--     lua5.4 examples/quickstart.lua                      uses a temporary database
--     lua5.4 examples/quickstart.lua 10.0.0.1:9001 shop   adds a table to one of yours
local dqlite = require "dqlite"

local function open(address, database)
  if not address then return dqlite.temporary() end
  assert(database, "give the database's exact name after the address")
  return dqlite.connect(address, { database = database })
end

local db = assert(open(...)):strict() -- raises errors instead of returning them

db:transaction(function(tx)
  tx:execute "CREATE TABLE IF NOT EXISTS greetings (id INTEGER PRIMARY KEY, text TEXT)"
  tx:execute("INSERT INTO greetings (text) VALUES (?)", { "hello" })
end)

for _, row in ipairs(db:fetch "SELECT id, text FROM greetings") do print(row.id, row.text) end
print("by position", db:fetchall("SELECT id, text FROM greetings")[1][2])
print("one value", db:fetchval "SELECT count(*) FROM greetings")
db:close()
