-- lua node_process.lua DIR ADDRESS [ID [LATENCY [BIND]]]
--
-- A node in its own process. It prints "ready ADDRESS", with the real port in place of port 0,
-- once it serves clients, and stops when its standard input ends. LATENCY is in seconds. BIND is
-- the address to listen on if it differs from ADDRESS. If the node cannot start or stop, the exit
-- status is 1 and the error is on standard error. SNAPSHOT_ENTRIES=n makes a snapshot every n
-- entries, and keeps as many. With REPORT_STOP=1, it prints "stopped" after a clean stop.

local node = require "dqlite.node"

local function fail(err)
  io.stderr:write("node_process: ", tostring(err), "\n")
  os.exit(1)
end

local dir, address, id, latency, bind = arg[1], arg[2], arg[3], tonumber(arg[4]), arg[5]
if not address then fail "usage: lua node_process.lua DIR ADDRESS [ID [LATENCY [BIND]]]" end

local entries = tonumber(os.getenv "SNAPSHOT_ENTRIES" or "")
local server, err = node.new {
  dir = dir,
  address = address,
  id = id,
  latency = latency,
  bind_address = bind,
  snapshot = entries and { threshold = entries, trailing = entries },
}
if not server then fail(err) end

local ok
ok, err = server:start()
if not ok then fail(err) end

io.stdout:write("ready ", server.address, "\n")
io.stdout:flush()
while io.read(4096) do end

ok, err = server:stop()
if not ok then fail(err) end
if os.getenv "REPORT_STOP" then print "stopped" end
