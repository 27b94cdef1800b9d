--- Detects the features of the connected server. The server never reports its version, but its
-- response to a PREPARE reveals it (docs/internals/protocol.md, Version detection). If the
-- connection has not sent a PREPARE yet, one is sent on demand. Results are cached per connection
-- only, because a node may be restarted with another version.
--
-- Except for `all`, these functions must be called within a call (lifecycle.begin).
-- @module dqlite.client.server_features

local extensions = require "dqlite.core".extensions
local lifecycle = require "dqlite.client.lifecycle"
local request = require "dqlite.client.request"
local statement_info = require "dqlite.client.statement_info"

local ipairs, setmetatable = ipairs, setmetatable

local server_features = {}

local GROUP_COMMIT = extensions.GROUP_COMMIT -- the highest feature flag
local SINCE_1_18_2 = extensions.SINCE_1_18_2

local TRIVIAL = statement_info.examine "SELECT 1"

local function prepare(conn)
  local statement = request.new_statement(conn, TRIVIAL)
  local _, err = request.run(conn, "prepare", statement)
  request.close_statement(conn, statement)
  return err
end

local function detect(conn)
  local detected = conn.detected
  if detected.statement_tail ~= nil then return detected end
  if conn.core:server_capabilities() == nil then
    local err = prepare(conn)
    if err then return nil, err end
  end
  local tail, params = conn.core:server_capabilities()
  detected.statement_tail, detected.params_32bit = tail, params
  return detected
end

--- Returns true if statements can have more than 255 parameters (1.12 or later).
-- @tparam table conn
-- @treturn boolean|nil
-- @treturn table|nil the error
function server_features.params_32bit(conn)
  local detected, err = detect(conn)
  if not detected then return nil, err end
  return detected.params_32bit
end

--- Returns true if that is known without a request, as it is for a guarded node of 1.15 or later.
function server_features.announces_params_32bit(conn)
  local is_guarded, version_range = conn.core:node_features()
  return is_guarded and version_range > 0
end

-- The probe for RETURNING: SQLite classifies it as a write, it returns rows, and it has no effect.
local EXPLAIN = "EXPLAIN CREATE TEMP TABLE t (a)"
local NO_ROWS = 100 -- the error code with which servers before 1.18.2 fail the probe

--- Returns true if RETURNING works outside a transaction (1.18.2 or later). Older servers support
-- it inside one, but from 1.15 on only if the node is guarded (docs/internals/server-hazards.md,
-- Requests that kill).
-- @tparam table conn
-- @treturn boolean|nil
-- @treturn table|nil the error
function server_features.returning(conn)
  local is_guarded, version_range = conn.core:node_features()
  if is_guarded then return version_range == SINCE_1_18_2 end
  local detected, err = detect(conn)
  if not detected then return nil, err end
  if detected.returning == nil then
    -- The probe uses `execute` rather than a fetch, so that the user's max_rows cannot fail it.
    local done, refused
    if detected.statement_tail then
      done, refused = request.run_internal(conn, "execute", EXPLAIN)
    end
    if refused and refused.code ~= NO_ROWS then return nil, refused end
    detected.returning = done ~= nil
  end
  return detected.returning
end

--- Returns true if the node has group commit. Whatever its version, such a node accepts most
-- RETURNING statements outside a transaction, and rejects the rest (see needs_transaction).
-- @tparam table conn
-- @treturn boolean
function server_features.group_commit(conn)
  return (conn.core:node_features() or 0) >= GROUP_COMMIT
end

--- Returns true if the node may run an atomic list in a group.
function server_features.lists(conn)
  return not conn.detected.refuses_lists and conn.core:confirms_leadership()
    and server_features.group_commit(conn)
end

--- Records that the node refuses all atomic lists on this connection.
function server_features.disable_lists(conn)
  conn.detected.refuses_lists = true
end

local SQLITE_AUTH = 23

--- Returns true if the node may have rejected a statement only because it has RETURNING and no
-- transaction was open. If there was another reason, the node rejects it in a transaction too.
-- @tparam table conn
-- @tparam table info the statement, as classified by dqlite.client.statement_info
-- @tparam table err its error
function server_features.needs_transaction(conn, info, err)
  if err.code ~= SQLITE_AUTH or not info.returning then return false end
  local is_guarded, version_range = conn.core:node_features()
  return is_guarded and version_range ~= SINCE_1_18_2
end

-- Some servers send a NULL in a BOOLEAN column as false (docs/internals/server-hazards.md, Silent
-- wrong answers). These statements set up a temporary table to test for that.
local TYPED_NULL = {
  "DROP TABLE IF EXISTS temp.dqlite_typed_null",
  "CREATE TEMP TABLE dqlite_typed_null (value BOOLEAN)",
  "INSERT INTO temp.dqlite_typed_null VALUES (NULL)",
}

local function typed_null(conn)
  for _, text in ipairs(TYPED_NULL) do
    local done, err = request.run(conn, "execute", text)
    if not done then return nil, err end
  end
  local list, err = request.run(conn, "fetchall", "SELECT value FROM temp.dqlite_typed_null")
  if not list then return nil, err end
  local dropped, failed = request.run(conn, "execute", "DROP TABLE temp.dqlite_typed_null")
  if not dropped then return nil, failed end
  return list[1][1] ~= false
end

--- Returns true if NULL in BOOLEAN and date columns arrives as NULL. The test fails with "busy"
-- rather than wait for another connection's lock.
-- @tparam table conn
-- @treturn boolean|nil
-- @treturn table|nil the error
function server_features.typed_null(conn)
  local detected = conn.detected
  if detected.typed_null ~= nil then return detected.typed_null end
  conn:configure(setmetatable({ busy_timeout = 0 }, { __index = conn.settings }))
  conn.core:set_internal(true) -- the test writes only to a temporary table
  local known, err = typed_null(conn)
  conn.core:set_internal(false)
  detected.typed_null = known
  return known, err
end

--- Returns all features, see Connection:features.
-- @treturn table|nil
-- @treturn table|nil the error
function server_features.all(conn)
  local ready, refused = lifecycle.begin(conn, TRIVIAL.text)
  if not ready then return lifecycle.reject(conn, refused) end
  conn.core:skip_preflight()
  local returning, typed, failed
  local _, err = detect(conn)
  if not err then returning, err = server_features.returning(conn) end
  if not err then typed, failed = server_features.typed_null(conn) end
  if failed and failed.kind ~= "busy" and failed.name ~= "SQLITE_READONLY" then err = failed end
  if err then return lifecycle.finish(conn, nil, err) end
  return lifecycle.finish(conn, {
    params_32bit = conn.detected.params_32bit,
    statement_tail = conn.detected.statement_tail,
    returning = returning,
    typed_null = typed,
  })
end

return server_features
