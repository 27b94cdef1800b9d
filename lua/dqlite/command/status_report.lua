--- Collects the facts for `luadqlite status`: which nodes respond, which is the leader, which store
-- new writes, and the state of the databases. dqlite.command.status interprets them.
-- @module dqlite.command.status_report

local capacity = require "dqlite.cluster.capacity"
local contents = require "dqlite.cluster.database"
local core = require "dqlite.core"
local node_list = require "dqlite.util.node_list"
local probe = require "dqlite.cluster.probe"
local write_probe = require "dqlite.command.write_probe"
local server_version = require "dqlite.command.server_version"

local math, table, ipairs = math, table, ipairs

local status_report = {}

local MAX_DELAY_SECONDS = 3 -- how long a busy follower may take to store the test write
local NO_ADMIN = 'the certificate lacks the right "admin"'
local MAX_LISTED = 20 -- databases shown besides those named on the command line

-- ---- the nodes ----

-- True if a node's member list differs from `listed`, the leader's.
local function is_behind(cluster, address, listed)
  local known = listed and cluster:node(address):nodes()
  return known and not node_list.equal(known, listed) or false
end

-- Returns a node's error. If the error suggests that the node expects TLS, retries first: the only
-- symptom is a connection closed at once, which also happens when a node exits during startup.
local function recheck_tls_error(cluster, node)
  local err, attempts = node.error, 0
  while err and err.message:find "expect TLS" and attempts < 3 do
    core.sleep(0.2)
    attempts = attempts + 1
    local _
    _, err = cluster:node(node.address):leader()
  end
  return err
end

local function read_nodes(cluster, health, has_leader, options)
  local nodes, listed = {}, has_leader and cluster:node(health.leader):nodes()
  local skews = probe.clock_skews(health.nodes, options)
  for i, node in ipairs(health.nodes) do
    local found, features, is_tested
    if node.answers and node.id and not node.waits then
      found, features, is_tested = server_version.find(node.address, options)
    end
    local own = features and probe.show(node.address, options, "NODE")
    nodes[i] = {
      id = node.id, -- nil if it is not a member
      address = node.address,
      role = node.role,
      answers = node.answers,
      leader = node.leader, -- the leader that this node reports
      leads = has_leader and node.address == health.leader,
      waits = node.waits,
      follows = has_leader and node.leader == health.leader,
      behind = node.answers and node.address ~= health.leader and node.role ~= "spare"
        and is_behind(cluster, node.address, listed),
      stores = nil, -- whether it stores the leader's writes; nil if unknown
      disk = found and probe.disk_failure(node.address, options), -- "full" or "failed"
      clock_skew = skews[node.address], -- seconds, if it is too large
      version = found,
      lua_dqlite = own and own[1].version or features and is_tested == nil and "1.0.0" or nil,
      lag_entries = nil, -- this and lag_seconds are filled in later, from the leader's report
      lag_seconds = nil,
      guarded = node.guarded,
      protection = features, -- the protections that are enabled; nil if not guarded
      tested = is_tested, -- whether its libdqlite is a tested version
      seconds = node.seconds,
      error = recheck_tls_error(cluster, node),
      certificate = node.certificate, -- of its certificates, the first to expire
    }
  end
  return nodes
end

-- ---- the test write ----

-- Waits for each responding voter and standby to store the test write, whose counter value is
-- `number`. Sets node.stores to whether it did so in time.
local function await(cluster, nodes, number)
  local deadline = core.now() + MAX_DELAY_SECONDS
  for _, node in ipairs(nodes) do
    if node.answers and (node.role == "voter" or node.role == "standby") then
      node.stores = not node.disk
        and (node.leads or write_probe.await(cluster, node.address, number, deadline))
    end
  end
end

-- True if a quorum has acknowledged all of the leader's earlier writes. Tested with a read on a new
-- connection to another database, which the leader does not serve until then.
local function is_confirmed(leader, options)
  local conn = write_probe.connect(leader, options)
  if not conn then return false end
  local answer = conn:fetchval "SELECT 1"
  conn:close()
  return answer == 1
end

-- True if a majority of the voters respond and report no disk failure. This is the fallback when no
-- test write is possible.
local function has_storing_quorum(nodes)
  local voters, storing = 0, 0
  for _, node in ipairs(nodes) do
    if node.disk then node.stores = false end
    if node.role == "voter" then
      voters, storing = voters + 1, storing + (node.answers and not node.disk and 1 or 0)
    end
  end
  return storing > voters / 2
end

