-- Stores notes that survive the loss of a machine. Run it in three terminals, with the arguments 1,
-- 2 and 3:
--
--     lua5.4 examples/notes.lua 1
--
-- Each line you type is saved as a note. An empty line lists all notes, and "crash" kills the
-- program. The other two keep working, and when you restart the program, it has all the notes. To
-- run it on three real machines, change the addresses.
local dqlite = require "dqlite"

local number, port = tonumber(arg[1]), tonumber(arg[2] or 9100)
if not number then return print "Run this three times, with the arguments 1, 2 and 3." end

io.stdout:setvbuf "line" -- otherwise LuaJIT buffers output that does not go to a terminal

local members = {}
for i = 1, 3 do members[i] = "127.0.0.1:" .. port + i end

local app = assert(require "dqlite.app".new {
  dir = (arg[3] or "/tmp/notes") .. "-" .. number,
  address = members[number],
  members = members,
})

local function say(...)
  print(("  machine %d %s"):format(number, string.format(...)))
end

say "is waiting for the others"
local pool = assert(app:pool "notes")
assert(pool:execute "CREATE TABLE IF NOT EXISTS notes (text TEXT PRIMARY KEY, machine INTEGER)")
say "is ready"

for line in io.lines() do
  if line == "crash" then
    say "is crashing"
    os.execute(("kill -9 %d $PPID"):format(app:status().pid)) -- the node and this program
  elseif line == "" then
    local notes = assert(pool:fetch "SELECT text FROM notes ORDER BY rowid")
    say("has %d notes:", #notes)
    for _, note in ipairs(notes) do print("    " .. note.text) end
  else
    -- inserting a note twice is harmless, so the pool may retry after a failover
    assert(pool:execute("INSERT OR IGNORE INTO notes VALUES (?, ?)", { line, number },
      dqlite.options { idempotent = true }))
    say("saved \"%s\"", line)
  end
end

pool:close()
app:close()
