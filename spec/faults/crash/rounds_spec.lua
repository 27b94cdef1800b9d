-- In each round one, two or all three machines crash, most often by a power cut, at a moment that
-- a scene chooses. They must come back by themselves, without a repair, and lose nothing.
-- SCALE=25 runs 100 rounds, SEED=n others, and SCENES="torn large" selects scenes. The seeds 1, 2
-- and 3 use ext4, XFS and Btrfs, and so on in turn. With MIXED=/path/to/checkout, each start of a
-- machine runs either that built version or this one.
local core = require "dqlite.core"
local dqlite = require "dqlite"
local lingering = require "spec.support.lingering"
local machine = require "spec.faults.crash.machine"
local random = require "spec.support.random"
local rigs = require "spec.faults.crash.rig"
local scale = require "spec.support.scale"
local watchdog = require "spec.support.watchdog"

local ROUNDS, SEED = scale.count(4), tonumber(os.getenv "SEED" or 1)
local MIXED = os.getenv "MIXED"
local ROUNDS_PER_CLUSTER = 15 -- the databases grow, and comparing them takes longer

local FILLING = "write open-*"
local NO_APPEND = "!(append *|" .. FILLING .. ")"
local INSTALLING = "@(* *snapshot*|* tmp-*|unlink 0*|sync data)"

local rig, generator, victims
local clients = {} -- from spec.support.lingering
local totals = { rounds = 0, power_cuts = 0, all_down = 0, planned = 0, filled = 0, lists = 0 }

-- From 0 to n
local function upto(n)
  return generator:upto(n + 1) - 1
end

local function start(each)
  each:assert_no_crash()
  each.checkout = MIXED and generator:pick { MIXED, false }
  each.snapshot_entries = generator:pick { 4, 16, 64, 64 }
  each:start()
end

-- A follower refuses the reader, and since libdqlite 1.18.2 the idle client too.
local function attach_clients(node)
  for _, attach in ipairs { lingering.idle, lingering.reader } do
    local conn, read_rest = attach(node.address, generator:pick { "first", "second" }, 0.2)
    if conn then clients[conn] = read_rest or false end
  end
end

local function detach_clients()
  for conn, read_rest in pairs(clients) do
    if read_rest then read_rest() end
    conn:close()
  end
  clients = {}
end

-- Waits until a plan has killed the first victim. The planned call may never come.
local function await_kill(seconds)
  local deadline = core.now() + seconds
  victims[1]:die_with(victims)
  while victims[1]:is_running() and core.now() < deadline do dqlite.sleep(0.005) end
end

local function kill_at(skip, pattern, seconds)
  victims[1]:plan("kill %d 0 %s", skip, pattern)
  if not victims[1]:is_running() then start(victims[1]) end
  await_kill(seconds or 3)
end

local function has_torn_filled_segment(node)
  local name = (node:first_hit "tear" or ""):match "append (%S+)"
  return name and node:count_filled_segments(name) == 1
end

-- Each scene gets the first victim, and returns when all victims are to crash.
local scenes = {}

function scenes.random()
  dqlite.sleep(upto(700) / 1000)
end

-- Taking a snapshot, closing a segment, removing old files
function scenes.snapshot()
  kill_at(upto(30), NO_APPEND)
end

function scenes.torn(node)
  local pattern = generator:pick { "append open-* 0 *", "append *", "append * * ?????*" }
  node:plan("tear %d %d %s", upto(1), upto(1e6), pattern)
  await_kill(watchdog.SECONDS)
end

-- In a segment that was filled with zeros, the file system's journal hides no part of a torn write.
function scenes.torn_filled(node)
  if machine.fills_segments then
    node:record_filling()
    rig:await("it uses a filled segment", function() return node:has_reached_filled_segment() end)
  end
  scenes.torn(node)
end

function scenes.filling()
  kill_at(upto(40), FILLING)
end

-- A slow disk lets entries queue up, so that the torn write has several batches.
function scenes.torn_queue(node)
  node:plan "slow 0 30 append *"
  rig:await("a write is slow", function() return node:first_hit() end)
  node:plan("tear 0 %d append *", upto(1e6))
  await_kill(3)
end

-- A write that outgrows its segment
function scenes.large(node)
  node:plan("kill 0 %d append * * ???????*", 1 + upto(12000))
  node:die_with(victims)
  rig:write_large(9 + upto(100) / 100, 3)
  await_kill(1)
end

-- Installing a snapshot from the leader
function scenes.install(node)
  node:kill()
  rig:await_writes(260)
  kill_at(upto(14), INSTALLING)
end

-- Pauses a former leader, which has clients and open segments, until it needs a snapshot.
local function leave_behind(node)
  local others = rig:others(node)
  rig:transfer_to(node)
  attach_clients(node)
  rig:transfer_to(others[1])
  attach_clients(node)
  node:signal "sigstop"
  rig:transfer_to(others[2]) -- which queues no entries for it
  rig:await_writes(260)
end

-- Such a node installs the snapshot, and then leads.
function scenes.caught_up(node)
  leave_behind(node)
  node:signal "sigcont"
  rig:transfer_to(node)
  rig:await_writes(2)
