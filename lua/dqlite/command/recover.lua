--- `luadqlite recover`: makes a new cluster from what is left of one that has lost its majority.
-- @module dqlite.command.recover

local addresses = require "dqlite.node.address"
local clusters = require "dqlite.cluster"
local core = require "dqlite.core"
local logs = require "dqlite.node.log"
local native = require "dqlite.util.native"
local output = require "dqlite.command.output"

local table, ipairs, require = table, ipairs, require

local PATIENCE = 2 -- seconds for another node to answer

-- ---- the nodes ----

-- Locks the directory of a node (dqlite.app.process) and reads it.
local function open_survivor(dir)
  local saved = core.read_file(dir .. "/member", 65536)
  local id, address = (saved or ""):match "^(%d+) (%S+)\n"
  if not id then
    return nil, dir .. " is not what `luadqlite node --dir` or dqlite.app was given: it has no file"
      .. " `member`. If that was lost, start the node once: it writes it anew"
  elseif id == "0" then
    return nil, dir .. " has no data: its node never joined a cluster"
  end
  local lock = native.load "dqlite.node_core".handle()
  local locked, reason = lock:lock(dir, false)
  if locked == nil then return nil, reason end
  if not locked then
    return nil, dir .. " is in use. If `luadqlite status` says that the cluster does not work, stop"
      .. " the program that runs the node, and wait for its end, which takes up to 10 seconds"
  end
  return { dir = dir, id = id, address = address, lock = lock, log = logs.read(dir .. "/data") }
end

local function is_newer(one, other)
  if one.log.term ~= other.log.term then return one.log.term > other.log.term end
  return one.log.entry > other.log.entry
end

-- Returns the survivors, the most recent first.
local function open_survivors(dirs)
  local list = {}
  for i, dir in ipairs(dirs) do
    local err
    list[i], err = open_survivor(dir)
    if not list[i] then return nil, err end
  end
  table.sort(list, is_newer)
  return list
end

local function has(nodes, field, value)
  for _, node in ipairs(nodes) do
    if node[field] == value then return true end
  end
  return false
end

-- Does a member of the cluster answer there? A machine that waits for others does not list them.
local function answers(address, id, options)
  local cluster = clusters.new(address, options)
  return cluster ~= nil and has(cluster:node(address):nodes() or {}, "id", id)
end

-- Counts the voters that are still there: they answer, or have their data here. The others do not
-- find one that has moved to another address.
local function count_left(survivors, has_moved, context)
  local left, options = 0, context:options(PATIENCE)
  for _, address in ipairs(survivors[1].log.voters) do
    context:progress("asking " .. address)
    local is_here = not has_moved and has(survivors, "address", address)
    if is_here or answers(address, survivors[1].id, options) then
      left = left + 1
    end
  end
  context:progress()
  return left
end

-- Makes the node a cluster of its own.
local function make_cluster(node, address)
  local done, err = require "dqlite.node".recover {
    id = node.id,
    address = address,
    dir = node.dir .. "/data",
    members = { { id = node.id, address = address } },
  }
  if not done then return nil, err end
  local _, reason
  done, _, reason = core.replace_file(node.dir .. "/member",
    ("%s %s\n%s\n"):format(node.id, address, address))
  return done, reason
end

-- ---- the command ----

local PLAN = [[

%d of %d voters are left, so the cluster cannot go on. Nothing was changed yet. What to do:
1. Wait, if more of the nodes may come back with their data: recovering may lose the last writes.
2. If other nodes have kept their data, stop them and run this there, too. Only the one with the
   highest term is to be recovered, and of several with that term the one with the highest entry.
3. Recover it: luadqlite recover --dir %s --address %s --yes
]]

local DONE = [[

The node at %s is a cluster of its own now.
It has everything up to entry %d of term %d. Writes that only the others had are lost.
What to do:
1. Start it, with --address %s.
2. On each other machine, remove the directory of the node, and then start it: it joins by itself
   if its --members has that address. Never start one with its old data.
]]

local recover = { summary = "Make a new cluster from a node that is left, if most are lost." }

function recover.define(command)
  command:option("--dir", "The directory of a node that is left. Several: the newest is recovered.")
    :argname "DIRECTORY":count "+"
  command:option("--address", "Its new address, if the machine has one."):argname "ADDRESS"
  command:flag("--yes", "Do it. Without this, it only says what it would do.")
  command:epilog [[
For a cluster that has lost most of its voters for good. Run it on a machine that has kept its data,
with the program that runs the node stopped:
   luadqlite recover --dir /var/lib/dqlite

It tells what to do next. It refuses if enough voters are left for the cluster to go on.

If all machines have new addresses, their nodes cannot find each other, though no data are lost.
Then recover one of them with --address.]]
end

local function print_survivors(survivors, context)
  local rows = {}
  for i, each in ipairs(survivors) do
    rows[i] = { each.dir, each.address, each.log.term, each.log.entry }
  end
  context:print_table({ "DIRECTORY", "ADDRESS", "TERM", "ENTRY" }, rows)
end

function recover.run(args, context)
  local survivors, err = open_survivors(args.dir)
  if not survivors then return nil, err end
  local newest = survivors[1]
  local voters, left = #newest.log.voters, count_left(survivors, args.address, context)
  if left > voters / 2 then
    return nil, ("%d of %d voters are left, which is enough: `luadqlite status` tells which of them"
      .. " to start"):format(left, voters)
  end
  local address, wrong = addresses.resolve(args.address or newest.address)
  if not address then return nil, wrong end
  print_survivors(survivors, context)
  if not args.yes then
    output.write(PLAN:format(left, voters, newest.dir, address))
    return true
  end
  local done, failed = make_cluster(newest, address)
  if not done then return nil, failed end
  output.write(DONE:format(address, newest.log.entry, newest.log.term, address))
  return true
end

return { recover = recover }
