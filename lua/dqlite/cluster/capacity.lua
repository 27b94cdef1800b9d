--- Decides when the size of the data deserves a warning, and which nodes are too small for it. The
-- nodes compute the quota, and report it in their rows of SHOW NODE.
-- @module dqlite.cluster.capacity

local format_size = require "dqlite.core".format_size

local ipairs, math = ipairs, math

local capacity = { STATES = { "ok", "nearly_full", "full", "not_enforced" } }

local NEARLY_FULL_RATIO = 0.8
local FULL_RATIO = 0.98 -- a refused write leaves the size somewhat below the quota
local SAME_MEMORY_RATIO = 0.95 -- machines of one type differ in MemTotal

local function state_of(leader)
  local ratio = leader.quota_used_bytes / leader.quota_bytes
  if ratio < NEARLY_FULL_RATIO then return "ok" end
  if leader.quota_enforced == 0 then return "not_enforced" end
  return ratio < FULL_RATIO and "nearly_full" or "full"
end

--- Returns the field `quota` of NodeStats, or nil if there is no quota.
-- @tparam table|nil leader the leader's row
function capacity.quota(leader)
  return leader and leader.quota_bytes and { state = state_of(leader), bytes = leader.quota_bytes,
    used_bytes = leader.quota_used_bytes, node = leader.quota_node,
    memory_bytes = leader.quota_memory_bytes }
end

--- Returns a sentence with the sizes of a quota.
function capacity.summary(quota)
  return ("The data takes %s, or %d%% of the quota of %s."):format(format_size(quota.used_bytes),
    math.floor(100 * quota.used_bytes / quota.bytes), format_size(quota.bytes))
end

local PROBLEMS = {
  nearly_full = "the data is approaching the quota, at which writes that need more room will fail",
  full = "the data has reached the quota, so writes that need more room fail",
  not_enforced = "the data exceeds the quota, which is not enforced until the data has been below"
    .. " it, so the nodes may run out of memory",
}

local ADVICE = "give each node of that size more memory, and raise its memory_limit if that is set."
  .. " Deleting rows that you no longer need leaves free pages, which their database can still use."
  .. " The size falls only after a VACUUM, or after `luadqlite backup` and `luadqlite restore"
  .. " --replace` with the writers stopped"

--- Returns the problem with a quota and the advice for it, or nil.
-- @tparam table|nil quota
function capacity.diagnose(quota)
  if not quota or quota.state == "ok" then return nil end
  return ("%s. It takes %s, and the %s of memory of node %s allow %s"):format(PROBLEMS[quota.state],
    format_size(quota.used_bytes), format_size(quota.memory_bytes), quota.node,
    format_size(quota.bytes)), ADVICE
end

-- Returns a lower bound. The leader's quota also accounts for the voters that are down.
local function least_voter_memory(nodes, leader, row_of)
  local least = math.huge
  for _, node in ipairs(nodes) do
    if node.role == "voter" then
      local row = row_of(node) or { memory_limit_bytes = leader.quota_memory_bytes }
      least = math.min(least, row.memory_limit_bytes or 0)
    end
  end
  return least
end

--- Returns why a member is too small to be promoted, and the advice; or nil.
-- @tparam table node
-- @tparam table nodes all members
-- @tparam table|nil leader the leader's row
-- @tparam function row_of returns a member's row, or nil if it does not respond
function capacity.diagnose_candidate(node, nodes, leader, row_of)
  local used = leader and leader.quota_used_bytes
  local own = used and row_of(node)
  if not (own and own.own_quota_bytes) or own.own_quota_bytes >= used then return nil end
  local least = least_voter_memory(nodes, leader, row_of)
  if leader.quota_node == node.address then -- it, or the member that it replaces, counts already
    least = math.min(least, leader.quota_memory_bytes)
  end
  if own.memory_limit_bytes >= SAME_MEMORY_RATIO * least then return nil end
  return ("node %s is too small to be promoted: its %s of memory allow %s of data, but the cluster"
    .. " has %s"):format(node.address, format_size(own.memory_limit_bytes),
      format_size(own.own_quota_bytes), format_size(used)),
    ("give it %s of memory, like the smallest voter, and raise its memory_limit if that is set")
      :format(format_size(least))
end

return capacity
