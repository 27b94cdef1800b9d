-- Formats the table of make bench-writes. A row has a `delay_ms`, a `load` and a `system`.
local markdown = require "bench.support.markdown"
local statistics = require "bench.support.statistics"

local report = {}

report.HEADER = markdown.header { "added ms", "load", "callers", "processes", "system", "calls/s",
  "first / this", "p50 ms", "p99 ms", "slowest / fastest", "errors",
  "servers' CPU us/call", "flushes/commit", "peak MB", "neighbour's calls/s" }

local function median(samples, field, factor)
  local value = statistics.median(samples, field)
  return value and markdown.number(value * factor) or "-"
end

--- Formats a row. Errors are summed, memory is the maximum, and all other columns are medians.
-- `first` has the samples of the row whose rate is compared with this one's, round by round.
function report.line(row, samples, first)
  local errors, memory, costs = 0, 0, {}
  for i, sample in ipairs(samples) do
    errors, memory = errors + sample.errors, math.max(memory, sample.memory)
    local flushes = not row.load.has_reads and sample.flushes
    costs[i] = sample.count == 0 and {}
      or { cpu = sample.cpu / sample.count, flushes = flushes and flushes / sample.count or nil }
  end
  return markdown.row { row.delay_ms, row.load.name, row.load.writers, row.load.processes,
    table.concat({ row.system.name, row.load.label }, ", "),
    markdown.summary(statistics.column(samples, "rate")),
    samples == first and "-" or markdown.summary(statistics.rate_ratios(first, samples)),
    median(samples, "p50", 1e3), median(samples, "p99", 1e3), median(samples, "fairness", 1),
    markdown.integer(errors), median(costs, "cpu", 1e6), median(costs, "flushes", 1),
    markdown.integer(memory / 1e6), median(samples, "neighbour_rate", 1) }
end

return report
