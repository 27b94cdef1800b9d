-- run.lua DIRECTORY: runs the rounds of faults that SEED selects on one cluster, and checks Raft's
-- invariants and its progress. After a failure, the trace goes to the directory. `make test-raft`
-- builds the nodes with tiny segments and snapshot intervals; see docs/internals/testing.md.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local faults = require "spec.faults.raft.faults"
local new_rig = require "spec.faults.raft.rig"
local scratch = require "spec.support.scratch"
local storage = require "dqlite.node_core".storage
local uv = require "luv"

local DIRECTORY = assert(arg[1], "usage: run.lua DIRECTORY")
local SEED = tonumber(os.getenv "SEED" or 1)
local ROUNDS, MAX_STEPS = 10, 12 -- of a seed, and of a round

assert(storage.SEGMENT_BYTES < 2 ^ 20, "this needs the build of `make test-raft`")

local rig = new_rig(SEED)

-- ---- the steps of a round ----

local function write_and_read()
  rig.workload:write(rig:leader())
  rig.workload:read(rig.random:pick(rig.nodes))
end

local function repair_a_node()
  local node = rig.random:pick(rig.nodes)
  rig:set_links(node, nil)
  rig:revive(node)
end

-- Each round leaves out some faults, or the writes, which would otherwise always mask the rest.
local function choose_steps()
  local names, steps = {}, { repair_a_node }
  for _ = 1, rig.random:pick { 0, 1, 3 } do table.insert(steps, write_and_read) end
  for name in pairs(faults) do table.insert(names, name) end
  table.sort(names)
  for _, name in ipairs(names) do
    if rig.random:chance(0.4) then table.insert(steps, faults[name]) end
  end
  return steps
end

-- ---- after a round ----
--
-- Nothing is written here, since a new snapshot would free a follower that is stuck.

local function await_agreement(what, nodes)
  rig.checker:forget_acknowledgements()
  rig:await(what .. " have caught up", function()
    for _, node in ipairs(nodes) do
      if not rig.checker:has_caught_up(tonumber(node.id)) then return false, "node " .. node.id end
    end
    return rig:leader():is_running()
  end)
end

-- Repairs only a bare majority of the nodes, which must all be voters, and kills the others.
local function await_majority()
  local majority = { table.unpack(rig.nodes) }
  while #majority - 1 > #rig.nodes / 2 do
    rig:kill(table.remove(majority, rig.random:upto(#majority)))
  end
  for _, node in ipairs(majority) do rig:revive(node) end
  await_agreement("the nodes of a majority", majority)
end

-- An election can undo a change of roles that was not committed.
local function await_all()
  for _, node in ipairs(rig.nodes) do rig:revive(node) end
  repeat
    local term = rig.checker.term
    for _, node in ipairs(rig.nodes) do rig:promote(node) end
    await_agreement("all nodes", rig.nodes)
  until rig.checker.term == term
  rig.have_roles_changed = false
end

local function run_round()
  local steps = choose_steps()
  for _ = 1, rig.random:upto(MAX_STEPS) do
    rig.random:pick(steps)(rig)
    rig:pause(rig.random:pick { 0, 0.01, 0.05, 0.2 })
  end
  rig.network:heal()
  if rig.random:chance(0.5) and not rig.have_roles_changed then await_majority() end
  await_all()
end

-- A follower fails for good, and misses some writes before it is demoted or removed.
local function replace_a_follower()
  local node = rig.random:pick(rig.nodes)
  if node == rig:leader() then return end
  rig:kill(node)
  rig.workload:write(rig:leader())
  rig:pause(0.1)
  if rig.random:chance(0.5) then faults.transfer(rig) end
  if rig.random:chance(0.5) then
    rig:demote(node)
    rig:await_release()
  end
  rig:remove(node)
  rig:await_release()
  rig:add()
  await_all()
end

local function run()
  rig:start()
  await_all()
  for round = 1, ROUNDS do
    print(("round %d"):format(round))
    rig.checker:note("round %d", round)
    rig:reseed()
    run_round()
    if rig.random:chance(0.3) then replace_a_follower() end
  end
  rig:await("all nodes have every write", function()
    return rig.workload:is_replicated(rig.nodes)
  end)
end

io.stdout:setvbuf "line"
dqlite.run(function()
  uv.new_signal():start("sigpipe", function() end)
  local ok, err = pcall(run)
  local path = ("%s/seed-%d.log"):format(DIRECTORY, SEED)
  if not ok then
    scratch.write(path, rig:report())
    print(("FAIL seed %d: %s\nIts trace is in %s. To repeat it: make test-raft SCALE=0 SEED=%d")
      :format(SEED, err, path, SEED))
  end
  cluster.stop_all()
  print(("%d terms, %d entries"):format(rig.checker.term, rig.checker.commit_index))
  print(ok and "1 passed, 0 failed" or "0 passed, 1 failed")
  os.exit(ok)
end)
