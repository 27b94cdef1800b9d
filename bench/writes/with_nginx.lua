-- Takes one sample of a load on a dictionary, using wrk and an nginx with two workers.
local nginx = require "spec.support.nginx"
local systems = require "bench.writes.systems"
local usage = require "bench.support.usage"
local wrk = require "bench.support.wrk"

local HTTP = [[
  keepalive_requests 1000000000;
  init_by_lua_block { package.path, package.cpath = %q .. package.path, %q }]]

local DICT = [[
  math.randomseed(ngx.worker.pid())
  return assert(require "dqlite".create_pool { "%s" }):dict "bench"]]

local LOCATION = [[
  local data, dict = require "bench.writes.data", require "bench_dict"
  assert(%s)
  ngx.print "ok"]]

local CALLS = {
  set = "dict:set(data.random_key(), data.random_value())",
  incr = "dict:incr('counter' .. data.random_id(), 1, 0)",
}

local function start_nginx(cluster, operation)
  local path, cpath = systems.lua_variables(cluster.system.tree, "luajit"):match "'(.-);'.*'(.-)'"
  return nginx.start {
    workers = 2,
    listen = { "reuseport" },
    http = HTTP:format(path, cpath),
    lua = { bench_dict = DICT:format(table.concat(cluster.addresses, '", "')) },
    locations = { ["= /write"] = LOCATION:format(CALLS[operation]) },
    error_log_level = "error",
  }
end

return function(cluster, load, seconds)
  local server = start_nginx(cluster, load.operation)
  assert(assert(server:get "/write").status == 200, server:log()) -- creates the table
  local read_meter = usage.start_meter(cluster.members, cluster.disk)
  local sample = wrk(server.address,
    { location = "write", keys = 1, connections = load.writers, seconds = seconds })
  sample.cpu, sample.memory, sample.flushes = read_meter()
  sample.last_error = table.remove(server:errors())
  server:stop()
  return sample
end
