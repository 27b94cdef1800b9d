--- Recognizes a split brain: two working clusters with the same id and generation, as after
-- `recover` on several machines, or after a machine was reset to an old image.
--
-- The proof is two different member lists, each reported by a majority of its own voters. Raft
-- rules that out within one cluster, so removed members and deposed leaders never provide it.
-- The `nodes` of these functions are tables with an optional `identity` (dqlite.leader.identity).
-- @module dqlite.leader.split

local identity = require "dqlite.leader.identity"
local node_list = require "dqlite.util.node_list"

local ipairs, pairs = ipairs, pairs

local split = {}

--- True if two identities, of which the first may be nil, have one cluster id and generation.
function split.is_possible(a, b)
  return a and a.id and b.id and a.cluster_id and a.cluster_id == b.cluster_id
    and a.generation == b.generation or false
end

local function response_of(nodes, member, ours)
  for _, node in ipairs(nodes) do
    local theirs = node.identity
    if split.is_possible(theirs, ours) and theirs.id == member.id
      and theirs.address == member.address then
      return theirs
    end
  end
end

-- True if a majority of the voters in a node's list have reported that list. With `rival`, a voter
-- that has not responded is assumed to, unless the rival lists it.
local function has_quorum(nodes, self, rival)
  local margin = 0
  for _, member in ipairs(self.members) do
    if member.role == "voter" then
      local theirs = response_of(nodes, member, self)
      local agrees = theirs and node_list.equal(theirs.members, self.members)
        or not theirs and rival and not identity.is_listed(rival.members, member)
      margin = margin + (agrees and 1 or -1)
    end
  end
  return margin > 0
end

local function list_each_other(a, b)
  return identity.is_listed(a.members, b) and identity.is_listed(b.members, a)
end

--- Returns the identities that may turn out to be on another side than `ours`, once the members
-- of both have been asked.
function split.suspects(nodes, ours)
  local suspects = {}
  for _, node in ipairs(nodes) do
    local theirs = node.identity
    local is_apart = split.is_possible(theirs, ours) and not list_each_other(theirs, ours)
    if is_apart and not node_list.equal(theirs.members, ours.members)
      and has_quorum(nodes, theirs, ours) then
      suspects[#suspects + 1] = theirs
    end
  end
  return suspects
end

--- Sets `side` on each identity that is proven to be on another side than `ours`.
-- @treturn table one identity for each of those sides
function split.mark(nodes, ours)
  local sides = {}
  for _, suspect in ipairs(has_quorum(nodes, ours) and split.suspects(nodes, ours) or {}) do
    if not sides[suspect.side or false] and has_quorum(nodes, suspect) then
      sides[#sides + 1] = suspect
      for _, node in ipairs(nodes) do
        local theirs = node.identity
        if split.is_possible(theirs, ours) and node_list.equal(theirs.members, suspect.members) then
          identity.set_side(theirs, #sides)
        end
      end
    end
  end
  return sides
end

--- Returns how many members of `known` another identity omits.
function split.count_omitted(known, theirs)
  local count = 0
  for _, member in ipairs(known.members) do
    if not identity.is_listed(theirs.members, member) then count = count + 1 end
  end
  return count
end

--- Returns how many members of `known` a side has kept, or 0 for fewer than half. So few may only
-- mean that `known` is out of date.
function split.count_kept(known, side)
  local kept = #known.members - split.count_omitted(known, side)
  return kept >= #known.members / 2 and kept or 0
end

--- Sets `side` if a node belongs to a side that the client has rejected. Once our own side has lost
-- its quorum, that can no longer be proven.
-- @tparam table rivals an identity for each rejected side
-- @tparam table known the identity of the client's last leader
-- @tparam table theirs
function split.recognize(rivals, known, theirs)
  identity.set_side(theirs, nil)
  for _, rival in pairs(rivals) do
    local omitted = split.count_omitted(known, theirs)
    if split.is_possible(rival, theirs) and identity.is_listed(theirs.members, rival)
      and omitted > 0 and omitted >= split.count_omitted(known, rival) then
      identity.set_side(theirs, rival)
    end
  end
end

return split