-- Makes a test write. Returns whether the cluster commits writes, and the write's error, if any. If
-- the write finds the database locked, the holder is either a write stuck without a quorum or a
-- dead client; is_confirmed tells the two apart.
local function test_writes(cluster, leader, options, nodes, skipped)
  local number, err = write_probe.write(leader, options, nodes)
  if err and err.name == "SQLITE_PERM" then
    skipped[#skipped + 1], err = "a test write: " .. NO_ADMIN, nil
  end
  if not number and not err then return has_storing_quorum(nodes) end
  if number then await(cluster, nodes, number) end
  return not err or err.kind == "busy" and is_confirmed(leader, options), err
end

-- ---- the databases ----

-- The table `dqlite_restoring` exists while dqlite.cluster.restore is unfinished.
local IS_RESTORING = "SELECT count(*) > 0 FROM sqlite_schema WHERE name = 'dqlite_restoring'"

-- Returns the report on a database that cannot be opened. The leader closes the connection if it
-- cannot read the database.
local function unopened(name, err)
  if err.name == "SQLITE_CANTOPEN" then return { name = name, exists = false } end
  return { name = name, exists = true, damaged = err.kind == "closed", error = err }
end

-- Changes no value, but writes a page, so the commit has to go through the Raft log.
local function rewrite_header(conn)
  local version, err = conn:fetchval "PRAGMA user_version"
  if not version then return nil, err end
  return conn:execute(("PRAGMA user_version = %d"):format(version))
end

-- Returns the report on one database: its size, and any error. Whether it is writable is tested
-- with a no-op write.
local function read_database(leader, options, name, skipped)
  local conn, err = write_probe.connect(leader, options, name)
  if err and err.name == "SQLITE_PERM" then
    skipped[#skipped + 1] = ("%s: %s"):format(name, err.message)
    return { name = name, exists = true }
  end
  if not conn then return unopened(name, err) end
  local restoring, failed = conn:fetchval(IS_RESTORING)
  local bytes, _
  if restoring then bytes, failed = contents.size(conn) end
  if bytes then _, failed = conn:transaction(rewrite_header) end
  conn:close()
  if failed and failed.message:find "lacks the right" then
    skipped[#skipped + 1] = ("writes to %s: the certificate grants read-only access"):format(name)
    failed = nil
  end
  return {
    name = name,
    bytes = bytes,
    exists = true,
    restoring = restoring == 1,
    damaged = failed ~= nil and failed.name == "SQLITE_CORRUPT",
    error = failed,
  }
end

-- Appends to `databases` up to MAX_LISTED non-empty ones from `known`, the leader's list, that were
-- not named on the command line. Returns how many were left out because of that limit.
local function add_unnamed(databases, cluster, known)
  local is_listed, left_out = { [write_probe.DATABASE] = true }, 0
  for _, each in ipairs(databases) do is_listed[each.name] = true end
  local limit = #databases + MAX_LISTED
  table.sort(known, function(a, b) return a.name < b.name end)
  for _, each in ipairs(known) do
    if not is_listed[each.name] and #databases >= limit then
      left_out = left_out + 1
    elseif not is_listed[each.name] then
      local bytes, err = contents.measure(cluster:connect { database = each.name, create = true })
      local damaged = err ~= nil and err.name == "SQLITE_CORRUPT"
      if bytes ~= 0 then
        databases[#databases + 1] = { name = each.name, bytes = bytes, exists = true,
          damaged = damaged }
      end
    end
  end
  return left_out
end

local function find(list, field, value)
  for _, each in ipairs(list) do
    if each[field] == value then return each end
  end
end

-- Sets `lock` to the lock holder for each database whose write lock is stuck: it has been held for
-- over MAX_LOCK_SECONDS, or our own test of that database failed with a busy error.
local function add_locks(databases, holders)
  for _, holder in ipairs(holders) do
    local database = find(databases, "name", holder.database)
    local is_busy = database and database.error and database.error.kind == "busy"
    if is_busy or holder.lock_seconds > probe.MAX_LOCK_SECONDS then
      database = database or { name = holder.database, exists = true, lock = nil }
      if not find(databases, "name", database.name) then databases[#databases + 1] = database end
      database.lock = holder
    end
  end
end

local function add_lags(nodes, followers)
  for _, node in ipairs(nodes) do
    local follower = node.answers and node.role ~= "spare" and find(followers, "id", node.id)
    if follower then
      node.lag_entries, node.lag_seconds = follower.lag_entries, follower.lag_seconds
    end
  end
end

-- ---- the whole report ----

-- Counts the voters that respond and can store writes. Only these count toward fault tolerance.
local function count_storing(health, nodes)
  local storing = health.answering
  for _, node in ipairs(nodes) do
    if node.role == "voter" and node.stores == false then storing = storing - 1 end
  end
  return storing
end

local function responding(nodes)
  local list = {}
  for _, node in ipairs(nodes) do
    if node.answers and node.id then list[#list + 1] = node end
  end
  return list
end

--- Queries the nodes, and returns the report.
-- @tparam table cluster
-- @tparam table options for connections
-- @tparam {string,...} names of databases
-- @treturn table|nil works, leader, refusal (the error of the test write), voters, answering,
-- needed (the quorum), spare (how many more voters can fail), nodes, databases, unlisted_databases,
-- capacity (warnings), skipped (checks, each with the reason)
-- @treturn table|nil the error
function status_report.read(cluster, options, names)
  local health, err = cluster:health()
  if not health then return nil, err end
  local has_leader, databases, skipped = health.quorum and health.leader ~= nil, {}, {}
  local nodes = read_nodes(cluster, health, has_leader, options)
  for i, name in ipairs(has_leader and names or {}) do
    databases[i] = read_database(health.leader, options, name, skipped)
  end
  local works, refusal = false, nil
  if has_leader then
    works, refusal = test_writes(cluster, health.leader, options, nodes, skipped)
  end
  if works and refusal then -- the cluster works, but the test write found its database locked
    databases[#databases + 1] = { name = write_probe.DATABASE, error = refusal }
  end
  local known, holders, followers
  if works then
    known, holders, followers =
      probe.show(health.leader, options, "DATABASES", "LOCKS", "FOLLOWERS")
  end
  if works and not known then
    local reason = holders.name == "SQLITE_PERM" and NO_ADMIN or holders.message
    skipped[#skipped + 1] = "lag, locks and the list of databases: " .. reason
  end
  local unlisted = known and add_unnamed(databases, cluster, known) or 0
  if known then
    add_locks(databases, holders)
    add_lags(nodes, followers)
  end
  local needed = math.floor(health.voters / 2) + 1
  return {
    works = works,
    leader = health.leader,
    refusal = refusal,
    voters = health.voters,
    answering = health.answering,
    needed = needed,
    spare = count_storing(health, nodes) - needed,
    nodes = nodes,
    skipped = skipped,
    databases = databases,
    unlisted_databases = unlisted,
    capacity = has_leader and capacity.check(health.leader, responding(nodes), options) or {},
  }
end

return status_report
