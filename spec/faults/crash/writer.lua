-- lua writer.lua DATABASE FIRST_ID ADDRESS...: inserts rows until it is killed, and prints the id
-- of each once that is confirmed. The value of a row follows from its id (rig.lua).
local dqlite = require "dqlite"

local database, first = arg[1], tonumber(arg[2])
local pool = assert(dqlite.create_pool({ table.unpack(arg, 3) },
  { database = database, min_size = 0, timeout = 3 }))
io.stdout:setvbuf "line"
for id = first, math.huge do
  local done = pool:execute("INSERT INTO t VALUES (?1, printf('row %d.', ?1))", id)
  if done then io.write(id, "\n") end
  dqlite.sleep(done and 0.004 or 0.05)
end
