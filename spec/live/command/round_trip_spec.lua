-- A database with a random history survives a backup and a restore: it has the same contents as
-- plain SQLite after that history, and responds to further writes in the same way.
-- SCALE=60 SEED=n runs more. Needs no DQLITE_SERVERS.
-- Tags: #quick
local cluster = require "spec.support.cluster"
local generate = require "spec.support.round_trip.history".round_trip
local run_trip = require "spec.live.command.round_trip"
local scale = require "spec.support.scale"

local DATABASES, SEED = scale.count(15), tonumber(os.getenv "SEED" or 1)
local DATABASES_PER_NODE = 10 -- `backup --dir` reads the node's whole log

local function report(seed, plan, problem)
  local lines = { tostring(problem), ("To repeat it: SEED=%d SCALE=0"):format(seed) }
  for _, part in ipairs { "history", "old", "later" } do
    lines[#lines + 1] = ("-- %s\n%s;"):format(part, table.concat(plan[part], ";\n"))
  end
  return table.concat(lines, "\n")
end

describe("backup and restore", function()
  local nodes
  teardown(cluster.stop_all)

  for seed = SEED, SEED + DATABASES - 1 do
    it("preserve the database of seed " .. seed, function()
      nodes = nodes or cluster.start { nodes = 1, latency = cluster.NO_ELECTIONS }
      local plan = generate(seed)
      local is_same, problem = pcall(run_trip, plan, nodes.nodes[1], nodes.scratch:fresh "trip")
      if not is_same or seed % DATABASES_PER_NODE == 0 then
        cluster.stop_all()
        nodes = nil
      end
      assert(is_same, report(seed, plan, problem))
    end)
  end
end)
