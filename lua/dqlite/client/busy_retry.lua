--- Retries a statement that failed with SQLITE_BUSY because another connection holds the write
-- lock. Guarded nodes (those with this project's protections) queue writers themselves, so this is
-- rarely needed there.
-- @module dqlite.client.busy_retry

local core = require "dqlite.core"
local loops = require "dqlite.loop"

local pairs, setmetatable = pairs, setmetatable

local busy_retry = {}

local MIN_PAUSE_SECONDS, MAX_PAUSE_SECONDS = 0.001, 0.025
-- SQLITE_BUSY_SNAPSHOT: the transaction's snapshot is stale, so it must be restarted as a whole.
local BUSY_SNAPSHOT = 517

-- The set of connections on which the application has opened a transaction (`conn.level` is set).
local in_transaction = setmetatable({}, { __mode = "k" })

--- Tracks which connections are in a transaction. Call it whenever `conn.level` changes.
function busy_retry.note_level(conn)
  in_transaction[conn] = conn.level and true or nil
end

--- True if the running coroutine has opened a transaction, for whose lock its writes could wait.
function busy_retry.has_transaction()
  for conn in pairs(in_transaction) do
    if conn.level.owner == loops.running() then return true end
  end
  return false
end

--- Detects a self-deadlock: a pool call that would wait for a write lock which its own coroutine
-- holds through another connection.
-- @tparam table conn
-- @treturn boolean
function busy_retry.waits_for_itself(conn)
  local lease = conn.lease
  if not lease or lease.pool.manager or conn.configured.busy_timeout == 0 then return false end
  local caller = loops.running()
  for other in pairs(in_transaction) do
    local level = other.level
    if other ~= conn and level.locks and level.owner == caller
      and other.address == conn.address and other.database == conn.database
      and other.channel:is_open() and other.core:transaction()
      and not other.channel:check_abandoned() then -- nginx reuses the coroutines of ended requests
      return true
    end
  end
  return false
end

--- Sleeps before a retry, if the error allows one. Only an autocommit statement or a BEGIN is
-- retried, because nothing of it has been applied.
-- @tparam table conn
-- @tparam table info the failed statement, as classified by dqlite.client.statement_info
-- @tparam table err the statement's error
-- @treturn boolean true if the statement should be retried
function busy_retry.wait(conn, info, err)
  if err.kind ~= "busy" or err.code == BUSY_SNAPSHOT then return false end
  if info.kind ~= "begin" and conn.core:transaction() then return false end
  local pause = MIN_PAUSE_SECONDS + core.random() * (MAX_PAUSE_SECONDS - MIN_PAUSE_SECONDS)
  local now, retry_until, last_start = conn.channel.loop.now, conn.core:lock_deadline()
  return now() + pause < retry_until and conn.channel:pause(pause) and now() < last_start
end

return busy_retry
