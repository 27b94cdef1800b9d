-- Loading the library, and starting a server.
local data = require "bench.wide.data"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local http = require "socket.http"
local place = require "bench.wide.place"
local ports = require "spec.support.ports"
local quote = require "spec.support.subprocess".quote
local servers = require "bench.wide.servers"
local use = require "bench.wide.use"
local uv = require "luv"

local each, shell = use.each, place.shell

-- ---- programs ----

-- Programs that make one query, as formats for the server's port
local OURS = "assert(require 'dqlite'.connect('127.0.0.1:%d', { database = 'shop' })"
  .. ":fetchval 'SELECT 1')"
local LIBPQ = "assert(require 'luasql.postgres'.postgres()"
  .. ":connect('host=127.0.0.1 port=%d user=postgres sslmode=disable'):execute 'SELECT 1')"
local PGMOON = "local pg = require 'pgmoon'.new { port = %d, user = 'postgres',"
  .. " database = 'postgres' } assert(pg:connect() and pg:query 'SELECT 1') pg:disconnect()"

local MEMORY = "local before = collectgarbage 'count' require '%s' collectgarbage()"
  .. " print(collectgarbage 'count' - before)"

---@param side bench.wide.Side
---@return bench.wide.Side?
local function if_pgmoon(side)
  return servers.has_pgmoon and side or nil
end

---@param program string
---@return bench.wide.Side
local function script(program)
  return each(function(_, _, server)
    return shell("lua5.4 -e %s", quote(program:format(server and server.port)))
  end)
end

---@param module string
---@return bench.wide.Side
local function memory(module)
  return function() return assert(tonumber(shell("lua5.4 -e %s", quote(MEMORY:format(module))))) end
end

local compile_host = use.lazy(function()
  local build = quote(place.tree .. "/build/lua5.4")
  return shell("cc -O2 -o host %s -I%s %s/libluadqlite.a $(pkg-config --cflags --libs lua5.4)"
    .. " -lm -pthread", quote(uv.cwd() .. "/bench/wide/host.c"), build, build)
end)

---@param program string
---@return bench.wide.Side
local function hosted(program)
  return function(_, count, server)
    shell("./host %d %s", count, quote(program:format(server.port)))
  end
end

-- ---- servers ----

local temporary = each(function()
  local pool <close> = assert(dqlite.temporary())
  return pool:execute("CREATE TABLE sink " .. data.ITEM)
    and pool:execute(data.PUT, { data.item(1) })
end)

local createdb = each(function()
  local server = servers.postgresql()
  assert(server.conn:execute "CREATE DATABASE temporary")
  local conn = assert(servers.connect_libpq(server.port, "temporary"))
  assert(conn:execute("CREATE TABLE sink " .. data.ITEM))
  assert(conn:execute(data.INSERT:format(data.item(1))) and conn:close())
  return server.conn:execute "DROP DATABASE temporary"
end)

---@type bench.wide.Server
local started

local function stop()
  if started.conn then started.conn:close() end
  started.process:stop "INT"
end

local function start_etcd()
  local port = ports.free()
  started = servers.start(("etcd --data-dir %s --listen-client-urls http://127.0.0.1:%d"
    .. " --advertise-client-urls http://127.0.0.1:%d --listen-peer-urls http://127.0.0.1:%d")
    :format(place.path "new", port, port, ports.free()), port)
  eventually("etcd responds", function()
    local _, status = http.request("http://" .. started.address .. "/v3/kv/range", '{"key":"YQ=="}')
    return status == 200
  end)
end

local START = { ours = servers.start_node, postgres = servers.start_postgresql }
local port_of = {}

---@param _ nil
---@param side string
local function fill_once(_, side)
  if port_of[side] then return end
  port_of[side] = ports.free()
  started = servers.fill(START[side]("old-" .. side, port_of[side]))
  stop()
end

---@param side string
---@return bench.wide.Side
local function restart(side)
  return function()
    started = START[side]("old-" .. side, port_of[side])
    assert(started.count "items" == data.ROWS)
  end
end

---@type bench.wide.Use[]
return {
  { title = 'a process that requires "dqlite"', per = "call", count = 5, is_standalone = true,
    ours = script "require 'dqlite'",
    peers = { pgmoon = if_pgmoon(script "require 'pgmoon' require 'socket'") } },
  { title = 'memory after require "dqlite"', per = "process", count = 1, measures = "kB",
    is_standalone = true, is_cold = true,
    ours = memory "dqlite", peers = { pgmoon = if_pgmoon(memory "pgmoon") } },
  { title = "a script that makes one query", per = "call", count = 5,
    ours = script(OURS), peers = { libpq = script(LIBPQ), pgmoon = if_pgmoon(script(PGMOON)) } },
  { title = "C host, a new state that makes one query", per = "call", count = 20,
    before = compile_host, ours = hosted(OURS), peers = { pgmoon = if_pgmoon(hosted(PGMOON)) } },
  { title = "dqlite.temporary, a table and a row", per = "call", count = 3, measures = "elapsed",
    is_standalone = true, ours = temporary, peers = { createdb = createdb } },
  { title = "a new node, until its first query", per = "call", count = 1, measures = "elapsed",
    is_standalone = true, is_cold = true, before = function() shell "rm -rf new" end, after = stop,
    ours = function() started = servers.start_node("new", ports.free()) end,
    peers = { etcd = start_etcd } },
  { title = "a restart with 15 MB, until the first query", per = "call", count = 1,
    measures = "elapsed", is_standalone = true, is_cold = true, before = fill_once, after = stop,
    ours = restart "ours", peers = { postgres = restart "postgres" } },
}
