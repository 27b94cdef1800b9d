--- Decides whether a client may use a leader, and polls other nodes if that is in doubt.
-- docs/internals/leadership.md lists the rules.
-- @module dqlite.leader.admission

local addresses = require "dqlite.util.address"
local coroutines = require "dqlite.util.coroutine"
local errors = require "dqlite.error"
local identity = require "dqlite.leader.identity"
local node_list = require "dqlite.util.node_list"
local loops = require "dqlite.loop"
local probes = require "dqlite.leader.probe"
local routes = require "dqlite.protocol.routes"
local split = require "dqlite.leader.split"

local math, table, ipairs, next = math, table, ipairs, next

local admission = {}

-- The wait for the identity of another node: this long plus a few round trips, unless the caller
-- has less time. A much shorter wait proves nothing.
local POLL_SECONDS, POLL_ROUND_TRIPS, MIN_POLL_SECONDS = 0.4, 5, 0.05

local RECHECK_SECONDS = 1 -- between two polls of the given addresses that a known leader omits

--- Creates what a client remembers of its polls. Only this module writes it.
function admission.new_record()
  return {
    conflicts = {}, -- a leader's name -> its last refusal that named two clusters
    rivals = {}, -- an identity for each rejected side of a split; a refused leader's by its name
    recheck_at = -math.huge,
    was_alone = false, -- the last accepted leader was an unguarded first node without other members
    cut_seconds = 0, -- the total of the consecutive polls that deadlines have cut short
  }
end

-- ---- polling other nodes ----

local function close_all(asked)
  for _, each in ipairs(asked) do
    if each.probe then each.probe:close() end
  end
end

local function count_pending(asked)
  local count = 0
  for _, each in ipairs(asked) do count = count + (each.is_pending and 1 or 0) end
  return count
end

local function ask(cluster, node, deadline, responded)
  local ok, theirs = coroutines.pcall(node.probe.ask, node.probe, deadline)
  if node.probe.closed then return end
  node.identity = ok and theirs and cluster:observe(theirs) and node_list.is_cluster(theirs.members)
    and theirs
  node.is_pending = false
  node.probe:close()
  responded:signal()
end

-- True if a list also has the forwarded address of a member, whose advertised one may hang.
local function is_duplicate(cluster, nodes, name)
  local alias = cluster:is_bypassed(name) and cluster:alias_of(name)
  return alias and node_list.find_address(nodes, alias)
end

