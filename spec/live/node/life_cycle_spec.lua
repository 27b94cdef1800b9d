-- Databases with random schemas survive random snapshots, restarts and changes of the cluster.
-- SCALE=100 SEED=n runs more. With OTHER_RELEASES="trixie forky", nodes also restart on the
-- libdqlite of those systems; `make test-life-cycles` sets that up. Needs no DQLITE_SERVERS.
local run_cycle = require "spec.live.node.life_cycle"
local scale = require "spec.support.scale"

local CYCLES, SEED = scale.count(1), tonumber(os.getenv "SEED" or 1)

local releases = { false }
for name in (os.getenv "OTHER_RELEASES" or ""):gmatch "%S+" do releases[#releases + 1] = name end

describe("every node can restart and lead, and holds what SQLite holds,", function()
  for seed = SEED, SEED + CYCLES - 1 do
    it(("after the life cycle SEED=%d SCALE=0"):format(seed), function()
      local problem = run_cycle(seed, releases)
      assert(not problem, problem)
    end)
  end
end)
