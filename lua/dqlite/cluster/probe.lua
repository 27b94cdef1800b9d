--- Runs the commands of guarded nodes (docs/internals/protocol.md), and defines which lag, lock
-- duration and clock skew count as problems.
-- @module dqlite.cluster.probe

local core = require "dqlite.core"
local errors = require "dqlite.error"
local requests = require "dqlite.protocol.requests"
local session = require "dqlite.session"

local ipairs, math, pairs, table = ipairs, math, pairs, table
local unpack = table.unpack or unpack

local probe = {
  STATUS_DATABASE = core.extensions.STATUS_DATABASE, -- `luadqlite status` writes to it
  MAX_LAG_SECONDS = 5, -- a member that is further behind is lagging
  MAX_LOCK_SECONDS = 5, -- a write lock that is held longer is stuck
}

local MAX_SKEW_SECONDS = 3

--- Returns true if a reader keeps a database's WAL above the node's `max_wal_size`.
-- @tparam table database a row of SHOW DATABASES
-- @treturn boolean
function probe.is_wal_held(database)
  return database.reader_id ~= nil and database.max_wal_bytes > 0
    and database.wal_bytes > database.max_wal_bytes
end

local function median_of_others(offsets, address)
  local others = {}
  for other, offset in pairs(offsets) do
    if other ~= address then others[#others + 1] = offset end
  end
  table.sort(others)
  return others[math.floor((#others + 1) / 2)], others[math.floor(#others / 2) + 1]
end

--- Finds the nodes whose clock is more than 3 seconds ahead of, or behind, most of the others.
-- @tparam table statuses address -> status, from dqlite.cluster.node_status
-- @treturn {[string]=number} address -> seconds that its clock is ahead; negative if it is behind
function probe.clock_skews(statuses)
  local offsets, skews = {}, {}
  for address, status in pairs(statuses) do offsets[address] = status.clock_offset end
  for address, offset in pairs(offsets) do
    local low, high = median_of_others(offsets, address)
    if high and offset - high > MAX_SKEW_SECONDS then skews[address] = offset - high end
    if low and low - offset > MAX_SKEW_SECONDS then skews[address] = offset - low end
  end
  return skews
end

--- Returns a description of a skew in seconds, and advice.
function probe.describe_skew(skew)
  local direction = skew > 0 and "ahead of" or "behind"
  return ("its clock is %.0f seconds %s those of the other nodes, so sessions and locks expire at"
    .. " the wrong time while it is the leader"):format(math.abs(skew), direction),
    "synchronize the clocks of all machines, for example with systemd-timesyncd or chrony"
end

-- ---- SHOW, KILL and RESET commands ----

local function name_rows(rows)
  local list = {}
  for i = 1, rows.n do
    list[i] = {}
    for j, name in ipairs(rows.columns) do
      if rows[i][j] ~= core.null then list[i][name] = rows[i][j] end
    end
  end
  return list
end

--- Returns a node's row of SHOW NODE, which is empty if it has no such command. A request like
-- those of dqlite.protocol.requests.
function probe.node_row(channel, deadline)
  if not channel.core:is_guarded() then return {} end
  local response, err =
    requests.request(channel, "QUERY_SQL", { db = 0, sql = "SHOW NODE" }, deadline)
  if not (response or err.code) then return nil, err end
  return response and name_rows(response.rows)[1] or {}
end

--- Tells from that row, if any, whether the node's disk is full, failing or hung.
-- @treturn number|nil if so, the seconds for which its writes have been waiting
function probe.storage_fault(row)
  return row and row.can_store == 0 and row.disk_wait_seconds or nil
end

local function run_command(conn, text, timeout)
  local response, err = conn:request("QUERY_SQL", { db = 0, sql = text }, timeout)
  if response then return name_rows(response.rows) end
  if not err.code or err.name == "SQLITE_PERM" then return nil, err end
  return nil, errors.new { kind = "unsupported", address = conn.address,
    message = "the node does not support this: it is not guarded" }
end

--- Runs SHOW commands.
-- @tparam table conn a session without a database, or a reader of dqlite.cluster.node_status
-- @tparam number|nil timeout seconds per command
-- @tparam string ... what to show, such as "CLIENTS"
-- @return for each of them, a list of rows with the columns by name; or nil and the error, which
-- is of kind "unsupported" if the node has no such command
function probe.show_on(conn, timeout, ...)
  local results = { ... }
  for i, name in ipairs(results) do
    local rows, err = run_command(conn, "SHOW " .. name, timeout)
    if not rows then return nil, err end
    results[i] = rows
  end
  return unpack(results)
end

local function close(conn, ...)
  conn:close()
  return ...
end

--- Like `show_on`, on a new connection.
-- @tparam string address
-- @tparam table options connection options
-- @tparam string ... what to show
function probe.show(address, options, ...)
  local conn, err = session.connect(address, options)
  if not conn then return nil, err end
  return close(conn, probe.show_on(conn, nil, ...))
end

--- Closes a client's connection on a node.
-- @tparam table conn as for `show_on`
-- @tparam string id the client's id
-- @return the client's row in a list, as from SHOW CLIENTS; empty if there was no such client
function probe.kill(conn, id)
  return run_command(conn, "KILL " .. id)
end

--- Clears a node's totals of statements.
-- @tparam table conn as for `show_on`
-- @tparam[opt] string database by default, all
-- @return the totals until now, as from SHOW STATEMENTS
function probe.reset_statements(conn, database)
  return run_command(conn, database and "RESET " .. database or "RESET")
end

return probe
