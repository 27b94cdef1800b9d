-- See spec/support/matrix/callers.lua. SEEDS=n SEED=n runs more.
-- Tags: #concurrent
local callers = require "spec.support.matrix.callers"
local live = require "spec.support.live"
local servers = require "spec.support.atomic.servers"

describe("forty callers", function()
  local server, cluster

  lazy_setup(function()
    server, cluster = servers.start(servers.KINDS[1])
    server.run_all = live.run_all
  end)
  lazy_teardown(function() cluster:stop() end)

  for seed = servers.FIRST_SEED, servers.LAST_SEED do
    for i, pool in ipairs(callers.POOLS) do
      it(("get what they would get alone with %s, SEED=%d"):format(pool.name, seed), function()
        callers.run(server, pool, seed * 10 + i)
      end)
    end
  end
end)
