-- Runs three instances of examples/notes.lua, as if on three machines. They form a cluster, the
-- leader crashes, the others take over, and the failed machine rejoins.
local dqlite = require "dqlite"

local port = tonumber(os.getenv "PORT" or 9100) -- the machines use the next three ports
local dir = os.tmpname() -- the prefix of their data directories

io.stdout:setvbuf "line"
local machines, addresses = {}, {}
for i = 1, 3 do addresses[i] = "127.0.0.1:" .. port + i end

-- An app refuses an untested libdqlite unless DQLITE_GUARD is set, but these notes have no value.
local node = require "dqlite.node"
local is_guarded = node.features.statement_timeout -- which only the guard enforces
if not is_guarded then
  print(("libdqlite %s is untested, or the guard is off. This demo therefore runs unguarded, and\n"
    .. "its failover takes seconds. For real data, run `make libdqlite`.\n"):format(node.version))
end

local function start(i)
  local command = ("exec env DQLITE_GUARD=%s '%s' examples/notes.lua %d %d %s"):format(
    is_guarded and node.version or "0", arg[-1], i, port, dir)
  machines[i] = io.popen(command, "w")
end

local function type_at(i, line)
  machines[i]:write(line, "\n")
  machines[i]:flush()
end

-- os.time has a resolution of only one second.
local function now()
  local date = assert(io.popen "date +%s.%N")
  local seconds = date:read "*n"
  date:close()
  return seconds
end

local cluster = assert(dqlite.cluster(addresses, { database = "notes" }))

local function wait_for(what, is_there)
  local deadline = os.time() + 30
  while not is_there() do
    assert(os.time() < deadline, "timed out waiting for " .. what)
    os.execute "sleep 0.01"
  end
end

local function wait_for_members()
  wait_for("three voters", function() return cluster:health().answering == 3 end)
end

local function wait_for_notes(count)
  wait_for(count .. " notes", function()
    local conn = cluster:connect()
    local found = conn and conn:fetchval "SELECT count(*) FROM notes"
    if conn then conn:close() end
    return found == count
  end)
end

print "Starting three machines, in any order:"
for _, i in ipairs { 3, 1, 2 } do start(i) end
wait_for_members()

print "\nAny machine can write:"
for i = 1, 3 do
  type_at(i, ("a note from machine %d"):format(i))
  wait_for_notes(i)
end

local leader = assert(cluster:leader()).address:match "%d+$" - port
local other = leader % 3 + 1
print(("\nFailover: the leader (machine %d) crashes, and machine %d keeps writing:")
  :format(leader, other))
local crashed = now()
type_at(leader, "crash")
machines[leader]:close()
type_at(other, "nothing is lost")
wait_for_notes(4)
local waited = now() - crashed

print(("\nMachine %d rejoins and sees all the notes:"):format(leader))
start(leader)
type_at(leader, "")
wait_for_members()

for i = 1, 3 do machines[i]:close() end
os.execute(("rm -r %s %s-[123]"):format(dir, dir))

print(("\nDuring the failover, writes paused for %.2f s. No notes were lost."):format(waited))
