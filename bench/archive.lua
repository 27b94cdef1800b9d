-- make bench-archive: what `luadqlite archive` needs, and what it costs writers. One node and the
-- archive keep their files under build/, since a temporary directory may be in memory.
require "luv"
local archives = require "spec.faults.archive.archive"
local dqlite = require "dqlite"
local harness = require "bench.support.harness"
local markdown = require "bench.support.markdown"
local nodes = require "bench.support.nodes"
local now = require "dqlite.core".now
local statistics = require "bench.support.statistics"
local subprocess = require "spec.support.subprocess"
local usage = require "bench.support.usage"

local ROW_BYTES, ROWS_PER_STATEMENT, WRITERS = 530, 10000, 32
local EVERY_SECONDS = 10 -- the archiver's default
local MAX_MEMORY_MB, MAX_CPU_PERCENT, MAX_COST_PERCENT, MIN_RATE_PERCENT = 50, 10, 10, 95
local PATIENCE_SECONDS = 600

-- Each write updates a random row, and adds one.
local SCHEMA = [[
  CREATE TABLE items (id INTEGER PRIMARY KEY, n, body, token);
  CREATE TABLE events (id INTEGER PRIMARY KEY, item, token);
  CREATE TRIGGER event AFTER UPDATE OF n ON items BEGIN
    INSERT INTO events VALUES (NULL, new.id, randomblob(40));
  END]]
local WRITE = "UPDATE items SET n = n + 1 WHERE id = ?"
local FILL = [[
  WITH RECURSIVE ids (id) AS (SELECT ? UNION ALL SELECT id + 1 FROM ids WHERE id < ?)
  REPLACE INTO items SELECT id, 1000, printf('%.150c', 'x') || hex(randomblob(60)), randomblob(210)
  FROM ids]]
local REWRITE = "UPDATE items SET token = randomblob(210) WHERE id BETWEEN ? AND ?"

local parser = harness.parser("bench-archive", "Measures the archiver.",
  { rounds = 4, seconds = 50 })
parser:option("--parts", "Any of memory, cpu and cost. Default: all."):args "+"
  :choices { "memory", "cpu", "cost" }
parser:option("--large", "Megabytes of data for the part 'memory'.", "1000", tonumber)
parser:option("--size", "Megabytes of data for the other parts.", "300", tonumber)
parser:option("--rate", "Writes a second in the part 'cpu'.", "2000", tonumber)
local options = parser:parse()

---@class bench.archive.Setup
---@field sandbox table
---@field dir string the node's
---@field pool dqlite.Pool
---@field rows integer

---@class bench.archive.Archiver
---@field process table
---@field archive table of spec.faults.archive.archive

-- ---- the node and its writers ----

---@param setup bench.archive.Setup
---@param sql string takes the first and the last ID of some rows
local function for_all_rows(setup, sql)
  for first = 1, setup.rows, ROWS_PER_STATEMENT do
    assert(setup.pool:execute(sql, { first, math.min(first + ROWS_PER_STATEMENT - 1, setup.rows) },
      dqlite.options { idempotent = true }))
  end
end

---@param megabytes number
---@param use fun(setup: bench.archive.Setup)
local function with_node(megabytes, use)
  harness.with_sandbox(function(sandbox)
    dqlite.run(function()
      local members, cluster = nodes.start_cluster(sandbox, { nodes.free_addresses()[1] },
        function(...) return subprocess.luadqlite(nil, ...) end)
      local setup = { sandbox = sandbox, dir = members[1].data:match "(.*)/",
        pool = assert(cluster:pool()), rows = math.floor(megabytes * 1e6 / ROW_BYTES) }
      assert(setup.pool:script(SCHEMA))
      for_all_rows(setup, FILL)
      use(setup)
      setup.pool:close()
      cluster:close()
    end)
  end, options.build)
end

---Writes while a function runs.
---@param setup bench.archive.Setup
---@param rate number writes a second, or math.huge
---@param wait function
---@return number rate that was reached
local function write_during(setup, rate, wait)
  local began, started, done, is_over, tasks = now(), 0, 0, false, {}
  for i = 1, WRITERS do
    tasks[i] = dqlite.spawn(function()
      while not is_over do
        started = started + 1
        local early = began + started / rate - now()
        if early > 0 then dqlite.sleep(early) end
        assert(setup.pool:execute(WRITE, math.random(setup.rows)))
        done = done + 1
      end
      return true
    end)
  end
  wait()
  local reached = done / (now() - began)
  is_over = true
  for _, task in ipairs(tasks) do assert(task:wait()) end
  return reached
end

-- ---- the archiver ----

---Waits until the archive has more points than now.
---@param archiver bench.archive.Archiver
local function await_point(archiver)
  local count, deadline = #archiver.archive:points(), now() + PATIENCE_SECONDS
  while #archiver.archive:points() == count do
    assert(archiver.process:is_running() and now() < deadline,
      table.concat { archiver.process:output() })
    dqlite.sleep(0.05)
  end
