--- The sender (dqlite.pool.sender) that pipelines the reads of many coroutines, which is less work
-- for client and server than a connection for each. Reads that are stuck behind a slow one are sent
-- again, on connections of their own.
-- @module dqlite.pool.multiplex

local errors = require "dqlite.error"
local eviction = require "dqlite.pool.eviction"
local examined = require "dqlite.client.statement_info".examined
local request = require "dqlite.client.request"
local senders = require "dqlite.pool.sender"

local math, setmetatable = math, setmetatable

local STALL_SECONDS = senders.STALL_SECONDS
-- Reads without a response. Sending resumes at half that number, so the node is never idle.
local MAX_IN_FLIGHT = 64
local MIN_IN_USE = 10 -- multiplexing pays off once this many connections are in use
local LINGER_SECONDS = 0.001 -- short, since it delays the end of a program
local EXCLUDE_SECONDS = 10 -- how long multiplexing stays off for a slow statement or server

local multiplex = {}

local Reads = { kind = "read", CHECK_SECONDS = STALL_SECONDS }
Reads.__index = senders.extend(Reads)

--- Creates the sender of a pool that is bound to a loop.
function multiplex.new(pool)
  local is_cheap = pool.loop.has_io_threads
  return setmetatable({
    pool = pool,
    exchange = false,
    linger = is_cheap and 1 or LINGER_SECONDS,
    min_in_use = is_cheap and 0 or math.min(MIN_IN_USE, pool.slots.max_size),
    slow = setmetatable({}, { __mode = "k" }), -- statement -> until when it is not multiplexed
    off_until = false, -- the same for all statements
  }, Reads)
end

--- True if the load and the statement call for multiplexing. Unlike `accepts`, it never yields.
function Reads:pays_off(info)
  local exchange, slots = self.exchange, self.pool.slots
  if (not exchange or exchange.is_idle) and slots.size - slots.idle_count < self.min_in_use then
    return false
  end
  local now, slow_until, off_until = self.pool.loop.now, self.slow[info], self.off_until
  return not (slow_until and now() < slow_until or off_until and now() < off_until)
end

function Reads:accepts(info)
  return self:pays_off(info) and self:is_available()
end

--- True if a call that was sent is stuck behind a slow one, or its exchange has ended without
-- finishing it, for lack of memory.
function Reads.is_blocked(entry, now)
  local exchange = entry.exchange
  return not exchange.conn or now - exchange.since > STALL_SECONDS and exchange:oldest() ~= entry
end

-- Sends queued reads until the window is full. From `yield_at` on, the connection is given up if
-- other callers wait for one.
local function send(self, exchange, yield_at)
  local pool, conn = self.pool, exchange.conn
  local entry = self.exchange == exchange and pool.queue:oldest "read"
  if not entry or exchange.since >= yield_at and pool.queue:oldest "slot"
    or pool.slots.closed or eviction.is_stale(pool, conn.lease.slot) then
    return
  end
  while entry and exchange.sent - exchange.finished < MAX_IN_FLIGHT do
    exchange:send(entry)
    entry = conn.core:pending() < senders.MAX_BYTES and pool.queue:oldest "read"
  end
end

-- True if the node is faster with one connection per call. That applies to plain libdqlite 1.18
-- (without lua-dqlite's extensions), which runs each connection's statements in a thread.
local function prefers_many(self, session)
  return not self.pool.loop.has_io_threads and not session:node_features()
    and session:server_capabilities()
end

-- One slow response may be a pause of the machine, which must not slow the pool down for long.
local function exclude(self, info, now, seconds)
  local is_first = now >= (self.slow[info] or 0)
  self.slow[info] = now + (is_first and math.min(5 * seconds, EXCLUDE_SECONDS) or EXCLUDE_SECONDS)
end

function Reads:serve(exchange)
  local conn, yield_at = exchange.conn, exchange.since + STALL_SECONDS
  self.off_until = prefers_many(self, conn.core) and exchange.since + EXCLUDE_SECONDS or false
  conn.core:set_pipelined(true)
  send(self, exchange, yield_at)
  for entry in exchange.oldest, exchange do
    local since = exchange.since
    local value, err = exchange:receive(entry, entry.call.deadline)
    if exchange.since - since > STALL_SECONDS then
      exclude(self, examined[entry.text], exchange.since, exchange.since - since)
    end
    exchange:finish(value, err, err and (not errors.is_error(err) or err.kind == "busy"))
    if not conn.channel.stream then return end
    local in_flight = exchange.sent - exchange.finished
    if in_flight <= MAX_IN_FLIGHT / 2 then send(self, exchange, yield_at) end
  end
  request.end_pipeline(conn)
end

return multiplex
