--- Builds the errors of a failed leader search: each node's last response, and whether the quorum
-- is lost.
-- @module dqlite.leader.no_leader_error

local errors = require "dqlite.error"
local node_list = require "dqlite.util.node_list"
local numbers = require "dqlite.util.number"

local math, table, ipairs, pairs, rawget, type = math, table, ipairs, pairs, rawget, type

local no_leader = {}

local MAX_NODES, MAX_REASON_BYTES = 20, 200 -- shown in the message; the bytes are per node
local SILENT_SECONDS = 0.25 -- a node that takes longer to respond counts as silent

--- Returns the error for a search with no nodes to try.
-- @tparam[opt] table store
-- @treturn table
function no_leader.no_nodes(store)
  local path = type(store) == "table" and rawget(store, "path")
  local reason = type(path) == "string" and errors.visible(path) .. " is missing or lists no nodes"
    or "the store is empty"
  return errors.new { kind = "no_leader", message = "no node to contact: " .. reason }
end

local function shorten(text)
  return #text > MAX_REASON_BYTES and text:sub(1, MAX_REASON_BYTES) .. "..." or text
end

local function reasons(search, now)
  local list = {}
  for i, node in ipairs(search.nodes) do
    if i > MAX_NODES then
      list[i] = ("and %d more nodes"):format(#search.nodes - MAX_NODES)
      break
    end
    local status = node.status
    if node.is_foreign then status = "it belongs to another cluster" end
    if node.in_flight and not (status and now - node.sent_at < SILENT_SECONDS) then
      status = ("no response for %s s"):format(numbers.format("%.1f", now - node.sent_at))
    end
    list[i] = shorten(errors.visible(node.name)) .. ": " .. shorten(status or "not contacted yet")
  end
  return table.concat(list, "; ")
end

local function is_silent(node, now)
  return node.in_flight and now - node.sent_at > SILENT_SECONDS
end

-- Returns the members that respond, by the address that they advertise. A node that has no data and
-- is waiting to join lists only itself, and does not count.
local function responding(search, now)
  local nodes = {}
  for _, node in ipairs(search.nodes) do
    local theirs = node.identity
    local waits = theirs and theirs.members[1] and not node_list.is_cluster(theirs.members)
    if node.responds and not (is_silent(node, now) or waits or node.is_foreign) then
      nodes[theirs and theirs.is_forwarded and theirs.address or node.name] = node
    end
  end
  return nodes
end

-- Returns the number of voters, how many of them respond, how many have not had time to respond
-- yet, and whether any node's role is known. If no role is known, every node counts as a voter.
local function count_voters(search, now)
  local voters, answering, undecided, known, members = 0, 0, 0, false, responding(search, now)
  for _, node in ipairs(search.nodes) do known = known or node.role ~= nil end
  for _, node in ipairs(search.nodes) do
    if not known or node.role == "voter" then
      voters = voters + 1
      if members[node.name] then
        answering = answering + 1
      elseif not node.status and not is_silent(node, now) then
        undecided = undecided + 1
      end
    end
  end
  return voters, answering, undecided, known
end

local function tie(search)
  for _, node in ipairs(search.nodes) do
    if node.cause == "tie" then return node.status end
  end
end

local UNREACHABLE = "%s is unreachable from here: unless that node has just failed, give an address"
  .. " for each node that works from here, such as its published port"

-- Explains a search that has reached only followers. Those that do not vote know no leader.
local function unreachable(search, now)
  local members, _, voters = responding(search, now), count_voters(search, now)
  for _, node in pairs(members) do
    local theirs, leader = node.identity or {}, node.named and search.by_name[node.named]
    local has_failed = leader and (leader.status or is_silent(leader, now))
    if theirs.id and has_failed and not members[node.named] then
      return UNREACHABLE:format("the leader's advertised address "
        .. shorten(errors.visible(node.named)))
    elseif theirs.is_forwarded and voters == 0 then
      return UNREACHABLE:format "no voter responds, so the leader's advertised address"
    end
  end
end

local function has_response(search, now)
  for _, node in ipairs(search.nodes) do
    if node.responds and not is_silent(node, now) then return true end
  end
end

local function quorum(search, now)
  local voters, answering, undecided, known = count_voters(search, now)
  local needed = math.floor(voters / 2) + 1
  if answering < needed and answering + undecided >= needed then
    return "there was too little time to hear from enough nodes"
  end
  -- The cluster may be healthy, if the client lacks a certificate or a route.
  if not has_response(search, now) then return "no node could be reached" end
  if not known and answering > 0 then
    return ("%d of %d nodes %s but know%s of no others: not joined yet?"):format(answering, voters,
      answering == 1 and "responds" or "respond", answering == 1 and "s" or "")
  end
  if answering >= needed then
    return ("%d of %d voters respond, which is a quorum: an election may be in progress"):format(
      answering, voters)
  end
  return ("there is no quorum: %d of %d voters %s, %d %s needed"):format(answering,
    voters, answering == 1 and "responds" or "respond", needed, needed == 1 and "is" or "are")
end

local function new_error(seconds, reason, cause)
  return errors.new {
    kind = "no_leader",
    message = ("no leader was found in %s s (%s)"):format(numbers.format("%.1f", seconds), reason),
    fatal = true,
    retryable = true,
    cause = cause,
  }
end

--- Returns the error for a search that has found no leader so far.
-- @tparam table search
-- @tparam[opt] number since when the outage began, if that was before the search
-- @treturn table
function no_leader.error(search, since)
  for _, node in ipairs(search.nodes) do
    if node.local_error then return node.local_error end
  end
  local now, conflict = search.loop.now(), tie(search)
  local verdict = conflict or unreachable(search, now) or quorum(search, now)
  return new_error(now - (since or search.outage_since or search.began),
    verdict .. "; " .. reasons(search, now), conflict and { name = "tie", problem = conflict })
end

--- Returns the error for a leader that has stopped responding, before any search has begun.
-- @tparam number seconds how long it has been silent
-- @tparam[opt] string name the leader's name
-- @treturn table
function no_leader.silent(seconds, name)
  return new_error(seconds, ("%s is not responding, and no other node has taken over"):format(
    name and shorten(errors.visible(name)) or "the last leader"))
end

return no_leader
