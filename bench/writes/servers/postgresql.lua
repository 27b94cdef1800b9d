-- Starts PostgreSQL with two standbys. Clients get the primary's address. A commit waits until one
-- standby has flushed it, which makes two of three copies, as with Raft.
local data = require "bench.writes.data"
local eventually = require "spec.support.eventually"
local machine = require "bench.support.machine"
local ports = require "spec.support.ports"
local subprocess = require "spec.support.subprocess"

-- With mmap, a server that is killed leaves nothing in /dev/shm.
local SERVER = "postgres -D %s -p %d -h 127.0.0.1 -k '' -c max_connections=%d"
  .. " -c dynamic_shared_memory_type=mmap -c synchronous_standby_names='ANY 1 (*)'"
local BACKUP = "pg_basebackup --no-sync -c fast -R -h 127.0.0.1 -U postgres -p %d -D %s"
local STANDBYS = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
local SPARE_CONNECTIONS = 100

local function run(command, ...)
  machine.output_of(machine.POSTGRESQL .. command:format(...))
end

local function psql(port, sql, database)
  return ("psql -X -At -h 127.0.0.1 -p %d -U postgres -d %s -c %s"):format(port,
    database or "postgres", subprocess.quote(sql))
end

local function await(port, sql, expected)
  eventually("PostgreSQL: " .. sql, function()
    return subprocess.output_of(psql(port, sql) .. " 2>&1") == expected .. "\n"
  end)
end

return function(sandbox, network, _, max_writers)
  local processes = {}
  local function serve(dir, port)
    local command = machine.POSTGRESQL .. SERVER:format(dir, port, max_writers + SPARE_CONNECTIONS)
    -- SIGINT requests a fast shutdown, which also frees the shared memory.
    processes[#processes + 1] = sandbox:start(command, "INT")
  end
  local port, primary = ports.free(), sandbox.dir .. "/primary"
  local peer_port = network:peer_port(port)
  run("initdb --no-sync --no-locale -U postgres -A trust %s", primary)
  serve(primary, port)
  await(port, "SELECT 1", "1")
  for i = 1, 2 do
    local standby = sandbox.dir .. "/standby" .. i
    run(BACKUP, peer_port, standby)
    serve(standby, ports.free())
  end
  await(port, STANDBYS, "2")
  machine.output_of(psql(port, data.SCHEMA:gsub("%$options", "") .. "; ANALYZE"))
  machine.output_of("sync -f " .. sandbox.dir) -- avoids writeback during a measurement
  return { "127.0.0.1:" .. port }, processes,
    function(...) return tonumber(machine.output_of(psql(port, ...))) end
end
