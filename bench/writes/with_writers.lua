-- Takes one sample of a load, using processes that run writer.lua.
local cjson = require "cjson"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local samples = require "bench.writes.samples"
local usage = require "bench.support.usage"
local uv = require "luv"

local WRITER = "env %s lua5.4 bench/writes/writer.lua %s %s %s %d"

local function await_output(process, pattern)
  return eventually("a writer prints " .. pattern, function()
    local is_running, output, errors = process:is_running(), process:output()
    local found = output:match(pattern)
    if not (found or is_running) then error("a writer has failed: " .. errors, 0) end
    return found
  end)
end

local function start_writers(cluster, load)
  local processes, system = {}, cluster.system
  for i = 1, load.processes do
    local share = (load.writers + i - 1) // load.processes
    processes[i] = cluster.sandbox:start(WRITER:format(system.variables, system.kind,
      load.operation, table.concat(cluster.addresses, ","), share))
  end
  for _, process in ipairs(processes) do await_output(process, "ready\n") end
  return processes
end

local function signal_all(processes, name)
  for _, process in ipairs(processes) do uv.kill(process.pid, name) end
end

local function collect(processes)
  local reports = {}
  for i, process in ipairs(processes) do
    reports[i] = cjson.decode(await_output(process, "({.*})\n"))
    process:kill()
  end
  return reports
end

return function(cluster, load, seconds)
  local processes = start_writers(cluster, load)
  local neighbours = start_writers(cluster,
    { operation = load.neighbour, writers = 1, processes = load.neighbour and 1 or 0 })
  dqlite.sleep(samples.WARM_UP_SECONDS)
  local read_meter = usage.start_meter(cluster.members, cluster.disk)
  signal_all(processes, "sigusr1")
  signal_all(neighbours, "sigusr1")
  dqlite.sleep(seconds)
  local cpu, memory, flushes = read_meter() -- while PostgreSQL still has a process for each writer
  signal_all(processes, "sigusr2")
  signal_all(neighbours, "sigusr2")
  local sample = samples.combine(collect(processes), cpu, memory, flushes)
  for _, report in ipairs(collect(neighbours)) do
    assert(report.errors == 0, report.last_error)
    sample.neighbour_rate = report.counts[1] / report.seconds
  end
  return sample
end
