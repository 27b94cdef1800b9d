-- make bench: compares this client and go-dqlite with a minimal client in C.
--
-- Each client is a program with the arguments WORKLOAD ADDRESS SECONDS COUNT. It runs batches of
-- COUNT operations, first for a fifth of SECONDS to warm up and then for SECONDS, at least one
-- batch each time, and prints the operations per second.
local dqlite = require "dqlite"
local harness = require "bench.support.harness"
local machine = require "bench.support.machine"
local markdown = require "bench.support.markdown"
local nodes = require "bench.support.nodes"
local statistics = require "bench.support.statistics"

local WORKLOADS = {
  { name = "select_1", count = 16 },
  { name = "select_by_key", count = 16 },
  { name = "select_star", count = 16 },
  { name = "select_100_rows", count = 16 },
  { name = "large_result", count = 100000 },
  { name = "insert", count = 16, writes = true },
  { name = "transaction", count = 10000, writes = true },
  { name = "executemany", count = 10000, writes = true },
  { name = "import", count = 50000, writes = true },
  { name = "pool", count = 6400 },
}

-- The first client is the baseline.
local CLIENTS = {
  { name = "c" },
  { name = "lua5.4-blocking", lua = "lua5.4", loop = "blocking", unsupported = "pool" },
  { name = "lua5.4-luv", lua = "lua5.4", loop = "luv" },
  { name = "luajit-blocking", lua = "luajit", loop = "blocking", unsupported = "pool" },
  { name = "luajit-luv", lua = "luajit", loop = "luv" },
  { name = "go", unsupported = "executemany" },
}
local BASELINE = CLIENTS[1]

-- A row of `wide` takes 88 bytes on the wire, so a frame holds 46 of them.
local READ_SCHEMA = [[
  CREATE TABLE point (id INTEGER PRIMARY KEY, name TEXT, score REAL);
  WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 10000)
  INSERT INTO point SELECT i, printf('user %06d', i), i / 8.0 FROM n;
  CREATE TABLE wide (id INTEGER PRIMARY KEY, name TEXT, score REAL, size INTEGER, data BLOB,
    note TEXT);
  WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100000)
  INSERT INTO wide SELECT i, printf('row %07d', i), i / 8.0, i * 1000, randomblob(16),
    CASE WHEN i % 8 THEN printf('note no. %d', i % 10) END FROM n]]
local WRITE_SCHEMA = "CREATE TABLE sink (id INTEGER PRIMARY KEY, n INTEGER, m INTEGER)"

-- Clients and nodes share one processor, which gives much steadier results than two.
local PIN_TO_CPU = "taskset -c "
  .. machine.output_of "grep Cpus_allowed_list /proc/self/status":match "%d+$"

local parser = harness.parser("bench", "Compares clients.", { rounds = 5, seconds = 0.25 })
parser:option("--workloads", "Default: all."):args "+":choices(statistics.column(WORKLOADS, "name"))
parser:option("--clients", "Default: all."):args "+":choices(statistics.column(CLIENTS, "name"))
parser:option("--count", "Operations per batch, at most 100000."):convert(tonumber)
local options = parser:parse()

local function select_by_name(list, names)
  local selected, is_wanted = {}, { [BASELINE.name] = true }
  for _, name in ipairs(names or {}) do is_wanted[name] = true end
  for _, each in ipairs(list) do
    if not names or is_wanted[each.name] then selected[#selected + 1] = each end
  end
  return selected
end

local function program_of(client)
  if not client.lua then return options.build .. "/bench/" .. client.name end
  return ("env LUA_CPATH='%s/%s/?.so;;' %s bench/clients/lua_dqlite.lua %s"):format(options.build,
    client.lua, client.lua, client.loop)
end

local function empty_sink(address)
  local conn = assert(dqlite.connect(address, { database = "bench" }))
  assert(conn:execute "DELETE FROM sink")
  conn:close()
end

local function measure(client, workload, address)
  if client.unsupported == workload.name then return nil end
  if workload.writes then empty_sink(address) end
  local output = machine.output_of(("exec %s %s %s %s %g %d"):format(PIN_TO_CPU, program_of(client),
    workload.name, address, options.seconds, options.count or workload.count))
  return { rate = assert(tonumber(output), output) }
end

-- Returns the workload's rows for the table of ratios and for the table of rates.
local function compare(clients, workload, address)
  local samples = harness.run_rounds(options.rounds, clients, function(client)
    return measure(client, workload, address)
  end)
  local ratios, rates = { workload.name }, { workload.name }
  for _, client in ipairs(clients) do
    local rate = statistics.median(samples[client], "rate")
    rates[#rates + 1] = rate and markdown.integer(rate) or "-"
    if client ~= BASELINE then
      ratios[#ratios + 1] = rate
        and markdown.summary(statistics.rate_ratios(samples[BASELINE], samples[client])) or "-"
    end
  end
  return markdown.row(ratios), markdown.row(rates)
end

harness.with_sandbox(function(sandbox)
  -- Writes go to a node of their own, so that its snapshots do not include the large table.
  local read_address = nodes.start_single(sandbox, READ_SCHEMA, PIN_TO_CPU)
  local write_address = nodes.start_single(sandbox, WRITE_SCHEMA, PIN_TO_CPU)
  local clients, ratios, rates = select_by_name(CLIENTS, options.clients), {}, {}
  local names = statistics.column(clients, "name")
  for i, workload in ipairs(select_by_name(WORKLOADS, options.workloads)) do
    ratios[i], rates[i] = compare(clients, workload,
      workload.writes and write_address or read_address)
  end
  print(markdown.method(options))
  print "Time per operation, relative to the C client:\n"
  print(markdown.header { "workload", table.unpack(names, 2) })
  print(table.concat(ratios, "\n"))
  print "\nOperations per second:\n"
  print(markdown.header { "workload", table.unpack(names) })
  print(table.concat(rates, "\n"))
end)
