-- make bench-charts: draws the charts in docs/images/ from the page that make bench-record wrote.
local markdown = require "bench.support.markdown"
local pictures = require "bench.support.pictures"
local scratch = require "spec.support.scratch"

local RESULTS = scratch.read "bench/benchmark-results.md" .. "\n## "
local SOURCE = ("%s, %s."):format(RESULTS:match "Machine: ([^,]+, %d+ cores)",
  RESULTS:match "Date: (%S+)")
local OURS = "lua-dqlite"

local WORKLOADS = {
  select_1 = "SELECT 1",
  select_by_key = "SELECT by primary key",
  select_star = "SELECT * by primary key",
  select_100_rows = "SELECT of 100 rows",
  large_result = "Rows of a large result",
  insert = "INSERT with its own commit",
  transaction = "INSERTs in one transaction",
  executemany = "The same with executemany",
  import = "A script of 50,000 INSERTs",
  pool = "64 readers on 8 connections",
}

local function section(title)
  return assert(RESULTS:match("\n## " .. title .. "\n(.-)\n## "), title)
end

local function rows_of(title)
  return markdown.parse_table(section(title))
end

-- Returns the number at the start of a cell, or nil for "-".
local function value_of(cell)
  return tonumber((cell:match "^[%d.,]*":gsub(",", "")))
end

local draw = {}

function draw.failover()
  local text, rows = section "Failover after a power loss", {}
  for i, row in ipairs(markdown.parse_table(text)) do
    rows[i] = { label = row.system, is_ours = row.system == OURS, counts = {},
      text = ("%.2f s pause"):format(value_of(row["seconds without a write"])) }
    for count in text:match(row.system:gsub("%p", "%%%0") .. ":([ %d]+)"):gmatch "%d+" do
      table.insert(rows[i].counts, tonumber(count))
    end
  end
  return pictures.failover(rows, tonumber(text:match "(%d+) s before"),
    "Writes when the leader loses power", "Each bar shows the writes in 0.1 s; the red line marks"
      .. " the failure. Three nodes with default settings. " .. SOURCE)
end

function draw.nginx()
  local rates = {}
  for _, row in ipairs(rows_of "nginx") do rates[row.location] = value_of(row["requests/s"]) end
  local function bar(location, label, is_ours)
    local rate = assert(rates[location], "the results lack the location " .. location)
    return { label = label, is_ours = is_ours, value = rate,
      text = markdown.integer((rate + 500) // 1000 * 1000) }
  end
  return pictures.bars({ bar("cached", "lua-dqlite, cached (max_age)", true),
    bar("pool", OURS, true), bar("redis", "Redis"), bar("pgmoon", "PostgreSQL") },
    "Requests per second in nginx", "Each request reads one value. nginx, one database server and"
      .. " the load generator share the machine. lua-dqlite can beat Redis here because its pool"
      .. " pipelines the reads of concurrent requests, whereas the Redis client makes one round"
      .. " trip for each. " .. SOURCE)
end

local function writes_panel(delay_ms, title)
  local panel = { title = title, unit = "concurrent writers", ticks = {}, curves = {} }
  for i, system in ipairs { OURS, "etcd", "PostgreSQL" } do
    local values = {}
    for _, row in ipairs(rows_of "Writes") do
      if row.load == "put" and row["added ms"] == delay_ms and row.system == system then
        values[#values + 1] = value_of(row["calls/s"])
        panel.ticks[#values] = row.callers
      end
    end
    panel.curves[i] = { label = system, is_ours = system == OURS, values = values }
  end
  return panel
end

function draw.writes()
  return pictures.curves({ writes_panel("0", "No added latency"),
    writes_panel("2", "2 ms round trip between nodes") },
    "Durable writes/s, single statements",
    "Three nodes and their clients share the machine. " .. SOURCE)
end

function draw.transactions()
  local bars = {}
  for _, row in ipairs(rows_of "Transactions") do
    if row.callers == "64" and row["added ms"] == "2" then
      local rate = value_of(row["calls/s"])
      bars[#bars + 1] = { label = row.system, is_ours = row.system:find(OURS, 1, true) ~= nil,
        value = rate, text = markdown.integer(rate) }
    end
  end
  return pictures.bars(bars, "Transactions per second, pgbench", "64 writers, and a 2 ms round trip"
    .. " between three nodes, which share the machine with their clients. " .. SOURCE)
end

function draw.ratios()
  local groups = {}
  for i, row in ipairs(rows_of "Clients") do
    local loop = row.workload == "pool" and "luv" or "blocking"
    local group = { label = WORKLOADS[row.workload] }
    local function add(label, client)
      local value = value_of(row[client])
      group[#group + 1] = value and { label = label, value = value, text = markdown.number(value),
        is_ours = client ~= "go" }
    end
    add("Lua 5.4", "lua5.4-" .. loop)
    add("LuaJIT", "luajit-" .. loop)
    add("Go", "go")
    groups[i] = group
  end
  return pictures.ratios(groups, "Time per operation, relative to C",
    "Shorter is faster; the red line marks a minimal C client. " .. SOURCE)
end

function draw.size()
  local bars = {}
  for i, row in ipairs(rows_of "Large databases") do
    local kilobytes = value_of(row["KB/write"])
    bars[i] = { label = ("%s, %s MB of data"):format(row.system, row["MB of data"]),
      is_ours = row.system == OURS, value = kilobytes, text = markdown.integer(kilobytes) .. " KB" }
  end
  return pictures.bars(bars, "Data written to disk per small write",
    "Average of three nodes. " .. SOURCE)
end

local charts = {}

--- Returns a table that maps the path of each chart to its SVG text.
function charts.draw()
  local all = {}
  for name, draw_chart in pairs(draw) do all[("docs/images/%s.svg"):format(name)] = draw_chart() end
  return all
end

function charts.save()
  for path, svg in pairs(charts.draw()) do scratch.write(path, svg) end
end

return charts