end

-- It crashes during the installation.
function scenes.behind(node)
  leave_behind(node)
  node:plan("kill %d 0 %s", upto(14), INSTALLING)
  node:signal "sigcont"
  await_kill(3)
end

-- A former leader has entries that the others never got, in one or two segments.
function scenes.truncate(node)
  local others = rig:others(node)
  rig:transfer_to(node)
  machine.crash(others)
  if generator:chance(0.5) then rig:query("third", "CREATE TABLE t AS SELECT zeroblob(9e6)", 1) end
  dqlite.sleep(0.1)
  node:kill()
  for _, each in ipairs(others) do start(each) end
  rig:await_writes(2)
  kill_at(upto(5), "@(* tmp-0*|unlink 0*)", 2)
end

-- Joining with an empty disk
function scenes.join(node)
  node:kill()
  node:wipe()
  kill_at(upto(45), NO_APPEND)
end

-- A second crash, while the node recovers from the first
function scenes.restart(node)
  machine.crash({ node }, true)
  kill_at(upto(25), NO_APPEND)
end

-- The first start of a cluster
function scenes.first(node)
  rig:stop_writers()
  machine.crash(rig)
  for _, each in ipairs(rig) do each:wipe() end
  for _, each in ipairs(rig:others(node)) do start(each) end
  kill_at(upto(35), "*", 4)
end

local NAMES = {}
for name in (os.getenv "SCENES" or [[snapshot torn_filled install truncate torn large restart
  torn_queue behind filling join random caught_up first]]):gmatch "%S+" do
  NAMES[#NAMES + 1] = assert(scenes[name] and name, "no such scene")
end

local function choose_victims(count)
  local left, chosen = { table.unpack(rig) }, {}
  for i = 1, count do chosen[i] = table.remove(left, generator:upto(#left)) end
  return chosen
end

-- A database without its view is blank, so the nodes unload it (docs/internals/unloading.md).
local function change_tenants()
  local versions = {}
  for _, name in ipairs { "tenant1", "tenant2", "tenant3" } do
    rig:execute("CREATE VIEW IF NOT EXISTS v AS SELECT 1", name)
    if generator:chance(0.7) then rig:execute("DROP VIEW IF EXISTS v", name) end
    versions[name] = rig:execute("PRAGMA schema_version", name)[1]
  end
  return versions
end

local function verify_tenants(versions)
  for name, version in pairs(versions) do
    assert.same(version, rig:execute("PRAGMA schema_version", name)[1], name)
  end
end

local function play(name, count, cuts_power)
  victims = choose_victims(count)
  rig:start_writers()
  rig:await_writes(2)
  local tenants = change_tenants()
  attach_clients(generator:pick(rig))
  scenes[name](victims[1])
  machine.crash(victims, cuts_power)
  for key, is_true in pairs { rounds = true, power_cuts = cuts_power, all_down = count == #rig,
    filled = cuts_power and has_torn_filled_segment(victims[1]),
    planned = name ~= "random" and victims[1]:first_hit(name:find "^torn" and "tear") } do
    totals[key] = totals[key] + (is_true and 1 or 0)
  end
  victims[1]:plan()
  for _, each in ipairs(victims) do start(each) end
  if name == "first" then rig:create_tables() else verify_tenants(tenants) end
  local earlier_lists = rig.ledgers.first:count_lists()
  rig:verify()
  totals.lists = totals.lists + rig.ledgers.first:count_lists() - earlier_lists
  detach_clients()
  for _, each in ipairs(rig) do
    each:assert_no_crash()
    assert(not each:has "repair", each:describe())
  end
end

describe("three machines", function()
  local rounds_left, choices = 0, random(SEED)
  if not machine.has_power_switch then pending("lose power: " .. machine.why_no_power_switch) end

  teardown(function()
    rigs.close_all()
    print(("\n%d rounds: %d with a power cut, %d with all nodes down, %d at a chosen file call")
      :format(totals.rounds, totals.power_cuts, totals.all_down, totals.planned))
    if machine.has_power_switch then
      print(("The file system was %s; %d power cuts tore a write in a filled segment")
        :format(machine.file_system, totals.filled))
    end
    print(("%d atomic lists were confirmed"):format(totals.lists))
  end)

  for round = 1, ROUNDS do
    local seed = choices:upto(1000000000)
    local name, count = NAMES[(round - 1) % #NAMES + 1], choices:upto(3)
    local cuts_power = (choices:chance(0.6) or name:find "^torn") and machine.has_power_switch
    it(("lose nothing: SEED=%d, round %d, %s, %s of %d"):format(SEED, round, name,
      cuts_power and "power cut on " .. machine.file_system or "kill", count), function()
      if rounds_left == 0 then
        rigs.close_all()
        rig, rounds_left = rigs.start(3), ROUNDS_PER_CLUSTER
      end
      local after = rounds_left - 1
      generator, rounds_left = random(seed), 0 -- after a failure, the next round gets a new cluster
      play(name, count, cuts_power)
      rounds_left = after
    end)
  end
end)