end

---Starts an archiver, and waits for its first point.
---@param setup bench.archive.Setup
---@param dir? string an archive to continue
---@return bench.archive.Archiver
local function start_archiver(setup, dir)
  dir = dir or setup.sandbox.files:fresh "archive"
  local archiver = { archive = archives.new(dir, setup.sandbox.files),
    process = setup.sandbox:start(subprocess.luadqlite(nil, "archive", "--dir", setup.dir, dir)) }
  await_point(archiver)
  return archiver
end

---Counts the later bases, and the interruptions of the times that can be restored.
---@param archiver bench.archive.Archiver
---@return integer
local function count_gaps(archiver)
  local bases = 0
  for _, point in ipairs(archiver.archive:points()) do
    if point.is_base then bases = bases + 1 end
  end
  return math.max(bases, #archiver.archive:list()) - 1
end

-- ---- the parts ----

local has_failed = false

---@param megabytes number
---@param title string
---@param result string
---@param limit? string
---@param is_met? boolean
local function report(megabytes, title, result, limit, is_met)
  has_failed = has_failed or is_met == false
  print(markdown.row { markdown.integer(megabytes), title, result,
    (limit or "") .. (is_met == false and ": **missed**" or "") })
end

---@param setup bench.archive.Setup
local function measure_memory(setup)
  local archiver = start_archiver(setup)
  local function report_peak(title)
    local peak = usage.largest({ archiver.process.pid }, "VmHWM") / 1e6
    report(options.large, "peak MB, " .. title, markdown.number(peak), "below " .. MAX_MEMORY_MB,
      peak > 0 and peak < MAX_MEMORY_MB)
  end
  report_peak "first base"
  for_all_rows(setup, REWRITE)
  write_during(setup, 10, function() for _ = 1, 2 do await_point(archiver) end end)
  report_peak "after all rows have changed"
  archiver.process:kill()
  archiver = start_archiver(setup, archiver.archive.dir)
  report_peak "after a restart"
end

---@param setup bench.archive.Setup
local function measure_cpu(setup)
  local archiver = start_archiver(setup)
  report(options.size, "CPU seconds for the first base",
    markdown.number(usage.cpu_seconds { archiver.process.pid }))
  local percent
  local rate = write_during(setup, options.rate, function()
    await_point(archiver) -- so that whole intervals are measured
    local began, meter = now(), usage.start_meter { archiver.process }
    repeat await_point(archiver) until now() - began > options.seconds - EVERY_SECONDS / 2
    percent = 100 * meter() / (now() - began)
  end)
  local gaps, wanted = count_gaps(archiver), options.rate * MIN_RATE_PERCENT / 100
  archiver.process:kill()
  report(options.size, "writes/s", markdown.integer(rate), "at least " .. markdown.integer(wanted),
    rate >= wanted)
  report(options.size, "% of a core at that rate", markdown.number(percent),
    "at most " .. MAX_CPU_PERCENT, percent <= MAX_CPU_PERCENT)
  report(options.size, "gaps", tostring(gaps), "none", gaps == 0)
end

---Returns the rate of writers that do not pause. With the archiver, it is measured from one point
---to another, so that it includes the work for all writes.
---@param setup bench.archive.Setup
---@param is_archived boolean
---@return { rate: number }
local function sample_rate(setup, is_archived)
  local archiver = is_archived and start_archiver(setup)
  local began = now()
  local rate = write_during(setup, math.huge, function()
    if not archiver then return dqlite.sleep(EVERY_SECONDS) end
    repeat await_point(archiver) until now() - began > EVERY_SECONDS / 2
  end)
  if archiver then
    archiver.process:kill()
    subprocess.succeed("rm -r " .. subprocess.quote(archiver.archive.dir))
  end
  return { rate = rate }
end

---@param setup bench.archive.Setup
local function measure_cost(setup)
  local samples = harness.run_rounds(options.rounds, { "with", "without" }, function(subject)
    return sample_rate(setup, subject == "with")
  end)
  local ratios = statistics.rate_ratios(samples.with, samples.without)
  report(options.size, "highest writes/s without the archiver",
    markdown.summary(statistics.column(samples.without, "rate")))
  report(options.size, "with it / without it", markdown.summary(ratios),
    ("aim: above %.2f"):format(1 - MAX_COST_PERCENT / 100))
end

local parts = {}
for _, part in ipairs(options.parts or { "memory", "cpu", "cost" }) do parts[part] = true end
io.stdout:setvbuf "line"
print(markdown.header { "MB of data", "measurement", "result", "limit" })
if parts.memory then with_node(options.large, measure_memory) end
if parts.cpu or parts.cost then
  with_node(options.size, function(setup)
    if parts.cpu then measure_cpu(setup) end
    if parts.cost then measure_cost(setup) end
  end)
end
os.exit(has_failed and 1 or 0)
