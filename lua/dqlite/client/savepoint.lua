--- Sends the statements that open, commit and roll back a transaction (BEGIN, COMMIT, ROLLBACK) or
-- a savepoint (SAVEPOINT, RELEASE, ROLLBACK TO), as steps of a call. `open` returns a "scope",
-- which the other functions take: the string "transaction", or the name of the savepoint.
-- @module dqlite.client.savepoint

local cleanup = require "dqlite.util.cleanup"
local commit_hooks = require "dqlite.client.commit_hooks"
local failures = require "dqlite.client.failure"
local request = require "dqlite.client.request"
local write_lock = require "dqlite.client.write_lock"

local savepoints = {}

local TRANSACTION = "transaction"

local function control(conn, text)
  return request.run(conn, "execute", text)
end

-- Each nesting depth has its own name. With a single name, an application that released one of its
-- own savepoints too early could make a later RELEASE hit an outer savepoint of ours.
local function open_savepoint(conn)
  local name = "dqlite_" .. conn.savepoints + 1
  local made, err = control(conn, "SAVEPOINT " .. name)
  if not made then return nil, err end
  conn:set_savepoints(conn.savepoints + 1)
  return name
end

--- If the client is unsure whether a transaction is open, finds out by sending BEGIN, which
-- succeeds only if none is, and rolling that back. This updates the connection's transaction flags.
-- See docs/internals/server-hazards.md, Transactions and writes.
-- @treturn true|nil
-- @treturn table|nil the error
function savepoints.find_open(conn)
  local maybe_open, surely_open = conn.core:transaction()
  if surely_open or not maybe_open then return true end
  conn.core:skip_preflight()
  local opened, err = savepoints.open(conn, "BEGIN", "join")
  if opened then return savepoints.undo(conn, opened) end
  return opened == false, err
end

--- Opens a transaction or a savepoint. Unless a transaction is known to be open, BEGIN is tried
-- first; the server rejects it inside a transaction.
-- @tparam table conn
-- @tparam string text the BEGIN statement to send, such as "BEGIN IMMEDIATE"
-- @tparam string inside what to do inside a transaction: "savepoint" opens one, "join" opens
-- nothing, "refuse" returns the server's error
-- @treturn string|boolean|nil "transaction" or the savepoint's name; false if nothing was opened
-- @treturn table|nil the error
function savepoints.open(conn, text, inside)
  local _, surely_open = conn.core:transaction()
  if not surely_open or inside == "refuse" then
    local began, err = control(conn, text)
    if began then
      conn:set_savepoints(0)
      write_lock.track(conn)
      return TRANSACTION
    end
    if inside == "refuse" or not failures.is_nested_begin(err) then return nil, err end
  end
  if inside == "join" then return false end
  return open_savepoint(conn)
end

-- Releases a savepoint. The enclosing transaction stays open, so nothing is committed and a lost
-- response is not ambiguous.
local function release(conn, name)
  local released, err = request.run_internal(conn, "execute", "RELEASE " .. name)
  if not released then return nil, err end
  conn.core:set_transaction(true, true)
  conn:set_savepoints(conn.savepoints - 1)
  return released
end

--- Commits what `open` returned: a transaction with COMMIT, a savepoint with RELEASE. If the server
-- rejects that, for example over a deferred foreign key, the transaction or savepoint stays open
-- (docs/internals/server-hazards.md, Transactions and writes).
-- @treturn table|nil
-- @treturn table|nil the error; `ambiguous` if the response to COMMIT was lost
function savepoints.keep(conn, opened)
  if opened == TRANSACTION then return commit_hooks.run(conn, "execute", "COMMIT") end
  return release(conn, opened)
end

local function close(conn)
  if conn.channel.stream then
    conn.channel:fail("closed", "a transaction could not be rolled back")
  end
end

