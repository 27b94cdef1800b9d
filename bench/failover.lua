-- make bench-failover: how long writes pause when the leader fails. Each cluster has three nodes
-- with default settings, in network namespaces. One client writes every 5 ms.
local dqlite = require "dqlite"
local etcd = require "bench.support.etcd"
local eventually = require "spec.support.eventually"
local harness = require "bench.support.harness"
local http = require "spec.support.http"
local markdown = require "bench.support.markdown"
local network = require "spec.support.network"
local now = require "dqlite.core".now
local statistics = require "bench.support.statistics"
local uv = require "luv"

local WRITE_INTERVAL_SECONDS, WARM_UP_SECONDS = 0.005, 1
local SECONDS_BEFORE, SECONDS_AFTER = 1, 8 -- the recorded time around a power loss
local WRITES_AFTER = 200 -- end the recording after any other failure

local parser = harness.parser("bench-failover", "Measures failovers.", { rounds = 5 })
parser:option("--failure", "power: the leader's machine vanishes; kill: only its process does;"
  .. " stop: it gets SIGTERM (lua-dqlite only).", "power"):choices { "power", "kill", "stop" }
parser:flag("--reads", "The client also reads, so the leader has a lease (lua-dqlite only).")
local options = parser:parse()

-- ---- the systems ----
-- `start` returns the leader's machine, a function that writes, and one that closes the client.

local function host_of(machine)
  return "10.9.0." .. machine.host
end

local function dqlite_starter(variables)
  return function(sandbox, machines)
    local addresses, machine_at = {}, {}
    for i, machine in ipairs(machines) do
      addresses[i] = host_of(machine) .. ":9001"
      machine_at[addresses[i]] = machine
    end
    for i, machine in ipairs(machines) do
      machine:start(sandbox.files:fresh "log", variables, "--dir", sandbox.files:fresh "node",
        "--address", addresses[i], "--members", table.concat(addresses, ","))
    end
    local cluster = assert(dqlite.cluster(addresses))
    eventually("three voters", function() return cluster:health().answering == 3 end)
    local pool = assert(cluster:pool())
    assert(pool:execute "CREATE TABLE t (key PRIMARY KEY, value)")
    local function write()
      if options.reads then pool:fetchval "SELECT value FROM t" end
      return pool:execute("REPLACE INTO t VALUES (1, ?)", { now() },
        dqlite.options { idempotent = true })
    end
    return machine_at[assert(cluster:leader()).address], write, function() pool:close(0) end
  end
end

-- This client favours etcd. It talks to a surviving member and retries after 0.1 s, although etcd
-- itself would wait 7 s for a write that it has forwarded to the dead leader.
local function start_etcd(sandbox, machines)
  local members = {}
  for i, machine in ipairs(machines) do
    local host = host_of(machine)
    members[i] = { name = host, client = host .. ":2379", peer = host .. ":2380",
      advertised = host .. ":2380" }
  end
  for i, machine in ipairs(machines) do
    machine.node = sandbox:start(("ip netns exec %s %s"):format(machine.id,
      etcd.command(members[i], members, sandbox.dir)))
  end
  local leader, conn = etcd.await_leader(members), nil
  local function close()
    if conn then conn:close() end
    conn = nil
  end
  local function write()
    conn = conn or http.connect(members[leader % 3 + 1].client)
    local response = conn and conn:post("/v3/kv/put", '{"key":"YQ==","value":"YQ=="}',
      { timeout = 0.1 })
    if not response then close() end
    return response and response.status == 200
  end
  return machines[leader], write, close
end

local SYSTEMS = {
  { label = "lua-dqlite", start = dqlite_starter "" },
  { label = "etcd", start = start_etcd },
  { label = "stock libdqlite", start = dqlite_starter "DQLITE_GUARD=0 DQLITE_FAST_FAILOVER=0" },
}
if options.failure == "stop" or options.reads then SYSTEMS = { SYSTEMS[1] } end

-- ---- measuring ----

-- Appends the time of each successful write to `times`. Stops early after `max_writes`, if given.
local function write_for(seconds, write, times, max_writes)
  local deadline, max_length = now() + seconds, #times + (max_writes or math.huge)
  while now() < deadline and #times < max_length do
    if write() then times[#times + 1] = now() end
    dqlite.sleep(WRITE_INTERVAL_SECONDS)
  end
end

-- Returns the longest `pause` after the failure, and the `counts` of writes per tenth of a second.
local function sample_of(times, failed_at)
  local counts, pause = {}, 0
  for tenth = 1, (SECONDS_BEFORE + SECONDS_AFTER) * 10 do counts[tenth] = 0 end
  for i, time in ipairs(times) do
    local tenth = math.floor((time - failed_at + SECONDS_BEFORE) * 10) + 1
    if counts[tenth] then counts[tenth] = counts[tenth] + 1 end
    if time > failed_at then pause = math.max(pause, time - times[i - 1]) end
  end
  assert(times[#times] > failed_at, "no write succeeded after the failure")
  return { counts = counts, pause = pause }
end

local last_host = 3 -- every cluster gets new machines

local function measure(system, sandbox)
  local machines, times = {}, {}
  for i = 1, 3 do
    last_host = last_host + 1
    machines[i] = network.add("m" .. last_host, last_host)
  end
  local leader, write, close = system.start(sandbox, machines)
  write_for(WARM_UP_SECONDS + SECONDS_BEFORE, write, times)
  local is_power_loss = options.failure == "power"
  if is_power_loss then assert(os.execute(("ip link set %s down"):format(leader.id))) end
  local failed_at = now()
  if options.failure == "stop" then uv.kill(leader.node.pid, "sigterm") else leader:kill() end
  write_for(SECONDS_AFTER, write, times, not is_power_loss and WRITES_AFTER)
  close()
  for _, machine in ipairs(machines) do machine:kill() end
  return sample_of(times, failed_at)
end

local samples = harness.run_rounds(options.rounds, SYSTEMS, function(system)
  return harness.with_sandbox(function(sandbox) return measure(system, sandbox) end)
end)

print(markdown.method(options))
print(markdown.header { "system", "seconds without a write" })
for _, system in ipairs(SYSTEMS) do
  print(markdown.row { system.label,
    markdown.summary(statistics.column(samples[system], "pause")) })
end
if options.failure ~= "power" then return end

print(("\nWrites in each 0.1 s of the median round, starting %d s before the failure:\n"):format(
  SECONDS_BEFORE))
for _, system in ipairs(SYSTEMS) do
  local runs = samples[system]
  table.sort(runs, function(a, b) return a.pause < b.pause end)
  print(("    %s: %s"):format(system.label, table.concat(runs[(#runs + 1) // 2].counts, " ")))
end
