-- Keeps notes that survive the loss of a machine. Run it in three terminals, with the numbers 1, 2
-- and 3:
--
--     lua5.4 examples/notes.lua 1
--
-- Each line that you type is saved as a note. An empty line shows all notes. "crash" kills the
-- program. The other two go on, and when you start the program again, it
-- has all notes. To run it on three real machines, change the addresses.
local number, port = tonumber(arg[1]), tonumber(arg[2] or 9100)
if not number then return print "Run this three times, with the numbers 1, 2 and 3." end

io.stdout:setvbuf "line" -- LuaJIT would keep the lines back if they do not go to a terminal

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

say "waits for the others"
local pool = assert(app:pool "notes")
assert(pool:execute "CREATE TABLE IF NOT EXISTS notes (text TEXT PRIMARY KEY, machine INTEGER)")
say "is ready"

for line in io.lines() do
  if line == "crash" then
    say "crashes"
    os.execute(("kill -9 %d $PPID"):format(app:status().pid)) -- the node, and this program
  elseif line == "" then
    local notes = assert(pool:fetch "SELECT text FROM notes ORDER BY rowid")
    say("has %d notes:", #notes)
    for _, note in ipairs(notes) do print("    " .. note.text) end
  else
    -- inserting a note twice does no harm, so the pool may try again if the leader is lost
    assert(pool:execute("INSERT OR IGNORE INTO notes VALUES (?, ?)", { line, number },
      { idempotent = true }))
    say("has saved \"%s\"", line)
  end
end

pool:close()
app:close()
