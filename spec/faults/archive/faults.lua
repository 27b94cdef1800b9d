--- What happens to a run (run.lua) while its archiver follows `run.node`. Each fault ends with all
-- processes running and connected.
local archive = require "spec.faults.archive.archive"
local dqlite = require "dqlite"
local record = require "spec.faults.archive.record"

local faults = {}

-- A range ends after twice `--every` and these seconds without a point.
local GRACE_SECONDS = 5

local function others(run)
  local list = {}
  for _, node in ipairs(run.nodes.nodes) do list[#list + 1] = node ~= run.node and node or nil end
  return list
end

-- A proxy carries all messages to its node. Those that it has held back are lost.
local function reconnect(node)
  node.proxy:cut()
  node.proxy:pass()
end

local function restart(run, node)
  node:kill()
  run:await_commits(10)
  node:restart()
end

function faults.kill_archiver(run)
  for _ = 1, 3 do -- also while it starts
    run.archiver:kill()
    run:start_archiver()
    dqlite.sleep(run.generator:number() * run.every)
  end
end

function faults.stop_archiver(run)
  run.archiver:stop "TERM"
  run:await_commits(10)
  run:start_archiver()
end

function faults.kill_node(run)
  restart(run, run.node)
end

function faults.kill_leader(run)
  restart(run, run.nodes:leader())
end

-- The node gets entries that are never committed, and the next leader replaces them.
function faults.isolate_as_leader(run)
  run.nodes:transfer_to(run.node)
  run:await_point()
  for _, node in ipairs(others(run)) do node.proxy:black_hole() end
  dqlite.sleep(2 * run.every)
  run.node:freeze()
  run.node.proxy:black_hole()
  for _, node in ipairs(others(run)) do reconnect(node) end
  run.nodes:wait_for_leader(run.node)
  run.node:thaw()
  run:await_commits(3)
  reconnect(run.node)
end

-- The node falls so far behind that it needs the leader's snapshot.
function faults.isolate_as_follower(run)
  run.nodes:transfer_to(run.generator:pick(others(run)))
  run.node.proxy:black_hole()
  run:await_commits(3 * run.snapshot_entries / 2)
  reconnect(run.node)
end

function faults.drop(run)
  run.writers[1]:while_dropped(function()
    run:await_point()
    run:remember(run:await_point().time)
  end)
end

-- The archiver misses many commits. The last point before them must not stand for that time.
function faults.outage(run)
  if not run.archiver.frozen then run.archiver:freeze() end
  local began = record.now()
  run:await_commits(5)
  dqlite.sleep(2 * run.every + GRACE_SECONDS)
  local time = math.floor(record.now())
  run:await_commits(5)
  run.archiver:thaw()
  run:await_point()
  assert(not archive.covers(run:copy_archive():list(), time),
    ("a time %.0f ms after the archiver was frozen is listed"):format(time - began))
  run:remember(time)
end

return faults
