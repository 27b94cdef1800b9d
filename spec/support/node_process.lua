-- lua node_process.lua DIR ADDRESS [ID [LATENCY [ENTRIES [BIND]]]]
--
-- A node in its own process. It prints "ready ADDRESS", with the real port in place of port 0,
-- once it serves clients, and stops when its standard input ends. LATENCY is in seconds. BIND is
-- the address to listen on if it differs from ADDRESS. If the node cannot start or stop, the exit
-- status is 1 and the error is on standard error; after a clean stop, it prints "stopped". If
-- ENTRIES is a number, it takes a snapshot after that many log entries, and keeps as many.

local node = require "dqlite.node"

local function fail(err)
  io.stderr:write("node_process: ", tostring(err), "\n")
  os.exit(1)
end

local dir, address, id, bind = arg[1], arg[2], arg[3], arg[6]
local latency, entries = tonumber(arg[4] or ""), tonumber(arg[5] or "")
if not address then fail "usage: node_process.lua DIR ADDRESS [ID [LATENCY [ENTRIES [BIND]]]]" end

local server, err = node.new {
  dir = dir,
  address = address,
  id = id,
  latency = latency,
  bind_address = bind,
  memory_limit = tonumber(os.getenv "DQLITE_MEMORY_LIMIT" or ""),
  extensions = { os.getenv "DQLITE_EXTENSIONS" },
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
print "stopped"
