-- spec/live/pool/many_callers_spec.lua in an nginx worker, with a light thread for each caller.
local callers = require "spec.support.matrix.callers"
local cjson = require "cjson"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local servers = require "spec.support.atomic.servers"

local RUN = [[
  local callers, server = require "spec.support.matrix.callers", cjson.decode(%q)
  server.run_all = run_all
  callers.run(server, callers.POOLS[%d], %d)]]

describe("forty callers in nginx", function()
  for seed = servers.FIRST_SEED, servers.LAST_SEED do
    for i, pool in ipairs(callers.POOLS) do
      it(("get what they would get alone with %s, SEED=%d"):format(pool.name, seed), function()
        local server, cluster = servers.start(servers.KINDS[1])
        finally(function()
          nginx_cluster.stop_all()
          cluster:stop()
        end)
        local members = { addresses = function() return { server.address } end }
        local nginx = nginx_cluster.start_inside(members, { workers = 1 })
        nginx_cluster.inside(nginx)(RUN:format(cjson.encode(server), i, seed * 10 + 5 + i))
        assert.same({}, nginx:errors())
      end)
    end
  end
end)
