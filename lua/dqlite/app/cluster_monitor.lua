--- Logs changes of leadership, membership, lag, write locks and the quota. The node's process polls
-- for them every few seconds.
-- @module dqlite.app.cluster_monitor

local capacity = require "dqlite.cluster.capacity"
local core = require "dqlite.core"
local log = require "dqlite.app.log"
local probe = require "dqlite.cluster.probe"

local ipairs, pairs, setmetatable, table = ipairs, pairs, setmetatable, table

local cluster_monitor = {}

local Monitor = {}
Monitor.__index = Monitor

--- Creates a monitor.
-- @tparam string address where this process reaches its own node
-- @tparam table options for connections to that address
function cluster_monitor.new(address, options)
  return setmetatable({
    address = address,
    options = options,
    members = nil, -- as of the last check, by id
    has_no_leader = false,
    problems = {}, -- those that were logged and are not resolved yet, by key
  }, Monitor)
end

--- Logs the loss and the return of the leader. Takes the results of cluster:leader(). Call it only
-- after the node has become ready.
function Monitor:check_leader(leader, err)
  if not leader and not self.has_no_leader then
    log.event("error", "quorum", "the cluster has no leader, so it cannot serve requests: "
      .. err.message)
  elseif leader and self.has_no_leader then
    log.event("info", "quorum", ("the cluster has a leader again: %s"):format(leader.address))
  end
  self.has_no_leader = not leader
end

local function log_member(member, change)
  log.event("info", "member", ("%s (id %s) %s"):format(member.address, member.id, change))
end

local function log_changes(before, after)
  for id, member in pairs(before) do
    if not after[id] then log_member(member, "was removed") end
  end
  for id, member in pairs(after) do
    if not before[id] then
      log_member(member, "has joined as a " .. member.role)
    elseif before[id].role ~= member.role then
      log_member(member, ("was a %s and is now a %s"):format(before[id].role, member.role))
    end
  end
end

--- Logs members that have joined, left or changed roles. Takes the result of cluster:nodes().
function Monitor:check_members(nodes)
  local members, texts = {}, {}
  for i, node in ipairs(nodes) do
    members[node.id], texts[i] = node, ("%s (%s)"):format(node.address, node.role)
  end
  if self.members then
    log_changes(self.members, members)
  else
    log.event("info", "member", "the members are " .. table.concat(texts, ", "))
  end
  self.members = members
end

-- ---- checks that run only on the leader ----

-- Adds an entry to `problems` for each member that is down or lagging. A member already reported as
-- lagging stays so until its lag falls to a tenth of the threshold, so the log does not flap.
local function find_member_problems(self, problems, nodes, followers)
  local lags = {}
  for _, follower in ipairs(followers) do lags[follower.id] = follower end
  for _, node in ipairs(nodes) do
    local lag = node.id and lags[node.id]
    local max_lag = probe.MAX_LAG_SECONDS / (node.id and self.problems["lag " .. node.id] and 10
      or 1)
    if node.id and not node.answers then
      problems["down " .. node.id] = { name = "member",
        message = ("the %s %s is not responding%s"):format(node.role, node.address,
          node.membership and ": " .. node.error.message or ""),
        resolved = node.address .. " is responding again", member = node.id }
    elseif lag and node.role ~= "spare" and lag.lag_seconds > max_lag then
      problems["lag " .. node.id] = { name = "lag",
        message = ("the %s %s is %.0f seconds (%d entries) behind"):format(node.role, node.address,
          lag.lag_seconds, lag.lag_entries),
        resolved = node.address .. " has caught up", member = node.id }
    elseif node.id and node.memory_problem then
      problems["memory " .. node.id] = { name = "memory", message = node.memory_problem,
        resolved = node.address .. " can be promoted now", member = node.id }
    end
  end
end

local function find_lock_problems(problems, holders)
  for _, holder in ipairs(holders) do
    if holder.lock_seconds > probe.MAX_LOCK_SECONDS then
      problems["lock " .. holder.id] = { name = "lock",
        message = ("client %d (%s) has held the write lock for %.0f seconds: `luadqlite kill %d`"
          .. " terminates it"):format(holder.id, holder.state, holder.lock_seconds, holder.id),
        resolved = ("client %d no longer holds the write lock"):format(holder.id),
        address = holder.address, database = holder.database, sql = holder.statement }
    end
  end
end

local function find_wal_problems(problems, databases)
  for _, each in ipairs(databases) do
    if probe.is_wal_held(each) then
      problems["wal " .. each.name] = { name = "wal",
        message = ("the WAL has grown to %s, above max_wal_size; the oldest reader, client %d (%s),"
          .. " began %.0f seconds ago"):format(core.format_size(each.wal_bytes), each.reader_id,
          each.reader_state, each.reader_seconds),
        resolved = "no reader keeps the WAL above max_wal_size any longer",
        address = each.reader_address, database = each.name, sql = each.reader_statement }
    end
  end
end

local function find_quota_problem(problems, quota)
  local problem, advice = capacity.diagnose(quota)
  if not problem then return end
  problems["quota"] = { name = "quota", state = quota.state,
    message = problem .. ". To fix this, " .. advice, resolved = "the data has enough room again" }
end

-- Called for a problem that is no longer reported. True if it was really resolved, rather than
-- having vanished because its member was removed or went down.
local function is_resolved(self, problem, problems)
  local member = problem.member
  return not member or self.members[member] and not problems["down " .. member]
end

--- Logs members that stop responding or fall behind, stuck write locks, held WALs, a lack of
-- memory, and the end of each. Call this while the node is the leader, after `check_members`.
-- @tparam table nodes from cluster:health()
function Monitor:check_as_leader(nodes)
  local followers, holders, databases, own =
    probe.show(self.address, self.options, "FOLLOWERS", "LOCKS", "DATABASES", "NODE")
  if not followers and holders.kind ~= "unsupported" then return end
  local problems = {}
  find_member_problems(self, problems, nodes, followers or {})
  find_lock_problems(problems, followers and holders or {})
  find_wal_problems(problems, databases or {})
  find_quota_problem(problems, capacity.quota(own and own[1]))
  for key, problem in pairs(self.problems) do
    if not problems[key] and is_resolved(self, problem, problems) then
      log.event("info", problem.name, problem.resolved, problem.address, problem.database)
    end
  end
  for key, new in pairs(problems) do
    if not self.problems[key] or self.problems[key].state ~= new.state then
      log.event("warning", new.name, new.message, new.address, new.database, new.sql)
    end
  end
  self.problems = problems
end

return cluster_monitor
