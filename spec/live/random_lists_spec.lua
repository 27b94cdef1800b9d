-- `atomic` and optimistic functions must give the results, errors and tables of BEGIN and COMMIT.
-- SCALE=n SEED=n runs more lists.
local comparison = require "spec.support.atomic.comparison"
local live = require "spec.support.live"
local servers = require "spec.support.atomic.servers"

for _, kind in ipairs(servers.KINDS) do
  describe("random atomic lists, with #fts5, on " .. kind.name, function()
    local server, cluster

    lazy_setup(function()
      server, cluster = servers.start(kind)
      server.run_all = live.run_all
    end)
    lazy_teardown(function() cluster:stop() end)

    for seed = servers.FIRST_SEED, servers.LAST_SEED do
      for _, route in ipairs(comparison.ROUTES) do
        it(("agree with BEGIN and COMMIT through %s, SEED=%d"):format(route.name, seed), function()
          comparison.run(server, route, seed)
        end)
      end
    end
  end)
end
