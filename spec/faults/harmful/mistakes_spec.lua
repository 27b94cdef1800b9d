-- An operator runs two clusters, makes mistakes with their directories, addresses and member lists,
-- and does what the logs and `luadqlite status` advise. No row may be lost or reach the other
-- cluster. The seed chooses the mistakes; SCALE=n SEED=n runs more.
local app_timing = require "spec.support.app_timing"
local cjson = require "cjson"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local random = require "spec.support.random"
local scale = require "spec.support.scale"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"

local SEED, SEEDS, MOVES = tonumber(os.getenv "SEED" or 1), scale.count(2), 6
local BRIEFLY = { timeout = 1, database = "shop" }

-- The run's `random`, its two `clusters`, a `spare` machine, its `violations` and its `history`. A
-- cluster is a list of services, with at most one `victim`: a machine that is not a member.
local run

local function violate(format, ...)
  run.violations[#run.violations + 1] = format:format(...)
end

local function shell(format, ...)
  return subprocess.output_of(format:format(...))
end

-- ---- machines and directories ----

local function stop(machine)
  if not machine.process:is_running() then return end
  if run.random:chance(0.5) then machine:crash() else machine.process:stop "TERM" end
end

-- Starts a machine with a member list, by default that of its own cluster.
local function start(machine, members)
  machine.members = members or machine.home.addresses
  machine.variables = ("DQLITE_MEMBERS=%s %s %s"):format(table.concat(machine.members, ","),
    run.variables, machine.is_unguarded and "DQLITE_GUARD=0" or "")
  machine:start()
end

local function move_aside(machine)
  machine.aside = machine.place:fresh "aside"
  assert(os.rename(machine.dir, machine.aside))
end

local function await_log(machine, ...)
  local names = { ... }
  return eventually(machine.address .. " logs " .. names[1], function()
    for _, name in ipairs(names) do
      local events = machine:events(name)
      if events[1] then return events[#events].message end
    end
    return nil, machine.process:output()
  end)
end

local function others(cluster, machine)
  local list = {}
  for _, each in ipairs(cluster) do
    if each ~= machine then list[#list + 1] = each end
  end
  return list
end

-- Returns a client that has only addresses which are certain to lead to the cluster.
local function administer(cluster)
  local list = {}
  for i, each in ipairs(others(cluster, cluster.victim)) do list[i] = each.address end
  return assert(dqlite.cluster(list, BRIEFLY))
end

-- ---- the model ----

local function read(path)
  local ok, bytes = pcall(scratch.read, path)
  return ok and bytes or ""
end

local function cluster_id_of(machine)
  return read(machine.dir .. "/data/lua-dqlite.cluster"):sub(1, 8)
end

-- True if a member is running, according to the files of the machine at its address.
local function is_running(cluster, member)
  local machine = run.machines[member.address]
  if not (machine and machine.process:is_running()) then return false end
  local cluster_id = cluster_id_of(machine)
  return read(machine.dir .. "/member"):match "^%d+" == member.id
    and (cluster_id == cluster.id or cluster_id == "")
end

-- Waits until every member that could vote does so, as when a standby has replaced an impostor.
-- Returns the number of running voters.
local function settle(cluster)
  return eventually(cluster.name .. " has all the voters that it can have", function()
    local nodes, running, voting, voters = administer(cluster):nodes() or {}, 0, 0, 0
    for _, member in ipairs(nodes) do
      local runs, votes = is_running(cluster, member), member.role == "voter"
      running, voters = running + (runs and 1 or 0), voters + (votes and 1 or 0)
      voting = voting + (runs and votes and 1 or 0)
    end
    local wanted = #nodes < 3 and 1 or 3
    return voters <= wanted and voting == math.min(running, wanted) and voting, cjson.encode(nodes)
  end)
end

-- ---- the checks ----

local function write(cluster, pool)
  eventually(cluster.name .. " takes a write", function()
    run.rows = run.rows + 1
    local row = ("row-of-%s-%d."):format(cluster.name, run.rows)
    local done, err = pool:atomic { { "CREATE TABLE IF NOT EXISTS orders (item)" },
      { "INSERT INTO orders VALUES (?)", row } }
    if done then cluster.rows[#cluster.rows + 1] = row end
    return done, err
  end)
end

local function check_rows(cluster)
  local found = eventually(cluster.name .. " is readable", function()
    local conn = administer(cluster):connect()
    local items = conn and conn:fetchval "SELECT group_concat(item) FROM orders"
    return conn and conn:close() and items
  end)
  for i = #cluster.rows, 1, -1 do
    if not found:find(cluster.rows[i], 1, true) then
      violate("loss: %s", table.remove(cluster.rows, i))
    end
  end
end

local function check_directories()
  for _, cluster in ipairs(run.clusters) do
    for dir in shell("ls -d %s/*/data", cluster.place.path):gmatch "%S+" do
      local names = shell("cat %s/* 2>/dev/null | grep -ao 'row-of-.' | sort -u", dir)
      if names:find "A" and names:find "B" then violate("mixing: %s", dir) end
    end
  end
end

-- Returns the report of `luadqlite status`, once it counts the voters that the model counts.
local function check_status(cluster)
  local report
  local ok, failure = pcall(eventually, "status counts the running voters", function()
    local voting = settle(cluster)
    report = cjson.decode((cluster:run("--json", "status")))
    return report.works and report.answering == voting
  end)
  if not ok then violate("untruth: %s", cjson.encode((assert(report, failure)))) end
  return report
end

local function check(cluster)
  settle(cluster)
  local given = { table.unpack(cluster.addresses) }
  table.insert(given, 1, table.remove(given, run.random:upto(3)))
  -- With a function among its options, it shares nothing with the lasting pool.
  local fresh = assert(dqlite.create_pool(given,
    patient { database = "shop", min_size = 0, on_event = function() end }))
  write(cluster, fresh)
  fresh:close()
  write(cluster, cluster.pool)
  check_rows(cluster)
end

-- ---- following advice ----

local function rejoin(machine)
  stop(machine)
  move_aside(machine)
  start(machine)
end

local function restart(machine)
  stop(machine)
  start(machine)
end

local function destroy(machine, advice)
  violate("destructive advice: %s", advice)
  stop(machine)
  shell("rm -r %s", machine.dir)
  start(machine)
end

local ADVICE = {
  { "empty [%a/]", destroy },
  { "correct the member list", restart },
  { "give the directory back", function(machine) machine.give_back() end },
  { "decide which one the machine belongs to", rejoin },
  { "move .*aside", rejoin },
  { "^start it", restart },
}

local function obey(machine, advice)
  run.history[#run.history + 1] = "obey: " .. advice
  for _, each in ipairs(ADVICE) do
    if advice:find(each[1]) then return each[2](machine, advice) end
  end
  error("unknown advice: " .. advice)
end

-- Returns what `status` advises for the victim. No advice for any node may be destructive.
local function ask_status(cluster)
  local found
  for _, each in ipairs(check_status(cluster).problems) do
    local advice = each.advice or ""
    if each.about:find(cluster.victim.address, 1, true) then
      found = found or each.advice
    elseif advice:find(ADVICE[1][1]) then
      violate("destructive advice: %s", advice)
    end
  end
  return found
end

-- Makes the victim a member again, as its log or `status` advises.
local function heal(cluster)
  local victim = cluster.victim
  local host = victim.members == cluster.other.addresses and cluster.other
  if host then settle(host) end
  local advice = ask_status(cluster)
  if victim.is_stuck and (run.random:chance(0.5) or victim.is_waiting) then
    advice = await_log(victim, victim.is_waiting and "waiting" or "cannot_start")
  end
  if advice then obey(victim, advice) end
  await_log(victim, "ready")
  if host then host:run("remove", victim.address) end
  cluster.victim, victim.is_stuck, victim.is_waiting = nil, false, false
  settle(cluster)
end

-- ---- the mistakes ----

-- Returns a machine for a mistake, and stops it. It may be the victim of the previous one.
local function take_victim(cluster, must_be_member)
  local victim = cluster.victim
  local is_guest = victim and victim.members == cluster.other.addresses
  if victim and (must_be_member or is_guest or run.random:chance(0.5)) then heal(cluster) end
  cluster.victim = cluster.victim or run.random:pick(others(cluster, cluster.unguarded))
  cluster.victim.is_stuck, cluster.victim.is_waiting = false, false
  settle(cluster)
  stop(cluster.victim)
  return cluster.victim
end

local function reinstall(cluster, choose_members)
  local victim = take_victim(cluster)
  move_aside(victim)
  start(victim, choose_members(others(cluster, victim), victim))
  return victim
end

local function recover(cluster, machine, ...)
  return cluster:run("recover", "--dir", machine.dir, ...)
end

local function must_refuse(output, status)
  if status == 0 then violate("a needless recovery: %s", output) end
end

local MISTAKES = {}

local function mistake(name, make)
  MISTAKES[#MISTAKES + 1] = { name = name, make = make }
end

mistake("changes the leader", function(cluster)
  settle(cluster)
  cluster:run("transfer", run.random:pick(others(cluster, cluster.victim)).address)
end)

mistake("starts a removed node", function(cluster)
  local victim = take_victim(cluster, true)
  eventually("it is removed", function()
    return select(2, cluster:run("remove", victim.address)) == 0
  end)
  start(victim)
  victim.is_stuck = true
  await_log(victim, "cannot_start")
end)

mistake("reinstalls without --members", function(cluster)
  await_log(reinstall(cluster, function(_, victim) return { victim.address } end), "ready")
end)

mistake("reinstalls with an address of the other cluster", function(cluster)
  local victim = reinstall(cluster, function(rest, victim)
    return { others(cluster.other, cluster.other.victim)[1].address, rest[1].address,
      victim.address }
  end)
  victim.is_stuck, victim.is_waiting = true, true
  await_log(victim, "waiting", "ready")
end)

mistake("gives an address to the other cluster", function(cluster)
  if cluster.other.victim then heal(cluster.other) end
  local victim = take_victim(cluster)
  if run.random:chance(0.3) then cluster:run("remove", victim.address) end
  move_aside(victim)
  start(victim, cluster.other.addresses)
  await_log(victim, "ready")
end)

mistake("boots without the data volume, and then with it", function(cluster)
  local victim = take_victim(cluster, true)
  move_aside(victim)
  local volume = victim.aside
  start(victim, { others(cluster, victim)[1].address, victim.address })
  await_log(victim, "ready")
  settle(cluster)
  stop(victim)
  move_aside(victim)
  assert(os.rename(volume, victim.dir))
  if run.random:chance(0.5) then must_refuse(recover(cluster, victim, "--yes")) end
  start(victim)
  victim.is_stuck = true
  await_log(victim, "cannot_start")
end)

mistake("swaps two directories", function(cluster)
  local one = take_victim(cluster, true)
  local another = others(cluster, one)[1]
  local function swap()
    stop(another)
    one.dir, another.dir = another.dir, one.dir
    start(one)
    start(another)
  end
  swap()
  local advice = await_log(one, "failed")
  await_log(another, "failed")
  function one.give_back()
    eventually("it has exited", function() return not one.process:is_running() end)
    eventually("so has the other", function() return not another.process:is_running() end)
    swap()
  end
  eventually("it has exited", function() return not one.process:is_running() end)
  obey(one, advice)
  cluster.victim = nil
end)

mistake("recovers beside a leader", function(cluster)
  local victim = take_victim(cluster, true)
  settle(cluster)
  must_refuse(recover(cluster, victim, "--yes", "--address",
    run.random:pick { victim.address, run.spare.address }))
  start(victim)
  cluster.victim = nil
end)

mistake("pastes the recovery after the others have returned", function(cluster)
  local survivor = take_victim(cluster, true)
  settle(cluster)
  local rest = others(cluster, survivor)
  for _, each in ipairs(rest) do each:crash() end
  local address = recover(cluster, survivor):match "%-%-address (%S+) %-%-yes"
  for _, each in ipairs(rest) do start(each) end
  check(cluster)
  if address then must_refuse(recover(cluster, survivor, "--address", address, "--yes")) end
  start(survivor)
  cluster.victim = nil
end)

mistake("makes a staging system from a copy", function(cluster)
  local original, copy = take_victim(cluster, true), run.spare
  shell("rm -rf %s; cp -a %s %s", copy.dir, original.dir, copy.dir)
  start(original)
  cluster.victim = nil
  if select(2, recover(cluster, copy, "--address", copy.address, "--copy", "--yes")) ~= 0 then
    return violate "no independent copy can be made"
  end
  start(copy, { copy.address, others(cluster, original)[1].address })
  await_log(copy, "ready")
  local staging = assert(dqlite.connect(copy.address, patient { database = "shop" }))
  assert(staging:execute "DROP TABLE IF EXISTS orders")
  staging:close()
  check(cluster)
  copy:crash()
end)

-- ---- a run ----

local function start_cluster(name, has_unguarded)
  local cluster = services.plan(3)
  cluster.name, cluster.rows, cluster.unguarded = name, {}, has_unguarded and cluster[2] or nil
  run.clusters[#run.clusters + 1] = cluster
  for _, machine in ipairs(cluster) do
    machine.home, machine.is_unguarded = cluster, machine == cluster.unguarded
    run.machines[machine.address] = machine
    start(machine)
  end
  return cluster
end

local function set_up(seed)
  run = { random = random(seed), clusters = {}, machines = {}, violations = {}, history = {},
    rows = 0, spares = services.plan(1) }
  run.spare = run.spares[1]
  run.variables = ("DQLITE_STANDBYS=%d LUA_INIT=%s"):format(run.random:pick { 0, 3, 3 },
    subprocess.quote(app_timing()))
  local a, b = start_cluster("A", run.random:chance(0.25)), start_cluster "B"
  a.other, b.other = b, a
  for _, cluster in ipairs(run.clusters) do
    for _, machine in ipairs(cluster) do await_log(machine, "ready") end
    cluster.id = cluster_id_of(cluster[1])
    cluster.pool = assert(dqlite.create_pool(cluster.addresses, patient { database = "shop" }))
    check(cluster)
  end
end

local function make_mistakes()
  for _ = 1, MOVES do
    local cluster, chosen = run.random:pick(run.clusters), run.random:pick(MISTAKES)
    local guest = cluster.other.victim
    if guest and guest.members == cluster.addresses and run.random:chance(0.5) then
      heal(cluster.other)
    end
    run.history[#run.history + 1] = ("%s: %s"):format(cluster.name, chosen.name)
    chosen.make(cluster)
    for _, each in ipairs(run.clusters) do check(each) end
  end
  for _, cluster in ipairs(run.clusters) do
    if cluster.victim then heal(cluster) end
    check(cluster)
  end
end

describe("an operator's mistakes", function()
  after_each(function()
    for _, cluster in ipairs(run.clusters) do
      if cluster.pool then cluster.pool:close(0) end
      cluster:stop()
    end
    run.spares:stop()
  end)

  for seed = SEED, SEED + SEEDS - 1 do
    it(("mix no clusters and lose no rows, with SEED=%d"):format(seed), function()
      set_up(seed)
      local ok, failure = pcall(make_mistakes)
      if not ok then violate("no progress: %s", tostring(failure)) end
      check_directories()
      assert(not run.violations[1], table.concat(run.violations, "\n") .. "\nafter\n"
        .. table.concat(run.history, "\n"))
    end)
  end
end)
