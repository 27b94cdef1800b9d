-- The servers. Each starts when a use first needs it, and flushes every commit.
local connect_to_redis = require "bench.wide.redis"
local data = require "bench.wide.data"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local luasql = require "bench.wide.luasql"
local machine = require "bench.support.machine"
local place = require "bench.wide.place"
local ports = require "spec.support.ports"
local socket = require "socket"
local use = require "bench.wide.use"
local uv = require "luv"

---@class bench.wide.Server
---@field process? table from spec.support.leashed
---@field port? integer
---@field address? string
---@field conn? any
---@field pool? dqlite.Pool
---@field options? table for connections to a node
---@field tls_conn? table
---@field pgmoon? table
---@field count? fun(name: string): integer? the rows of a table
---@field empty? fun() empties the tables `sink` and `bulk`

---@class bench.wide.servers
local servers = {}

servers.has_pgmoon = package.searchpath("pgmoon", package.path) ~= nil

--- Starts a program, and waits until it listens.
---@param command string
---@param port integer
---@param signal? string stops it
---@return bench.wide.Server
function servers.start(command, port, signal)
  local process = place.sandbox:start(command, signal)
  eventually("it listens: " .. command, function()
    if not process:is_running() then error(select(2, process:output())) end
    local tcp = socket.connect("127.0.0.1", port)
    return tcp and tcp:close()
  end)
  return { process = process, port = port, address = "127.0.0.1:" .. port }
end

--- Creates and fills the tables.
---@param server bench.wide.Server
---@return bench.wide.Server
function servers.fill(server)
  for _, sql in ipairs(data.schema()) do assert(server.conn:execute(sql)) end
  return server
end

local certificates = use.lazy(function()
  place.shell("%s certificates tls --name db.example && chmod 600 tls/*", place.luadqlite())
  return { ca = place.path "tls/ca.pem", cert = place.path "tls/cluster.pem",
    key = place.path "tls/cluster.key", server_name = "db.example" }
end)

-- ---- nodes ----

local TLS_FLAGS = " --tls-ca $ca --tls-cert $cert --tls-key $key --tls-server-name $server_name"

---@param name string of its directory
---@param port integer
---@param tls? table
---@return bench.wide.Server
function servers.start_node(name, port, tls)
  local flags = tls and TLS_FLAGS:gsub("%$([%a_]+)", tls) or ""
  local server = servers.start(("%s node --dir %s --address 127.0.0.1:%d%s"):format(
    place.luadqlite(), place.path(name), port, flags), port)
  server.options = { database = "shop", tls = tls }
  eventually("the node responds", function()
    server.conn = dqlite.connect(server.address, server.options)
    return server.conn and server.conn:fetchval "SELECT 1"
  end)
  function server.count(table_name)
    return server.conn:fetchval("SELECT count(*) FROM " .. table_name)
  end
  function server.empty() -- a connection that has deleted much commits more slowly afterwards
    local conn <close> = assert(dqlite.connect(server.address, server.options))
    assert(conn:script "DELETE FROM sink; DELETE FROM bulk")
  end
  return server
end

servers.node = use.lazy(function()
  local server = servers.fill(servers.start_node("node", ports.free()))
  server.pool = assert(dqlite.create_pool(server.address, server.options))
  return server
end)

servers.tls_node = use.lazy(function()
  return servers.fill(servers.start_node("tls-node", ports.free(), certificates()))
end)

-- ---- peers ----

local POSTGRES = "postgres -D %s -p %d -h 127.0.0.1 -k '' -c dynamic_shared_memory_type=mmap"
  .. " -c autovacuum=off -c jit=off -c max_parallel_workers_per_gather=0 -c ssl=on"
  .. " -c ssl_cert_file=%s -c ssl_key_file=%s"

---@param server bench.wide.Server
local function count_with_luasql(server)
  function server.count(name)
    return math.tointeger(luasql.fetch(server.conn, "SELECT count(*) AS n FROM " .. name)[1].n)
  end
end

--- Returns a connection string for PostgreSQL.
---@param port integer?
---@param database? string
---@param has_tls? boolean
---@return string
function servers.conninfo(port, database, has_tls)
  return ("host=127.0.0.1 port=%d user=postgres dbname=%s sslmode=%s"):format(port,
    database or "postgres", has_tls and "require" or "disable")
end

--- Takes the arguments of `conninfo`.
---@return table? conn
function servers.connect_libpq(...)
  return require "luasql.postgres".postgres():connect(servers.conninfo(...))
end

---@param name string of its directory
---@param port integer
---@return bench.wide.Server
function servers.start_postgresql(name, port)
  local dir, tls = place.path(name), certificates()
  if not uv.fs_stat(dir) then
    place.shell("%sinitdb --no-sync --no-locale -E UTF8 -U postgres -A trust %s",
      machine.POSTGRESQL, dir)
  end
  local command = machine.POSTGRESQL .. POSTGRES:format(dir, port, tls.cert, tls.key)
  local server = servers.start(command, port, "INT")
  server.conn = eventually("PostgreSQL responds", function() return servers.connect_libpq(port) end)
  count_with_luasql(server)
  function server.empty() assert(server.conn:execute "TRUNCATE sink, bulk") end
  return server
end

servers.postgresql = use.lazy(function()
  local server = servers.fill(servers.start_postgresql("postgresql", ports.free()))
  assert(server.conn:execute "VACUUM ANALYZE")
  server.tls_conn = assert(servers.connect_libpq(server.port, nil, true))
  assert(server.conn:execute(luasql.PREPARE) and server.tls_conn:execute(luasql.PREPARE))
  if servers.has_pgmoon then
    server.pgmoon =
      require "pgmoon".new { port = server.port, user = "postgres", database = "postgres" }
    assert(server.pgmoon:connect() and server.pgmoon:query(luasql.PREPARE))
  end
  return server
end)

servers.redis = use.lazy(function()
  local port = ports.free()
  local server = servers.start(("redis-server --port %d --bind 127.0.0.1 --dir %s --save ''"
    .. " --appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0")
    :format(port, place.sandbox.dir), port)
  server.conn = connect_to_redis(port)
  return server
end)

servers.sqlite = use.lazy(function()
  local conn = assert(require "luasql.sqlite3".sqlite3():connect(place.path "local.db"))
  conn:execute "PRAGMA journal_mode = WAL":close()
  local server = servers.fill { conn = conn }
  count_with_luasql(server)
  function server.empty()
    assert(conn:execute "DELETE FROM sink" and conn:execute "DELETE FROM bulk")
  end
  return server
end)

return servers
