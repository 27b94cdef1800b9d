--- Flow control for pipelined requests. The number and size of the requests in flight are limited,
-- because the server does not read while it writes a response, so a client that only wrote would
-- deadlock after a few megabytes (docs/internals/protocol.md 2.1). Requests are flushed in small
-- groups, so that the server can start on one group while the next is encoded.
-- @module dqlite.client.window

local request = require "dqlite.client.request"

local pcall = pcall

local window = {}

local MAX_IN_FLIGHT = 256 -- requests that await a response
local REFILL_AT = 128 -- sending resumes when the number in flight drops to this
local REQUESTS_PER_WRITE = 16
local MAX_PENDING_BYTES = 256 * 1024 -- encoded, but not yet written to the socket

local BOTH_SCHEMAS = "(SELECT type, name, tbl_name, sql FROM sqlite_schema"
  .. " UNION ALL SELECT type, name, tbl_name, sql FROM sqlite_temp_schema)"

--- Builds a schema query that covers temporary tables only if the connection may have some.
-- Querying sqlite_temp_schema creates the temporary database, after which a transaction can no
-- longer set temp_store to MEMORY (dqlite.client.preflight).
-- @tparam string text with %s for the schema
-- @treturn function takes a connection and returns the SQL to run on it
function window.about_schema(text)
  local main_only, with_temp = text:format "sqlite_schema", text:format(BOTH_SCHEMAS)
  return function(conn) return conn.detected.temporary and with_temp or main_only end
end

-- Finds tables and triggers that may roll back a transaction, as with ON CONFLICT ROLLBACK. LIKE is
-- avoided because PRAGMA case_sensitive_like changes its behaviour.
local rolls_back = window.about_schema
  "SELECT 1 FROM %s WHERE instr(lower(sql), 'rollback') > 0 LIMIT 1"

--- Returns true if the writes of a transaction can be pipelined. They cannot if one of them might
-- roll back the transaction, because those after it would then run in autocommit mode
-- (docs/internals/server-hazards.md, Transactions and writes). SQLITE_FULL can do that too, but a
-- guarded node, which confirms its leadership, refuses the writes that follow.
-- @tparam table conn a connection with a call in progress and a transaction known to be open
-- @treturn boolean|nil
-- @treturn table|nil the error
function window.is_safe(conn)
  if conn.detected.limits_pages and not conn.core:confirms_leadership() then return false end
  local found, err = request.run_internal(conn, "fetchall", rolls_back(conn))
  if not found then return nil, err end
  return found[1] == nil
end

-- Queues requests until `limit` have been queued in total or the send buffer is full. Returns the
-- new total, and false if no more requests will follow.
local function send(conn, run, sent, limit)
  local session, channel = conn.core, conn.channel
  while sent < limit and session:pending() < MAX_PENDING_BYTES do
    if not run:send(sent + 1) then return sent, false end
    sent = sent + 1
    -- Bytes that the socket does not accept now are written while responses are read.
    if sent % REQUESTS_PER_WRITE == 0 and session:pending() < MAX_PENDING_BYTES then
      local _, deadline = session:times()
      if not channel.stream or not channel:push(deadline) then return sent, false end
    end
  end
  return sent, true
end

local function send_and_receive(conn, run, max_in_flight)
  local session = conn.core
  local sent, received, has_more = 0, 0, true
  local limit = max_in_flight or MAX_IN_FLIGHT
  local refill = max_in_flight and 0 or REFILL_AT
  repeat
    if has_more then sent, has_more = send(conn, run, sent, received + limit) end
    while sent > received and (sent - received > (has_more and refill or 0)
      or session:pending() >= MAX_PENDING_BYTES) do
      received = received + 1
      has_more = run:receive(received) and has_more
    end
  until received == sent and not has_more
end

--- Sends all requests and reads their responses, within a call. Meanwhile the connection rejects
-- other calls, including those from application callbacks that `run` invokes.
-- @tparam table conn
-- @tparam string what names the operation in error messages
-- @tparam[opt] number max_in_flight overrides the default window size
-- @tparam table run `run:send(i)` queues the i-th request, and returns false if there is none;
-- `run:receive(i)` reads the i-th response, and returns false to send no more
-- @treturn table|nil `{ raised = value }` if `run` raised; the connection is then closed
function window.run(conn, what, max_in_flight, run)
  local channel = conn.channel
  channel:set_busy_with(what)
  conn.core:set_pipelined(true)
  local ok, err = pcall(send_and_receive, conn, run, max_in_flight)
  channel:set_busy_with(false)
  if ok then return request.end_pipeline(conn) end
  channel:fail_interrupted(what .. " was interrupted")
  return { raised = err }
end

return window
