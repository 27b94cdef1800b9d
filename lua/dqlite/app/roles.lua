--- Decides which member has which role. Voters elect the leader and acknowledge writes, standbys
-- only replicate the data, and spares do neither. Nodes are given as cluster:health() lists them,
-- with `id`, `role`, `answers`, `failure_domain` and `weight`, and with `has_bad_disk` if it cannot
-- store writes. One with a `memory_problem` is not promoted. One without a role is not a member.
-- @module dqlite.app.roles

local math, table, ipairs = math, table, ipairs

local roles = {}

local RANK = { voter = 1, standby = 2, spare = 3 }

local function domain_of(node)
  return node.failure_domain or 0
end

local function filter(nodes, is_wanted)
  local list = {}
  for _, node in ipairs(nodes) do
    if is_wanted(node) then list[#list + 1] = node end
  end
  return list
end

-- Returns three lists: the online members with `role`, the offline ones, and the members that could
-- be promoted to it.
local function split(nodes, role, leader)
  local online, offline, others = {}, {}, {}
  for _, node in ipairs(nodes) do
    -- A machine that is still waiting to join responds with an error, and counts as offline.
    local answers = node.answers and not (node.error or node.has_bad_disk) or node.id == leader
    if node.role == role then
      local list = answers and online or offline
      list[#list + 1] = node
    elseif node.role and answers and RANK[node.role] > RANK[role] and not node.memory_problem then
      others[#others + 1] = node
    end
  end
  return online, offline, others
end

-- Returns the number of nodes in each failure domain, and the largest of those numbers.
local function count_domains(nodes)
  local counts, most = {}, 0
  for _, node in ipairs(nodes) do
    local domain = domain_of(node)
    counts[domain] = (counts[domain] or 0) + 1
    most = math.max(most, counts[domain])
  end
  return counts, most
end

-- Returns the ids of `nodes`, the best candidate for a role first (last with `is_reversed`). The
-- best is in the failure domain with the fewest holders of that role, according to `counts`. Ties
-- go to a standby over a spare, since it already has the data, and then to the lower weight.
local function rank(nodes, counts, is_reversed)
  table.sort(nodes, function(a, b)
    if is_reversed then a, b = b, a end
    local x, y = counts[domain_of(a)] or 0, counts[domain_of(b)] or 0
    if x == y then x, y = RANK[a.role], RANK[b.role] end
    if x == y then x, y = a.weight or 0, b.weight or 0 end
    if x == y then x, y = a.id, b.id end
    return x < y
  end)
  local ids = {}
  for i, node in ipairs(nodes) do ids[i] = node.id end
  return ids
end

-- Returns the next role to assign, and the candidates, to get `wanted` members with `role`. An
-- offline member keeps its role until it has been replaced, and is demoted before any online one,
-- so that the online voters remain a majority.
local function next_change(nodes, role, wanted, leader)
  local online, offline, others = split(nodes, role, leader)
  local counts, most = count_domains(online)
  if #online + #offline > wanted then
    local surplus = offline[1] and offline
      or filter(online, function(node) return node.id ~= leader end)
    return "spare", rank(surplus, counts, true)
  end
  if #online == wanted then -- enough already: promote only to spread them over more failure domains
    others = filter(others, function(node) return (counts[domain_of(node)] or 0) + 1 < most end)
  end
  return role, rank(others, counts)
end

--- Returns the next change that brings a cluster closer to its targets. Assign the role to the
-- first candidate that accepts it, then call this again with the new roles, until nothing changes.
--
-- The number of voters is odd, because an even number survives no more failures than one voter
-- fewer: two members have one voter, four have three.
-- @tparam table nodes
-- @param leader the leader's id; the leader is never demoted
-- @tparam table targets how many `voters` and `standbys` there should be
-- @treturn string|nil the role to assign; nil if there is nothing to change
-- @treturn table|nil the candidates' ids, the best first
function roles.adjust(nodes, leader, targets)
  local members = filter(nodes, function(node) return node.role end)
  local voters = math.min(targets.voters, #members)
  local role, candidates = next_change(members, "voter", voters - (voters + 1) % 2, leader)
  if not candidates[1] then
    role, candidates = next_change(members, "standby", targets.standbys, leader)
  end
  if candidates[1] then return role, candidates end
end

--- Returns the candidates for the role of a member that is about to stop.
-- @tparam table nodes
-- @param id the member's id
-- @treturn table the candidates' ids, the best first; empty for a spare, which needs no successor
function roles.handover(nodes, id)
  local role = nil
  local remaining = filter(nodes, function(node)
    if node.id == id then role = node.role end
    return node.id ~= id
  end)
  if not role then return {} end
  local online, _, others = split(remaining, role)
  return rank(others, (count_domains(online)))
end

return roles
