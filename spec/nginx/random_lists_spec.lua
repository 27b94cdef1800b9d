-- spec/live/random_lists_spec.lua in an nginx worker, with a light thread for each list.
local cjson = require "cjson"
local comparison = require "spec.support.atomic.comparison"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local scratch = require "spec.support.scratch"
local servers = require "spec.support.atomic.servers"

local RUN = [[
  local comparison, server = require "spec.support.atomic.comparison", cjson.decode(%q)
  server.run_all = run_all
  comparison.run(server, comparison.ROUTES[%d], %d)]]

local function start_nginx(server)
  local paths = server.options.tls
  server.options.tls = paths and { cert = scratch.read(paths.cert), key = scratch.read(paths.key),
    server_name = paths.server_name }
  return nginx_cluster.start_inside({ addresses = function() return { server.address } end },
    { workers = 1, http = paths and ("lua_ssl_trusted_certificate %s;"):format(paths.ca) })
end

for _, kind in ipairs(servers.KINDS) do
  describe("random atomic lists in nginx, with #fts5, on " .. kind.name, function()
    local server, cluster, nginx

    lazy_setup(function()
      server, cluster = servers.start(kind)
      nginx = start_nginx(server)
    end)
    lazy_teardown(function()
      nginx_cluster.stop_all()
      cluster:stop()
    end)

    for seed = servers.FIRST_SEED, servers.LAST_SEED do
      for i, route in ipairs(comparison.ROUTES) do
        it(("agree with BEGIN and COMMIT through %s, SEED=%d"):format(route.name, seed), function()
          nginx_cluster.inside(nginx)(RUN:format(cjson.encode(server), i, seed))
          assert.same({}, nginx:errors())
        end)
      end
    end
  end)
end
