-- make bench-size: the cost of a small write to databases of several sizes. Three `luadqlite node`s
-- keep their files under build/, since a temporary directory may be in memory. One client updates
-- one random row at a time, until the nodes have taken two more snapshots.
local dqlite = require "dqlite"
local files = require "dqlite.node.files"
local harness = require "bench.support.harness"
local markdown = require "bench.support.markdown"
local nodes = require "bench.support.nodes"
local now = require "dqlite.core".now
local scratch = require "spec.support.scratch"
local statistics = require "bench.support.statistics"
local subprocess = require "spec.support.subprocess"
local usage = require "bench.support.usage"

local ROW_BYTES, ROWS_PER_INSERT = 530, 10000
local SNAPSHOTS = 2

-- LZ4 compresses these rows by a quarter.
local FILL = [[
  WITH RECURSIVE ids (id) AS (SELECT ? UNION ALL SELECT id + 1 FROM ids WHERE id < ?)
  REPLACE INTO items SELECT id, 1000, printf('%.150c', 'x') || hex(randomblob(60)), randomblob(210)
  FROM ids]]

local function term_of(node)
  local term = 0
  for _, file in ipairs(files.list(node.data).metadata) do
    term = math.max(term, (files.read_metadata(file) or {}).term or 0)
  end
  return term
end

-- Bytes written and CPU time are averages over the nodes, and memory is the maximum. libdqlite runs
-- in a child process of luadqlite.
local function read_counters(members)
  local sum = { written = 0, cpu = 0, memory = 0, term = term_of(members[1]), time = now() }
  for _, node in ipairs(members) do
    local pid = subprocess.output_of("pgrep -P " .. node.process.pid):match "%d+"
    local counters = scratch.read(("/proc/%d/io"):format(pid))
    sum.written = sum.written + counters:match "\nwrite_bytes: (%d+)" / #members
    sum.cpu = sum.cpu + usage.cpu_seconds { pid } / #members
    sum.memory = math.max(sum.memory, usage.largest({ pid }, "VmRSS"))
  end
  return sum
end

local function snapshot_index(node)
  local snapshots = files.list(node.data).snapshots
  return snapshots[1] and snapshots[#snapshots].index
end

-- Writes until `count` more snapshots exist. Returns the number of writes and a list of memory
-- readings.
local function write_until_snapshots(pool, rows, members, count)
  local writes, last, memory = 0, snapshot_index(members[1]), {}
  while count > 0 do
    for _ = 1, 200 do
      assert(pool:execute("UPDATE items SET n = ? WHERE id = ?", { writes, math.random(rows) },
        dqlite.options { idempotent = true }))
      writes = writes + 1
    end
    local index = snapshot_index(members[1])
    if index ~= last then last, count = index, count - 1 end
    if writes % 2000 == 0 then memory[#memory + 1] = read_counters(members).memory end
  end
  return writes, memory
end

local function measure(sandbox, megabytes, variables)
  local members, cluster = nodes.start_cluster(sandbox, nodes.free_addresses(), function(...)
    return ("env %s %s"):format(variables, subprocess.lua_command("bin/luadqlite", ...))
  end)
  local pool, rows = assert(cluster:pool()), megabytes * 1e6 // ROW_BYTES
  assert(pool:execute "CREATE TABLE items (id INTEGER PRIMARY KEY, n, body, token)")
  local empty = read_counters(members)
  for first = 1, rows, ROWS_PER_INSERT do
    assert(pool:execute(FILL, { first, math.min(first + ROWS_PER_INSERT - 1, rows) },
      dqlite.options { idempotent = true }))
  end
  local loaded = read_counters(members)
  write_until_snapshots(pool, rows, members, SNAPSHOTS) -- skips any snapshot caused by loading
  local before = read_counters(members)
  local writes, memory = write_until_snapshots(pool, rows, members, SNAPSHOTS)
  local after = read_counters(members)
  cluster:close()
  local median, _, peak = statistics.summarize(memory[1] and memory or { after.memory })
  return { load_seconds = loaded.time - empty.time, rate = writes / (after.time - before.time),
    written = (after.written - before.written) / writes, cpu = (after.cpu - before.cpu) / writes,
    median_memory = median, peak_memory = peak, elections = after.term - empty.term }
end

local parser = harness.parser("bench-size", "Measures small writes to a large database.", {})
parser:option("--sizes", "Megabytes of data. Default: 3 300 1000."):args "+":convert(tonumber)
parser:flag("--compare", "Also measure stock libdqlite.")
local options = parser:parse()
local number, integer = markdown.number, markdown.integer

print(markdown.header { "system", "MB of data", "seconds to load", "writes/s", "KB/write",
  "CPU ms/write", "median MB", "peak MB", "elections" })
for _, variables in ipairs { "", options.compare and "DQLITE_GUARD=0" or nil } do
  for _, size in ipairs(options.sizes or { 3, 300, 1000 }) do
    local system = variables == "" and "lua-dqlite" or "stock libdqlite"
    local result = harness.with_sandbox(function(sandbox)
      return measure(sandbox, size, variables)
    end, options.build)
    print(markdown.row { system, size, number(result.load_seconds), integer(result.rate),
      number(result.written / 1e3), number(result.cpu * 1e3), integer(result.median_memory / 1e6),
      integer(result.peak_memory / 1e6), integer(result.elections) })
  end
end
