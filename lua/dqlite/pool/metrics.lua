--- The counters of a pool, and their text for Prometheus.
-- @module dqlite.pool.metrics

local core = require "dqlite.core"

local table, ipairs, pairs, setmetatable, tostring = table, ipairs, pairs, setmetatable, tostring

local metrics = {}

local Counters = {}
Counters.__index = Counters

-- In the order of the output.
local COUNTERS = {
  { "acquires", "Connections taken out of the pool." },
  { "waits", "Calls that waited for a connection and got one." },
  { "timeouts", "Calls that waited for a connection and got none." },
  { "connects", "Connections made." },
  { "connect_failures", "Connections that could not be made." },
  { "closes", "Connections closed or lost." },
  { "leaks", "Connections garbage-collected while in use." },
  { "leader_changes", "Changes of the known leader." },
  { "retries", "Calls and transactions that ran again." },
  { "queries", "Calls sent to the server." },
  { "query_errors", "Calls sent to the server that failed." },
}

--- Makes counters, all of them 0.
function metrics.new()
  local counters = { calls = core.latency() } -- which the connections count themselves
  for _, counter in ipairs(COUNTERS) do counters[counter[1]] = 0 end
  return setmetatable(counters, Counters)
end

--- A copy of the counters, and of the histogram.
-- @treturn table the counters, and `latency`, as in Pool:stats
function Counters:snapshot()
  local copy = {}
  for _, counter in ipairs(COUNTERS) do copy[counter[1]] = self[counter[1]] end
  copy.queries, copy.query_errors, copy.latency = self.calls:read()
  return copy
end

-- ---- the text ----

local function escape(value)
  return (tostring(value):gsub("[\\\"\n]", { ["\\"] = "\\\\", ['"'] = '\\"', ["\n"] = "\\n" }))
end

-- Formats a number with a point, whatever the locale uses.
local function decimal(form, number)
  return (form:format(number):gsub("[^%de+-]+", "."))
end

-- Formats labels as `{a="1",b="2"}`, sorted; `name` and `value` add one more.
local function label_text(labels, name, value)
  local parts = {}
  for key, each in pairs(labels) do parts[#parts + 1] = ('%s="%s"'):format(key, escape(each)) end
  table.sort(parts)
  if name then parts[#parts + 1] = ('%s="%s"'):format(name, value) end
  return parts[1] and "{" .. table.concat(parts, ",") .. "}" or ""
end

local function head(lines, name, kind, help)
  lines[#lines + 1] = ("# HELP %s %s"):format(name, help)
  lines[#lines + 1] = ("# TYPE %s %s"):format(name, kind)
end

local function add_connections(lines, stats, labels)
  head(lines, "dqlite_pool_connections", "gauge", "Connections of the pool by their state.")
  for _, state in ipairs { "idle", "in_use", "connecting" } do
    lines[#lines + 1] = ("dqlite_pool_connections%s %d"):format(
      label_text(labels, "state", state), stats[state])
  end
  head(lines, "dqlite_pool_max_connections", "gauge", "Most connections that the pool may have.")
  lines[#lines + 1] = ("dqlite_pool_max_connections%s %d"):format(
    label_text(labels), stats.max_size)
  head(lines, "dqlite_pool_waiting", "gauge", "Coroutines that wait for a connection.")
  lines[#lines + 1] = ("dqlite_pool_waiting%s %d"):format(label_text(labels), stats.waiting)
end

local function add_latency(lines, latency, labels)
  local name = "dqlite_pool_query_seconds"
  head(lines, name, "histogram", "Seconds from the begin of a call to its last answer.")
  local function add_bucket(le, count)
    lines[#lines + 1] = ("%s_bucket%s %d"):format(name, label_text(labels, "le", le), count)
  end
  for _, bucket in ipairs(latency.buckets) do
    add_bucket(decimal("%.14g", bucket.le), bucket.count)
  end
  add_bucket("+Inf", latency.count)
  lines[#lines + 1] = ("%s_sum%s %s"):format(name, label_text(labels),
    decimal("%.9f", latency.sum))
  lines[#lines + 1] = ("%s_count%s %d"):format(name, label_text(labels), latency.count)
end

--- Formats the stats() of a pool in Prometheus' text format.
-- @tparam table stats
-- @tparam[opt] table labels names and values that each line gets
-- @treturn string
function metrics.text(stats, labels)
  local lines = {}
  labels = labels or {}
  add_connections(lines, stats, labels)
  for _, counter in ipairs(COUNTERS) do
    local name = ("dqlite_pool_%s_total"):format(counter[1])
    head(lines, name, "counter", counter[2])
    lines[#lines + 1] = ("%s%s %d"):format(name, label_text(labels), stats[counter[1]])
  end
  add_latency(lines, stats.latency, labels)
  lines[#lines + 1] = ""
  return table.concat(lines, "\n")
end

return metrics
