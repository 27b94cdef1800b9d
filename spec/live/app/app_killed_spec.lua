-- dqlite.app: nodes and whole programs are killed at random moments while their machines form a
-- cluster, join one, or replace a lost disk. SCALE=30 runs more of it, SEED=n others.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local machines_of = require "spec.support.machines"
local patient = require "spec.support.patient"
local ports = require "spec.support.ports"
local random = require "spec.support.random"
local scale = require "spec.support.scale"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local ROUNDS = scale.count(1)
local SEED = tonumber(os.getenv "SEED" or 1)

local PROGRAM = [[
  local app = assert(require "dqlite.app".new {
    dir = %q, address = %q, members = { %s }, latency = 0.1 })
  assert(app:ready(1e6))
  print "ready"
  io.stdout:flush()
  while true do os.execute "sleep 1000" end]]

local place, machines, addresses

local function start(machine)
  local listed = {}
  for i, address in ipairs(addresses) do listed[i] = ("%q"):format(address) end
  local text = PROGRAM:format(machine.dir, machine.address, table.concat(listed, ","))
  machine.host = leashed.start(subprocess.lua_command("-e", text), place:fresh "log")
end

local function add()
  local address = "127.0.0.1:" .. ports.free()
  addresses[#addresses + 1] = address
  machines[#machines + 1] = { address = address, dir = place:fresh "machine" }
  return machines[#machines]
end

local function kill_node(machine)
  local children = ("/proc/%d/task/*/children"):format(machine.host.pid) -- there may be none
  subprocess.output_of(("kill -9 $(cat %s) 2>&1"):format(children))
end

local function kill_host(machine)
  machine.host:kill()
  start(machine)
end

-- Kills one of the machines, or its node, a few times in up to three seconds.
local function trouble(generator, victims)
  local left = generator:pick { 0.5, 3 }
  for _ = 1, generator:upto(4) do
    local pause = generator:upto(1000) / 1000 * left
    dqlite.sleep(pause)
    left = left - pause
    generator:pick { kill_node, kill_host }(generator:pick(victims))
  end
end

-- What each machine has printed and lists as the members, if it is ready.
local function look(cluster, machine)
  local out, err = machine.host:output()
  local words = { out, err }
  for _, node in ipairs(out:find "ready" and cluster:node(machine.address):nodes() or {}) do
    words[#words + 1] = node.address .. " " .. node.id
  end
  table.sort(words)
  return table.concat(words, "\n"), #words - 2
end

-- Waits until all machines are ready and list themselves, and nobody else.
local function await_one_cluster()
  local cluster, seen = assert(dqlite.cluster(addresses)), {}
  local ok = pcall(eventually, "one cluster", function()
    local is_one = true
    for i, machine in ipairs(machines) do
      local count
      seen[i], count = look(cluster, machine)
      is_one = is_one and count == #machines and seen[i] == seen[1]
    end
    return is_one
  end)
  cluster:close()
  if not ok then error("there is no single cluster:\n" .. table.concat(seen, "\n\n"), 0) end
end

local function run(sql)
  local conn = assert(dqlite.connect(addresses, patient { database = "kept" }))
  local result = assert(conn:query(sql))
  conn:close()
  return result
end

-- Machines that have formed a cluster, with some data.
local function form(count)
  for _ = 1, count do start(add()) end
  await_one_cluster()
  run "CREATE TABLE t AS SELECT 42 AS a"
end

local SCENES = {
  ["one machine starts"] = function() return { add() } end,
  ["three machines start"] = function() return { add(), add(), add() } end,
  ["a machine joins"] = function()
    form(3)
    return { add() }
  end,
  ["a machine has lost its disk"] = function(generator)
    form(3)
    machines_of.await_roles(assert(dqlite.cluster(addresses)), "3 0 0")
    local machine = generator:pick(machines)
    machine.host:kill()
    machine.dir = place:fresh "machine"
    return { machine }
  end,
}

describe("apps that are killed", function()
  before_each(function() place, machines, addresses = scratch.new(), {}, {} end)
  after_each(function()
    for _, machine in ipairs(machines) do machine.host:kill() end
    place:close()
  end)

  for seed = SEED, SEED + ROUNDS - 1 do
    for title, prepare in pairs(SCENES) do
      it(("form one cluster while %s, SEED=%d"):format(title, seed), function()
        local generator = random(seed)
        local victims = prepare(generator)
        for _, machine in ipairs(victims) do start(machine) end
        trouble(generator, victims)
        await_one_cluster()
        if #victims < #machines then assert.equal(42, run("SELECT a FROM t")[1][1]) end
      end)
    end
  end
end)