-- Recovers from a ROLLBACK TO whose savepoint no longer exists. If a test BEGIN succeeds, the
-- transaction had already ended and only that BEGIN is rolled back. Otherwise the whole transaction
-- must be undone, or the savepoint's changes would be committed with it: by ROLLBACK if the library
-- manages it (`conn.level`) and so will report the loss, else by closing the connection.
local function undo_all(conn)
  local began = control(conn, "BEGIN")
  if not began and not conn.level then return close(conn) end
  if not control(conn, "ROLLBACK") then close(conn) end
end

--- Rolls back the transaction or savepoint that `open` returned. Succeeds if the server has already
-- ended the transaction. If the rollback fails, the connection is closed.
-- @treturn true|nil
-- @treturn table|nil the error
-- @treturn boolean|nil true if the whole transaction turned out to have ended, or had to end
function savepoints.undo(conn, opened)
  if not conn.channel.stream then return true end
  if opened ~= TRANSACTION then
    local rolled_back, err = control(conn, "ROLLBACK TO " .. opened)
    if rolled_back then return release(conn, opened) end
    if not conn.channel.stream then return nil, err end
    undo_all(conn)
    return nil, err, true
  end
  local rolled_back, err = control(conn, "ROLLBACK")
  if rolled_back or failures.is_no_transaction(err) then return true, nil, not rolled_back end
  close(conn)
  return nil, err
end

-- ---- the library's own transactions ----

-- Returns the error, if any. A COMMIT that is sent after the deadline would be ambiguous.
local function commit(conn, scope, mode)
  local channel, _, deadline = conn.channel, conn.core:times()
  if not channel.stream then return channel:closed_error() end
  if channel.loop.now() >= deadline then
    return channel:fail("timeout", "the deadline passed before COMMIT")
  end
  conn.core:set_internal(mode.changes_nothing)
  local _, err = savepoints.keep(conn, scope)
  conn.core:set_internal(false)
  return err
end

-- A node confirms its leadership for COMMIT, but not for ROLLBACK, so the work may have failed on
-- the old data of a deposed leader. A linearizable read shows that. Returns the error to report.
local function confirm_failure(conn, err)
  local depends_on_data = err.kind == "constraint" or err.kind == "sql"
  if err.fatal or err.ambiguous or not (depends_on_data and conn.core:confirms_leadership()) then
    return err
  end
  if not conn.channel.stream then return conn.channel:closed_error() end
  conn.core:set_linearizable(true)
  local _, failed = control(conn, "SELECT 1")
  conn.core:set_linearizable(conn.configured.consistency == "linearizable")
  return failed and failed.fatal and failed or err
end

local function run(conn, mode, work, ...)
  local scope, refused = savepoints.open(conn, mode.begin, mode.inside)
  if scope == nil then return nil, refused end
  local result, err = work(conn, scope, ...)
  if not scope then return result, err end
  local is_partial = err and mode.keeps_partial and not err.retryable and err.kind ~= "value"
  if not err or is_partial and conn.channel.stream then
    local failed = commit(conn, scope, mode)
    if not failed then return result, err end
    if not err or failed.retryable or failed.ambiguous then err = failed end
  end
  savepoints.undo(conn, scope)
  if scope ~= TRANSACTION or mode.changes_nothing then return nil, err end
  return nil, confirm_failure(conn, err)
end

--- Runs a function in a transaction or a savepoint, as a step of a call. Commits if it succeeds
-- before the call's deadline, and otherwise rolls back.
-- @tparam table conn
-- @tparam table mode `begin` and `inside` are the arguments of `open`. `changes_nothing`: no error
-- is ambiguous. `keeps_partial`: commit after an error too, as OR FAIL requires
-- @tparam function work called with `conn`, the scope and `...`; returns a result, or nil and an
-- error
-- @return the result, or nil and the error
function savepoints.run(conn, ...)
  return cleanup.on_close(conn.abandon_transaction, run, conn, ...)
end

return savepoints
