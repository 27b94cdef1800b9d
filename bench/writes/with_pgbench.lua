-- Takes one sample of a load with pgbench. The figures come from its log of transactions, so that
-- they exclude connecting and warming up, like those of with_writers.lua.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local harness = require "bench.support.harness"
local histogram = require "bench.writes.histogram"
local machine = require "bench.support.machine"
local samples = require "bench.writes.samples"
local scratch = require "spec.support.scratch"
local tpcb = require "bench.writes.tpcb"
local usage = require "bench.support.usage"
local uv = require "luv"

local PGBENCH = "pgbench -n -M prepared -c %d -j %d -T 86400 -f %s/script -l --log-prefix %s/log"
  .. " postgresql://postgres@%s"
local COUNT_STARTED = "SELECT count(*) FROM pg_stat_activity"
  .. " WHERE application_name = 'pgbench' AND query <> ''"
-- client, transaction, latency in microseconds, script, end in seconds and microseconds
local LOG_LINE = "(%d+) %d+ (%d+) %d+ (%d+) (%d+)"

local function to_seconds(seconds, microseconds) return seconds + microseconds / 1e6 end

local function start(cluster, load, dir)
  scratch.write(dir .. "/script", tpcb.SCRIPTS[load.operation])
  local process = cluster.sandbox:start(PGBENCH:format(load.writers, load.processes, dir, dir,
    cluster.addresses[1]))
  eventually("all clients of pgbench have started", function()
    assert(process:is_running(), select(2, process:output()))
    return cluster.query(COUNT_STARTED) == load.writers
  end)
  return process
end

-- After SIGALRM, pgbench finishes the transactions in progress, as if its time were up.
local function stop(process)
  process:stop "ALRM"
  local _, errors = process:output()
  assert(errors == "", errors)
end

local function read_report(dir, writers, began, ended)
  local report = samples.new_report()
  report.seconds = ended - began
  for writer = 1, writers do report.counts[writer] = 0 end
  for client, latency, s, us in machine.output_of("cat " .. dir .. "/log.*"):gmatch(LOG_LINE) do
    local writer, time = client + 1, to_seconds(s, us)
    report.acknowledged = report.acknowledged + 1
    if time >= began then histogram.record(report.latencies, latency / 1e6) end
    if time >= began and time < ended then report.counts[writer] = report.counts[writer] + 1 end
  end
  return report
end

local function take_sample(cluster, load, seconds, dir)
  local process = start(cluster, load, dir)
  dqlite.sleep(samples.WARM_UP_SECONDS)
  local read_meter = usage.start_meter(cluster.members, cluster.disk)
  local began = to_seconds(uv.gettimeofday())
  dqlite.sleep(seconds)
  local cpu, memory, flushes = read_meter()
  local ended = to_seconds(uv.gettimeofday())
  stop(process)
  return samples.combine({ read_report(dir, load.writers, began, ended) }, cpu, memory, flushes)
end

-- The log is on tmpfs, so that it does not compete for the disk.
return function(cluster, load, seconds)
  return harness.with_sandbox(function(sandbox)
    return take_sample(cluster, load, seconds, sandbox.dir)
  end)
end