-- Asks the nodes concurrently, until all have responded or `is_decided(asked)` is true. Returns
-- `asked`: for each node, its `name`, its `identity` if it has told one, and `is_pending`. The
-- leader is not asked again. `asked.is_late` is true if a node has not responded in time, and
-- `asked.cut_at` is that time in seconds if the caller's deadline has shortened it.
local function poll(cluster, nodes, leader, deadline, is_decided)
  local loop, settings = cluster.loop, cluster.settings
  local asked = { is_late = false, cut_at = false, sides = false }
  local responded, now = loops.cond(loop), loop.now()
  local wanted = POLL_SECONDS + POLL_ROUND_TRIPS * leader.round_trip
  local seconds = math.min(wanted, (deadline - now) / 2)
  deadline = now + seconds
  for i = 1, math.min(#nodes, node_list.MAX_QUERIED) do
    local name = nodes[i].address
    local is_leader = leader.name and addresses.same(name, leader.name)
    local address = not (is_leader or is_duplicate(cluster, nodes, name))
      and routes.find(settings, name)
    asked[i] = { name = name, identity = is_leader and leader,
      probe = address and probes.new(settings, name, address, loop), is_pending = address and true }
    local run = address and coroutines.bind(ask, cluster, asked[i], deadline, responded)
    if run and loop.start then loop.start(run) elseif run then run() end
  end
  while count_pending(asked) > 0 and not (is_decided and is_decided(asked)) do
    local is_signalled, kind, reason = responded:wait(deadline)
    if kind == "misuse" then
      close_all(asked)
      errors.misuse(reason)
    end
    if not is_signalled then break end
  end
  close_all(asked)
  asked.is_late = loop.now() >= deadline
  asked.cut_at = asked.is_late and seconds < wanted and seconds
  return asked
end

--- Returns the identity of the member at an address, or a false value if none responds promptly.
function admission.identity_at(cluster, name)
  return poll(cluster, { { address = name } }, { round_trip = 0 }, math.huge)[1].identity
end

-- Leaves out the former members of the leader's cluster, who would count for each side of a split.
local function without_former(asked, leader)
  local kept = {}
  for _, node in ipairs(asked) do
    local theirs = node.identity
    local is_former = theirs and theirs.id and not identity.differ(theirs, leader)
      and not identity.is_listed(leader.members, theirs)
    if not is_former then kept[#kept + 1] = node end
  end
  return kept
end

-- Like `poll`, but tells the sides of a split apart, and returns the other sides in `asked.sides`.
-- The leader is asked again for that, since a change of the members could look like a split.
local function poll_sides(cluster, nodes, leader, deadline, is_decided)
  local asked = poll(cluster, nodes, leader, deadline, function(so_far)
    return not split.suspects(so_far, leader)[1] and is_decided(without_former(so_far, leader))
  end)
  local suspects = split.suspects(asked, leader)
  if not suspects[1] then return asked end
  local all = node_list.merge(node_list.merge(nodes, { { address = leader.name } }), leader.members)
  for _, suspect in ipairs(suspects) do all = node_list.merge(all, suspect.members) end
  local again = poll(cluster, all, { round_trip = leader.round_trip }, deadline)
  local sides = split.mark(again, leader)
  if not sides[1] then
    asked.cut_at = asked.cut_at or again.cut_at
    return asked
  end
  for i, node in ipairs(asked) do node.identity = again[i].identity end
  asked = without_former(asked, leader)
  asked.sides = sides
  return asked
end

local function is_with(node, theirs)
  return node.identity and (node.identity == theirs or identity.share_id(node.identity, theirs))
end

-- Returns the names of the nodes that are known to be in the cluster with this identity.
local function names_with(asked, theirs)
  local names = {}
  for _, each in ipairs(asked) do
    if is_with(each, theirs) then names[#names + 1] = errors.visible(each.name) end
  end
  return names
end

-- Returns the names of the nodes in this cluster, and those in the largest other one.
local function tally(asked, theirs)
  local against = {}
  identity.share_cluster_ids(asked)
  for _, each in ipairs(asked) do
    local is_other = each.identity and identity.differ(each.identity, theirs)
    local names = is_other and names_with(asked, each.identity)
    if names and #names > #against then against = names end
  end
  return names_with(asked, theirs), against
end

-- Counts the nodes that a leader omits and that have yet to respond. Behind forwarded ports, each
-- may have been asked at two addresses.
local function count_unlisted_pending(cluster, asked, theirs)
  local given, learned = 0, 0
  for _, each in ipairs(asked) do
    if each.is_pending and not cluster:is_listed_by(theirs, each.name) then
      if cluster:is_bypassed(each.name) then learned = learned + 1 else given = given + 1 end
    end
  end
  return math.max(given, learned)
end

-- ---- choosing a cluster ----

--- Returns the error for a node that must not be used. It counts as no response.
function admission.error(theirs, message, cause)
  return errors.new { kind = "not_leader", message = message, address = theirs.name, fatal = true,
    retryable = true, cause = { name = cause or "other_cluster", problem = message } }
end

local refuse = admission.error

local function refuse_conflict(cluster, theirs, with, against, is_tie)
  local message = ("the addresses lead to different clusters: %s to one, and %s to another"):format(
    with[1] and table.concat(with, ", ") or errors.visible(theirs.name),
    table.concat(against, ", "))
  cluster.polls.conflicts[theirs.name] = refuse(theirs, message, is_tie and "tie")
  return cluster.polls.conflicts[theirs.name]
end

local function refuse_late(cluster, theirs)
  return cluster.polls.conflicts[theirs.name]
    or refuse(theirs, "it may lead another cluster, and there was no time to ask the other nodes")
end

-- True if a node has been silent for a whole poll. Callers with short timeouts share that wait.
local function has_waited(polls, asked)
  if asked.cut_at then return polls.cut_seconds + asked.cut_at >= POLL_SECONDS end
  return asked.is_late
end

-- The majority rule: more of the addresses must lead to the leader's cluster than to any other.
local function refuse_minority(cluster, asked, theirs)
  local with, against = tally(asked, theirs)
  if against[1] and #with <= #against then
    if asked.sides and #with < #against then cluster.polls.rivals[theirs.name] = theirs end
    return refuse_conflict(cluster, theirs, with, against, #with == #against)
  end
  local is_in_doubt = against[1] or next(cluster.polls.conflicts)
  if asked.cut_at and (is_in_doubt or asked.cut_at < MIN_POLL_SECONDS) then
    return refuse_late(cluster, theirs)
  end
end

-- A new client uses the cluster to which most of its responding addresses lead. It need not ask
-- them if the leader lists them all, unless they are host names, which two clusters can share. A
-- single address has already been heard, unless another nginx worker has found the leader.
local function refuse_first(cluster, theirs, deadline)
  local given, needed = cluster.listed or {}, 0
  for _, each in ipairs(given) do
    local is_heard = not given[2] and cluster.heard[each.address]
    if addresses.is_name(each.address) and not is_heard then needed = math.min(#given, 2) end
  end
  local lists_all = cluster:count_unlisted(theirs) == 0
  local can_differ = given[2] or cluster.leaders or theirs.cluster_id
  if needed == 0 and lists_all or not can_differ then return nil end
  local function is_decided(asked)
    local with, against = tally(asked, theirs)
    return #with > #against + count_pending(asked) or not against[1]
      and with[math.max(needed, 1)] and count_unlisted_pending(cluster, asked, theirs) == 0
  end
  local asked = poll_sides(cluster, given, theirs, deadline, is_decided)
  local err = refuse_minority(cluster, asked, theirs)
  if not (err or lists_all) and cluster.leaders and not names_with(asked, theirs)[1] then
    err = refuse(theirs, "none of the given addresses leads to its cluster")
  end
  return err, asked
end

-- True if two of these addresses lead to a cluster. Both may be names of its leader, so one must be
-- a follower's.
local function do_two_agree(asked, theirs)
  for _, each in ipairs(asked) do
    if is_with(each, theirs) and not each.identity.leads then
      return names_with(asked, theirs)[2]
    end
  end
  return false
end

-- A client leaves a known cluster only if none of its members responds. With several addresses, two
-- of them must also lead to the new one, as after a rebuild.
local function refuse_move(cluster, theirs, known, deadline)
  local function has_member(asked) return names_with(asked, known)[1] end
  local asked = poll(cluster, cluster.known, theirs, deadline, has_member)
  local err = refuse_minority(cluster, asked, theirs)
  if has_member(asked) then
    return refuse_conflict(cluster, theirs, names_with(asked, theirs), names_with(asked, known))
  end
  if err or asked.cut_at then return err or refuse_late(cluster, theirs) end
  local function is_joined(members) return do_two_agree(members, theirs) end
  -- Without cluster ids, a first node that has outlived all other members looks like a new cluster.
  local before = node_list.find_address(known.members, theirs.name)
  local now = before and node_list.find_address(theirs.members, theirs.name)
  local may_be_same = now and now.id == before.id and not (known.cluster_id and theirs.cluster_id)
  local witnesses = may_be_same and theirs.members or cluster.listed
  if not (cluster.listed and cluster.listed[2]) or is_joined(asked)
    or is_joined(poll(cluster, witnesses, theirs, deadline, is_joined)) then
    return nil
  end
  return refuse(theirs, "it leads another cluster than before, and no second address leads"
    .. " there. If that is intended, restart this program")
end

-- True if a leader of the known cluster omits a known member, or enough of the given addresses to
-- rival its own members. One that is retired or dead must not slow down every connection.
local function may_be_split(cluster, theirs, known)
  if not theirs.cluster_id then return false end
  return split.count_omitted(known, theirs) > 0 or cluster.loop.now() >= cluster.polls.recheck_at
    and cluster:count_unlisted(theirs) >= #theirs.members / 2
end

-- After a split, a client stays with the side that has kept the most of the members that it knows.
-- Between equal ones, or if none has kept half of them, the majority rule decides.
local function refuse_side(cluster, theirs, known, deadline)
  local omitted, is_even = split.count_omitted(known, theirs), false
  local function is_decided(asked)
    local open = count_unlisted_pending(cluster, asked, theirs)
    return open == 0 or omitted < #known.members / 2 and open < #names_with(asked, theirs)
  end
  local asked = poll_sides(cluster, cluster.known, theirs, deadline, is_decided)
  for _, side in ipairs(asked.sides or {}) do
    local lead = split.count_kept(known, theirs) - split.count_kept(known, side)
    if lead < 0 then
      cluster.polls.rivals[theirs.name] = theirs
      return refuse_conflict(cluster, theirs, names_with(asked, theirs), names_with(asked, side))
    end
    is_even = is_even or lead == 0
  end
  if is_even then return refuse_minority(cluster, asked, theirs), asked end
  local is_rushed = omitted > 0 and asked.cut_at and not has_waited(cluster.polls, asked)
  return is_rushed and refuse_late(cluster, theirs) or nil, asked
end

-- An unguarded first node that is suddenly alone has either removed the other members, or started
-- over after its own removal. In the latter case, they no longer list it.
local function refuse_removed(cluster, theirs, known, deadline)
  local asked = poll(cluster, cluster.known, theirs, deadline)
  for _, each in ipairs(asked) do
    if is_with(each, known) and identity.differ(each.identity, theirs) then
      return refuse_conflict(cluster, theirs, {}, names_with(asked, known))
    end
  end
  local is_rushed = asked.cut_at and not has_waited(cluster.polls, asked)
  return is_rushed and refuse_late(cluster, theirs) or nil, asked
end

local function refuse_cluster(cluster, theirs, deadline)
  local own, known = cluster.own, cluster:known_identity()
  local is_fixed = own and own.cluster_id and theirs.cluster_id
  if is_fixed and own.cluster_id ~= theirs.cluster_id then
    return refuse(theirs, "it belongs to another cluster")
  elseif known and identity.differ(known, theirs) and (theirs.side or not is_fixed) then
    return refuse_move(cluster, theirs, known, deadline)
  elseif not identity.is_known(known) and (identity.is_known(theirs) or not known) then
    return refuse_first(cluster, theirs, deadline)
  elseif not (identity.is_known(theirs) or cluster.polls.was_alone) then
    return refuse_removed(cluster, theirs, known, deadline)
  elseif may_be_split(cluster, theirs, known) then
    return refuse_side(cluster, theirs, known, deadline)
  end
end

-- ---- recoveries (docs/internals/durability.md) ----

-- Decides about a leader that cannot report a generation, since it is not guarded.
local function has_joined_recovery(cluster, theirs)
  local recovery, itself = cluster.recovery, node_list.find_address(theirs.members, theirs.leader)
  if not itself or identity.is_listed(recovery.members, itself) then return itself ~= nil end
  for _, each in ipairs(recovery.members) do
    local other = admission.identity_at(cluster, each.address)
    local is_current = other and other.generation == recovery.generation
    if is_current and identity.is_listed(other.members, itself) then return true end
  end
  return false
end

-- True for a leader from before the latest recovery that the client has seen. A cluster with
-- another id, such as one rebuilt from a backup, has nothing to do with that recovery.
local function is_superseded(cluster, theirs)
  local known = cluster.recovery
  if not known or (theirs.generation or 0) >= known.generation
    or theirs.cluster_id and known.cluster_id and theirs.cluster_id ~= known.cluster_id then
    return false
  end
  return theirs.is_guarded or not has_joined_recovery(cluster, theirs)
end

--- Decides whether to use a leader.
-- @tparam table cluster see dqlite.cluster.state
-- @tparam table theirs its identity
-- @tparam number deadline on the loop's clock
-- @treturn table|nil the error if the leader must not be used
function admission.refusal(cluster, theirs, deadline)
  if is_superseded(cluster, theirs) then
    return refuse(theirs, "this node is from before a recovery of the cluster")
  end
  local polls = cluster.polls
  local err, asked = refuse_cluster(cluster, theirs, deadline)
  local is_silent = asked and has_waited(polls, asked)
  if asked then
    polls.cut_seconds = not is_silent and asked.cut_at and polls.cut_seconds + asked.cut_at or 0
  end
  if err then return err end
  polls.was_alone = not identity.is_known(theirs)
  if theirs.side then -- the client changes sides
    polls.rivals = { cluster.trusted }
    identity.set_side(theirs, nil)
  elseif asked then -- an address that hangs must not delay every connection
    polls.rivals = asked.sides or polls.rivals
    polls.recheck_at = is_silent and math.huge or cluster.loop.now() + RECHECK_SECONDS
  end
  polls.conflicts[theirs.name], polls.rivals[theirs.name] = nil, nil
end

return admission
