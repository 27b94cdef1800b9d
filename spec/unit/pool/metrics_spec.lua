-- The counters of a pool in the text format of Prometheus.
local core = require "dqlite.core"
local metrics = require "dqlite.pool.metrics"

local ROUNDING = 1e-6 -- seconds

describe("the metrics of a pool", function()
  local function stats_of(counters)
    local stats = counters:snapshot()
    stats.idle, stats.in_use, stats.connecting, stats.waiting, stats.max_size = 3, 2, 1, 4, 10
    return stats
  end

  -- Records a call that began so long ago. Returns the longest time that it can have taken.
  local function observe(counters, seconds, failed)
    local session, now = core.session(8), core.now()
    session:set_histogram(counters.calls)
    session:enter(now - seconds, now)
    session:leave(failed)
    return core.now() - (now - seconds)
  end

  it("add each call to its bucket and to all higher ones", function()
    for _, seconds in ipairs { -1, 0, 0.0004, 0.0006, 0.3, 9.9, 10, 11 } do
      local counters = metrics.new()
      local longest = observe(counters, seconds)
      local latency = counters:snapshot().latency
      assert.is_true(latency.sum >= seconds - ROUNDING and latency.sum <= longest, seconds)
      for _, bucket in ipairs(latency.buckets) do
        assert.equal(latency.sum <= bucket.le and 1 or 0, bucket.count, seconds)
      end
    end
  end)

  it("count all calls, and those that failed", function()
    local counters = metrics.new()
    local times, sum = {}, 0
    for i, seconds in ipairs { 0.2, 0.3, 3, 4, 11 } do
      local longest = observe(counters, seconds, i % 2 == 0)
      times[i] = counters:snapshot().latency.sum - sum
      assert.is_true(times[i] >= seconds - ROUNDING and times[i] <= longest + ROUNDING, seconds)
      sum = sum + times[i]
    end
    local stats = counters:snapshot()
    assert.same({ 5, 2, 5 }, { stats.queries, stats.query_errors, stats.latency.count })
    for _, bucket in ipairs(stats.latency.buckets) do
      local count = 0
      for _, time in ipairs(times) do count = count + (time <= bucket.le and 1 or 0) end
      assert.equal(count, bucket.count, bucket.le)
    end
  end)

  -- Some encoders refuse infinite numbers, and tables that are both lists and objects.
  local function check_json(value, name)
    if type(value) == "number" then
      return assert.is_true(value - value == 0, name .. " is finite")
    end
    assert.is_table(value, name)
    for key, each in pairs(value) do
      assert.equal(#value > 0 and "number" or "string", type(key), name)
      check_json(each, name .. "." .. key)
    end
  end

  it("can be encoded as JSON", function()
    local counters = metrics.new()
    observe(counters, 11)
    check_json(counters:snapshot(), "stats")
  end)

  -- As in the locale de_DE, which may not be installed here.
  it("have a decimal point in every locale", function()
    local usual = string.format
    finally(function() string.format = usual end) -- luacheck: ignore 122
    local counters = metrics.new()
    observe(counters, 0.3)
    local stats = stats_of(counters)
    stats.latency.sum = 0.302
    string.format = function(...) -- luacheck: ignore 122
      return (usual(...):gsub("^(%d+)%.(%d+)$", "%1,%2"))
    end
    local text = metrics.text(stats)
    assert.matches('_bucket{le="0%.25"} 0\n', text)
    assert.matches("_seconds_sum 0%.3%d+\n", text)
  end)

  it("have one line each in Prometheus' format, below HELP and TYPE", function()
    local counters = metrics.new()
    local longest = observe(counters, 0.3, true)
    local stats = stats_of(counters)
    assert.is_true(stats.latency.sum >= 0.3 - ROUNDING and stats.latency.sum <= longest + ROUNDING)
    local in_bucket = stats.latency.sum <= 0.5 and 1 or 0
    stats.latency.sum = 0.302
    local text = metrics.text(stats, { database = 'a"b\\c\nd', zone = 1 })
    local labels = [[database="a\"b\\c\nd",zone="1"]]
    for _, line in ipairs {
      ([[dqlite_pool_connections{%s,state="idle"} 3]]):format(labels),
      ([[dqlite_pool_connections{%s,state="in_use"} 2]]):format(labels),
      ([[dqlite_pool_max_connections{%s} 10]]):format(labels),
      ([[dqlite_pool_waiting{%s} 4]]):format(labels),
      ([[dqlite_pool_queries_total{%s} 1]]):format(labels),
      ([[dqlite_pool_query_errors_total{%s} 1]]):format(labels),
      ([[dqlite_pool_query_seconds_count{%s} 1]]):format(labels),
      ([[dqlite_pool_query_seconds_sum{%s} 0.302000000]]):format(labels),
    } do
      assert.is_truthy(("\n" .. text):find("\n" .. line .. "\n", 1, true), line)
    end
    assert.matches([[zone="1",le="0.5"} ]] .. in_bucket, text, 1, true)
    assert.matches([[zone="1",le="+Inf"} 1]], text, 1, true)
  end)

  it("contain only comments and samples; each name is described once", function()
    local described = {}
    for line in metrics.text(stats_of(metrics.new())):gmatch "[^\n]+" do
      local help = line:match "^# HELP ([%w_]+) .*%.$"
      local name = line:match "^([%w_]+)[{ ]" or line:match "^# TYPE ([%w_]+) %a+$"
      if help then
        assert.is_nil(described[help])
        described[help] = true
      else
        name = name:gsub("_bucket$", ""):gsub("_sum$", ""):gsub("_count$", "")
        assert.is_true(described[name], line)
      end
      assert.is_truthy(line:match "^#" or line:match " [%d.]+$", line)
    end
  end)
end)
