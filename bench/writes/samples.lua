-- Turns the reports of client processes into a sample, as loads.lua describes it.
local histogram = require "bench.writes.histogram"
local statistics = require "bench.support.statistics"

local samples = { WARM_UP_SECONDS = 0.2 }

--- Returns an empty report. `counts` has each writer's writes during the measured `seconds`;
-- `acknowledged` also includes those before and after.
function samples.new_report()
  return { counts = {}, latencies = {}, acknowledged = 0, errors = 0 }
end

function samples.combine(reports, cpu, memory, flushes)
  local sample = { rate = 0, count = 0, acknowledged = 0, errors = 0, cpu = cpu, memory = memory,
    flushes = flushes }
  local counts, latencies = {}, {}
  for _, report in ipairs(reports) do
    for _, count in ipairs(report.counts) do
      counts[#counts + 1] = count
      sample.count, sample.rate = sample.count + count, sample.rate + count / report.seconds
    end
    histogram.merge(latencies, report.latencies)
    sample.acknowledged = sample.acknowledged + report.acknowledged
    sample.errors = sample.errors + report.errors
    sample.last_error = report.last_error or sample.last_error
  end
  local _, slowest, fastest = statistics.summarize(counts)
  sample.fairness = slowest / math.max(fastest, 1)
  sample.p50, sample.p99 = histogram.percentile(latencies, 50), histogram.percentile(latencies, 99)
  return sample
end

return samples
