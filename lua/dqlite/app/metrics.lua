--- Formats the statistics of `app:stats()` for Prometheus. docs/monitoring.md lists the metrics.
-- @module dqlite.app.metrics

local capacity = require "dqlite.cluster.capacity"
local prometheus = require "dqlite.util.prometheus"

local ipairs = ipairs

-- Each entry has the name of a metric, the field of the statistics, and the help text.
local NODE_METRICS = {
  { "up", "up", "Whether the node is responding." },
  { "ready", "ready", "Whether the node is a member, has a leader, and has caught up." },
  { "restarts_total", "restarts", "Restarts of the node's process after a crash." },
  { "is_leader", "is_leader", "Whether this node is the leader." },
  { "leader_changes_total", "leader_changes", "Leader changes seen by this node." },
  { "term", "term", "The Raft term of the latest leader." },
  { "replication_lag_entries", "lag_entries", "Log entries by which this node trails the leader." },
  { "replication_lag_seconds", "lag_seconds", "Time since this node was last caught up." },
  { "connections", "connections", "Open client connections." },
  { "statements_total", "statements", "Statements executed." },
  { "slow_statements_total", "slow_statements", "Statements logged as slow." },
  { "writes_total", "writes", "Transactions committed, including single statements." },
  { "commits_total", "commits", "Commits, each of which may contain several writes." },
  { "memory_bytes", "memory_bytes", "Resident memory of the node's process." },
  { "memory_limit_bytes", "memory_limit_bytes", "The memory that the node may use." },
  { "disk_free_bytes", "disk_free_bytes",
    "Free space on the disk that holds the node's directory." },
  { "slow_disk_operations_total", "slow_disk_operations",
    "File operations that took over a second." },
  { "disk_size_bytes", "disk_bytes", "The size of the disk that holds the node's directory." },
  { "certificate_expiry_timestamp_seconds", "certificate_expires",
    "The earliest expiry time of the node's certificates and CA certificates." },
  { "certificate_reload_failed", "certificate_reload_failed",
    "Whether the node keeps its previous certificates because it cannot use their files." },
}

local MEMBER_METRICS = {
  { "member_up", "up", "Whether the leader has recently heard from a member." },
  { "member_lag_seconds", "lag_seconds", "Time since a member was last caught up." },
}

local DATABASE_METRICS = {
  { "database_size_bytes", "bytes", "The size of a database." },
  { "write_queue_length", "waiting", "Clients waiting for a database's write lock." },
  { "write_lock_seconds", "lock_seconds",
    "How long the current holder has held a database's write lock." },
  { "wal_size_bytes", "wal_bytes", "The size of a database's write-ahead log." },
  { "oldest_reader_seconds", "reader_seconds", "The age of a database's oldest read snapshot." },
  { "wal_held", "wal_held", "Whether a reader keeps a database's WAL above max_wal_size." },
}

local function add_list(writer, metrics, list, labels_of)
  for _, metric in ipairs(metrics) do
    for _, item in ipairs(list) do
      writer:add("dqlite_" .. metric[1], metric[3], item[metric[2]], labels_of(item))
    end
  end
end

local function add_state(writer, stats)
  writer:add("dqlite_info", "The versions of lua-dqlite and libdqlite.", 1,
    { version = stats.version, libdqlite = stats.libdqlite })
  for _, role in ipairs { "voter", "standby", "spare" } do
    writer:add("dqlite_role", "The node's role.", stats.role == role, { role = role })
  end
  writer:add("dqlite_has_leader", "Whether the node has a leader.", stats.leader ~= nil)
  writer:add("dqlite_disk_failing", "Whether a full or faulty disk is making writes fail.",
    stats.disk and (stats.disk == "full" or stats.disk == "failed"))
end

local function add_quota(writer, quota)
  writer:add("dqlite_quota_bytes", "The quota on the size of the data.", quota.bytes)
  writer:add("dqlite_quota_used_bytes", "The size that counts toward the quota.", quota.used_bytes)
  for _, state in ipairs(capacity.STATES) do
    writer:add("dqlite_quota_state", "How full the cluster is.", quota.state == state,
      { state = state })
  end
end

--- Returns the metrics in Prometheus' text format.
-- @tparam NodeStats stats
-- @tparam[opt] table labels names and values to add to every sample
-- @treturn string
return function(stats, labels)
  local writer = prometheus.writer(labels)
  add_state(writer, stats)
  add_list(writer, NODE_METRICS, { stats }, function() return nil end)
  if stats.quota then add_quota(writer, stats.quota) end
  if stats.commit_latency then
    writer:add_histogram("dqlite_commit_seconds", "Time until a quorum has stored a commit.",
      stats.commit_latency)
  end
  add_list(writer, MEMBER_METRICS, stats.is_leader and stats.members or {},
    function(member) return { member = member.address, role = member.role } end)
  add_list(writer, DATABASE_METRICS, stats.databases,
    function(database) return { database = database.name } end)
  return writer:finish()
end
