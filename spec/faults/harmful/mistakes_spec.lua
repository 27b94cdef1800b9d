-- An operator runs two clusters, makes mistakes with their directories, addresses and member lists,
-- and does what the logs and `luadqlite status` advise. No row may be lost or reach the other
-- cluster, and no correct setup may be refused. The seed chooses the mistakes and the clients;
-- SCALE=n SEED=n runs more.
local advice = require "spec.faults.harmful.mistakes.advice"
local app_timing = require "spec.support.app_timing"
local checks = require "spec.faults.harmful.mistakes.checks"
local client_checks = require "spec.faults.harmful.mistakes.client_checks"
local clients = require "spec.faults.harmful.mistakes.clients"
local dqlite = require "dqlite"
local model = require "spec.faults.harmful.mistakes.model"
local moves = require "spec.faults.harmful.mistakes.moves"
local patient = require "spec.support.patient"
local ports = require "spec.support.ports"
local random = require "spec.support.random"
local scale = require "spec.support.scale"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"

local run, violate, start = model.run, model.violate, model.start
local await_log, cluster_id_of = model.await_log, model.cluster_id_of

local SEED, SEEDS, MOVES = tonumber(os.getenv "SEED" or 1), scale.count(2), 6

local function plan_cluster(name, has_unguarded)
  local cluster = services.plan(3)
  cluster.name, cluster.rows, cluster.unguarded = name, {}, has_unguarded and cluster[2] or nil
  run.clusters[#run.clusters + 1] = cluster
  for _, machine in ipairs(cluster) do
    machine.home, machine.is_unguarded = cluster, machine == cluster.unguarded
    machine.forwarded = "127.0.0.1:" .. ports.free()
    run.machines[machine.address] = machine
  end
  return cluster
end

-- Runs the first machine alone, for an image from before the others joined.
local function begin_alone(machine)
  start(machine, { machine.address })
  await_log(machine, "ready")
  local conn = assert(dqlite.connect(machine.address, patient { database = "shop" }))
  assert(conn:execute "CREATE TABLE orders (item)")
  conn:close()
  machine.process:stop "TERM"
  model.take_image(machine)
end

local function set_up(seed)
  run.random, run.rows, run.spares = random(seed), 0, services.plan(1)
  run.clusters, run.machines, run.violations, run.history = {}, {}, {}, {}
  run.client_random = random(run.random:upto(1000000000))
  run.spare = run.spares[1]
  run.variables = ("DQLITE_STANDBYS=%d LUA_INIT=%s"):format(run.random:pick { 0, 3, 3 },
    subprocess.quote(app_timing()))
  local a, b = plan_cluster("A", run.random:chance(0.25)), plan_cluster "B"
  a.other, b.other = b, a
  for _, machine in ipairs(a) do start(machine) end
  begin_alone(b[1])
  for _, machine in ipairs(b) do start(machine) end
  for _, cluster in ipairs(run.clusters) do
    for _, machine in ipairs(cluster) do await_log(machine, "ready") end
    cluster.id = cluster_id_of(cluster[1])
    cluster.pool = assert(dqlite.create_pool(cluster.addresses, patient { database = "shop" }))
    cluster.clients = client_checks.lasting(cluster)
  end
end

local function make_mistakes()
  for _, each in ipairs(run.clusters) do checks.cluster(each) end
  for _ = 1, MOVES do
    local cluster, chosen = run.random:pick(run.clusters), run.random:pick(moves)
    if chosen.is_split then cluster = run.clusters[2] end -- it has an image, and only guarded nodes
    local guest = cluster.other.victim
    if guest and guest.members == cluster.addresses and run.random:chance(0.5) then
      advice.heal(cluster.other)
    end
    run.history[#run.history + 1] = ("%s: %s"):format(cluster.name, chosen.name)
    chosen.make(cluster)
    for _, each in ipairs(run.clusters) do checks.cluster(each) end
  end
  for _, cluster in ipairs(run.clusters) do
    if cluster.victim then advice.heal(cluster) end
    checks.cluster(cluster)
  end
end

describe("an operator's mistakes", function()
  after_each(function()
    clients.stop_all()
    for _, cluster in ipairs(run.clusters) do
      if cluster.pool then cluster.pool:close(0) end
      cluster:stop()
    end
    run.spares:stop()
  end)

  for seed = SEED, SEED + SEEDS - 1 do
    it(("mix no clusters, lose no rows and refuse no one, with SEED=%d"):format(seed), function()
      set_up(seed)
      local ok, failure = pcall(make_mistakes)
      if not ok then violate("no progress: %s", tostring(failure)) end
      checks.directories()
      assert(not run.violations[1], table.concat(run.violations, "\n") .. "\nafter\n"
        .. table.concat(run.history, "\n"))
    end)
  end
end)
