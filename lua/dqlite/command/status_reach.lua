--- Tells the members that are down from those that only this machine cannot reach, by asking the
-- nodes that it can.
-- @module dqlite.command.status_reach

local core = require "dqlite.core"
local node_list = require "dqlite.util.node_list"
local requests = require "dqlite.protocol.requests"

local ipairs, math = ipairs, math

local POLL_SECONDS = 0.05
local DEFAULT_ELECTION_SECONDS = 3
-- A node that has lost its leader or its quorum notices within this many election timeouts.
local NOTICE = 2.2

local function election_seconds(reader)
  return (reader:status() or {}).election_timeout or DEFAULT_ELECTION_SECONDS
end

-- Sets `heard` to whether the leader hears from a node from now on, so that one which has just
-- stopped does not count. Like Raft, it allows an election timeout of silence. Returns false if the
-- leader does not tell.
local function ask_leader(reader, silent, timeout)
  local max_silence, began = election_seconds(reader), core.now()
  repeat
    core.sleep(POLL_SECONDS)
    local elapsed, is_settled = core.now() - began, true
    local followers = reader:show "FOLLOWERS"
    if not followers then return false end
    for _, node in ipairs(silent) do
      local row = node_list.find_id(followers, node.id)
      local silence = row and row.silent_seconds or math.huge
      if node.role ~= "spare" then node.heard = silence < elapsed end
      is_settled = is_settled and (node.heard ~= false or silence > max_silence)
    end
  until is_settled or elapsed > timeout
  return true
end

-- True if a node names the same leader for longer than it could without a quorum. Returns `guess`
-- if there is no time for that.
local function keeps_leader(reader, address, timeout, guess)
  local seconds = election_seconds(reader) * NOTICE
  if seconds > timeout then return guess end
  local deadline = core.now() + seconds
  repeat
    core.sleep(POLL_SECONDS)
    local leader = reader:ask(timeout, requests.leader)
    if not leader or leader.address ~= address then return false end
  until core.now() > deadline
  return true
end

-- Returns the members that do not respond, a member that names a leader (if possible, itself), and
-- whether any has responded at another address than it advertises.
local function survey(health)
  local silent, witness, is_outside = {}, nil, false
  for _, node in ipairs(health.nodes) do
    if node.id and not node.answers and node.membership ~= "split" then
      silent[#silent + 1] = { id = node.id, role = node.role, heard = nil, unreachable = nil }
    elseif node.id and node.leader and not node.superseded then
      if not witness or node.address == health.leader then witness = node end
    end
    is_outside = is_outside or node.forwarded
  end
  return silent, witness, is_outside
end

local function has_quorum(health, silent)
  local voters = health.answering
  for _, node in ipairs(silent) do
    if node.heard and node.role == "voter" then voters = voters + 1 end
  end
  return voters > health.voters / 2
end

--- Examines the members that have not responded.
-- @tparam table health from cluster:health()
-- @tparam table readers of dqlite.cluster.node_status, by address
-- @tparam number timeout the longest wait, in seconds
-- @treturn boolean true if the cluster has a quorum, counting those that are only unreachable
-- @treturn table for each of them, its `id`, `unreachable` if it may well be running, and `heard`
-- if the leader tells whether it is
return function(health, readers, timeout)
  local silent, witness, is_outside = survey(health)
  local quorum = health.quorum
  local may_be_running = is_outside and health.answering == 0 -- only voters know the leader
  if silent[1] and health.leader and (ask_leader(readers[health.leader], silent, timeout) or quorum)
  then
    quorum = has_quorum(health, silent)
    may_be_running = is_outside
  elseif silent[1] and witness then
    may_be_running = keeps_leader(readers[witness.address], witness.leader, timeout, is_outside)
    quorum = quorum or may_be_running
  end
  for _, node in ipairs(silent) do
    node.unreachable = node.heard or node.heard == nil and may_be_running or nil
  end
  return quorum, silent
end
