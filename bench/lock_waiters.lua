-- make bench-lock-waiters: the cost of a crowd that waits for one lock. Each waiter has a pool of
-- its own, as if it ran on another machine, and holds the lock once.
require "luv"
local dqlite = require "dqlite"
local harness = require "bench.support.harness"
local markdown = require "bench.support.markdown"
local nodes = require "bench.support.nodes"
local now = require "dqlite.core".now
local statistics = require "bench.support.statistics"
local usage = require "bench.support.usage"

local parser = harness.parser("bench-lock-waiters", "Measures a crowd at a lock.", { rounds = 5 })
parser:option("--waiters", "Sizes of the crowd. Default: 30 300."):args "+":convert(tonumber)
parser:option("--hold", "Seconds for which each holds the lock.", "0.01", tonumber)
local options = parser:parse()

---@param address string
---@param node table its process
---@param count integer the number of waiters
local function measure(address, node, count)
  local pools, tasks, statements = {}, {}, 0
  for i = 1, count do pools[i] = assert(dqlite.create_pool(address, { database = "bench" })) end
  assert(pools[1]:lock("warm", function() end))
  collectgarbage()
  local node_cpu = usage.start_meter { node }
  local began, cpu = now(), os.clock()
  for i, pool in ipairs(pools) do
    tasks[i] = dqlite.spawn(pool.lock, pool, "crowd", function() dqlite.sleep(options.hold) end,
      { timeout = 600 })
  end
  for _, task in ipairs(tasks) do assert(task:wait()) end
  local sample = { seconds = now() - began, cpu = os.clock() - cpu, node_cpu = node_cpu() }
  for _, pool in ipairs(pools) do
    statements = statements + pool:stats().queries
    pool:close()
  end
  sample.statements = statements
  return sample
end

local function median(samples, field)
  local values = {}
  for i, sample in ipairs(samples) do values[i] = sample[field] end
  return (statistics.summarize(values))
end

harness.with_sandbox(function(sandbox)
  local address, counts = nodes.start_single(sandbox, "SELECT 1"), options.waiters or { 30, 300 }
  local samples = harness.run_rounds(options.rounds, counts, function(count)
    return dqlite.run(measure, address, sandbox.started[1].process, count)
  end)
  print(markdown.header { "waiters", "seconds", "statements", "client CPU ms", "node CPU ms" })
  for _, count in ipairs(counts) do
    local of = samples[count]
    print(markdown.row { count, markdown.number(median(of, "seconds")),
      markdown.integer(median(of, "statements")), markdown.integer(median(of, "cpu") * 1e3),
      markdown.integer(median(of, "node_cpu") * 1e3) })
  end
end)
