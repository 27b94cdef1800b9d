-- run.lua KIND SECONDS FILE SEED: runs a load on a cluster of real nodes while it is damaged, and
-- writes the history to FILE for check.lua. The exit status is 1 if the cluster could not be
-- healed. KIND is "nodes" (see spec.faults.chaos.nemesis) or "apps" (spec.faults.chaos.apps).
local apps = require "spec.faults.chaos.apps"
local attempts = require "spec.support.attempts"
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local histories = require "spec.faults.chaos.history"
local nemesis = require "spec.faults.chaos.nemesis"
local node = require "dqlite.node"
local proxy = require "spec.support.proxy"
local watchdog = require "spec.support.watchdog"
local workload = require "spec.faults.chaos.workload"

local NODES = { "voter", "voter", "voter", "standby", "spare" }
local LATENCY = 0.05 -- seconds; ELECTION of the checker depends on it
local DATABASE = "chaos"

local KINDS = {
  apps = apps,
  nodes = {
    start = function()
      return cluster.start { nodes = #NODES, roles = NODES, proxied = true, faulty = true,
        latency = LATENCY }
    end,
    damage = function(nodes, history, epoch, deadline)
      nemesis.new(nodes, history, epoch):run(deadline)
    end,
  },
}

local kind, seconds, path, seed = KINDS[arg[1]], tonumber(arg[2]), arg[3], tonumber(arg[4])
assert(kind and seconds and path and seed, "usage: run.lua KIND SECONDS FILE SEED")

local function connect(nodes)
  return assert(dqlite.connect(nodes:addresses(), { database = DATABASE,
    timeout = watchdog.SECONDS }))
end

-- With this latency, a short pause of the machine changes the leader. `use` is then called again.
local function with_connection(nodes, use, history)
  attempts.until_undisturbed(function()
    local conn = connect(nodes)
    local ok, err = pcall(use, conn, history)
    conn:close()
    assert(ok, err)
  end, { needs_leader = true })
end

local function run(history)
  local nodes = kind.start()
  with_connection(nodes, workload.prepare)
  local epoch = core.now()
  local opts = { database = DATABASE, translate = nodes.translate and nodes:translate() }
  local work = workload.start(nodes:addresses(), opts, history, epoch)
  kind.damage(nodes, history, epoch, epoch + seconds)
  work:await_writes(seconds) -- as many as check.lua demands
  work:stop()
  with_connection(nodes, workload.record, history)
end

local function main()
  math.randomseed(seed)
  local history = histories.create(path)
  history:add("setup", {
    seed = seed, seconds = seconds, interpreter = rawget(_G, "jit") and "luajit" or _VERSION,
    server = node.version,
    accounts = workload.ACCOUNTS, balance = workload.BALANCE,
  })
  print(("seed %d, the history is %s"):format(seed, path))
  local ok, err = xpcall(dqlite.run, debug.traceback, run, history)
  history:close()
  cluster.stop_all()
  proxy.stop_all()
  assert(ok, err)
end

main()
