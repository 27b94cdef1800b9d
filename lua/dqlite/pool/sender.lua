--- A sender runs the queued statements of many callers on one pooled connection, in a background
-- coroutine. This module has what the senders of reads (dqlite.pool.multiplex) and of writes
-- (dqlite.pool.batch) have in common. Each adds:
--
-- * `kind`, that of its calls in dqlite.pool.queue;
-- * `accepts(info)`, which tells whether a statement should share a connection now;
-- * `serve(exchange)`, which sends calls and reads their responses;
-- * `CHECK_SECONDS`, how often a caller checks on its queued call;
-- * `next_check(entry, now)`, which returns when to check on a call that was sent, or nil if that
--   had better run again on a connection of its own.
--
-- An exchange is the state of one such coroutine. Only the current exchange takes calls from the
-- queue. If it stalls, or is connecting while a connection is idle, a new one replaces it.
-- @module dqlite.pool.sender

local atomic = require "dqlite.client.atomic"
local check = require "dqlite.util.check"
local checkout = require "dqlite.pool.checkout"
local lifecycle = require "dqlite.client.lifecycle"
local loops = require "dqlite.loop"
local options = require "dqlite.config.options"
local records = require "dqlite.pool.call_record"
local request = require "dqlite.client.request"

local math, pairs, pcall, setmetatable = math, pairs, pcall, setmetatable
local unpack = table.unpack or unpack

local STALL_SECONDS = 0.02 -- an exchange that makes no progress for this long has stalled

-- The node does not read while it writes a response, so at most about MAX_BYTES are sent at once.
local senders = { STALL_SECONDS = STALL_SECONDS, MAX_BYTES = 256 * 1024 }

local Sender, Exchange = {}, {}
Exchange.__index = Exchange

--- Adds the common methods to the class of a sender, and returns it. An instance needs the fields
-- `pool` and `linger`, the seconds for which an idle exchange waits for more calls.
function senders.extend(class)
  for name, method in pairs(Sender) do class[name] = method end
  return class
end

-- ---- sending a call and reading its response ----

--- Applies a call's options to the connection, and returns the connection.
function Exchange:configure(entry)
  local conn = self.conn
  local settings = entry.settings or conn.settings
  if conn.configured ~= settings then conn:configure(settings) end
  return conn
end

--- Enqueues a queued call on the connection. One that is late or invalid returns to its caller.
function Exchange:send(entry)
  if entry.call.deadline <= self.since then return self.queue:finish(entry, "again") end
  if entry.meter and self.queue:shed(entry) then return end
  local conn, n = self:configure(entry), self.sent + 1
  self.entries[n] = entry -- first, because this may fail to allocate
  local in_doubt, err
  if entry.list then
    in_doubt, err = atomic.enqueue(conn, entry.list)
  else
    in_doubt, err = request.enqueue(conn, entry.name, entry.text, unpack(entry, 1, entry.n))
  end
  if err then return self.queue:finish(entry, "again") end
  self.sent = n
  self.queue:mark_sent(entry, self, in_doubt)
end

--- Reads the next response, which must be that of `entry`.
-- @return the result, or nil and the error
function Exchange:receive(entry, deadline)
  local conn = self:configure(entry)
  conn.core:next_call(entry.began, deadline, self.has_failed)
  local value, err = (entry.list and atomic.receive or request.next_result)(conn,
    entry.list or entry.text, entry.in_doubt)
  self.has_failed, self.since = err ~= nil, entry.loop.now()
  return value, err
end

--- Returns the oldest call that was sent and is not finished, or nil.
function Exchange:oldest()
  return self.finished < self.sent and self.entries[self.finished + 1] or nil
end

--- Returns when the awaited response was first seen to be overdue, which is `now` at the latest.
function Exchange:note_overdue(now)
  if self.overdue_at <= self.since then self.overdue_at = now end
  return self.overdue_at
end

--- Finishes the oldest call. After a fatal error, its caller decides whether to retry.
-- @tparam[opt] boolean must_repeat true if it had no effect, and may succeed on another connection
function Exchange:finish(value, err, must_repeat)
  local n = self.finished + 1
  local entry = self.entries[n]
  self.entries[n], self.finished = nil, n
  if must_repeat then return self.queue:finish(entry, "again") end
  self.queue:finish(entry, err and err.fatal and "again" or "done", value, err)
end

--- Finishes the oldest call, whose response will never arrive.
function Exchange:finish_lost()
  local entry = self:oldest()
  if not entry.in_doubt then request.mark_suspect(self.conn, entry.text) end
  self:finish(nil, request.lost_error(self.conn, entry.text, entry.in_doubt))
end

-- ---- the background coroutine ----

-- Returns false if the connection was unusable.
local function serve(self, exchange)
  local conn = exchange.conn
  if not lifecycle.begin(conn) then return false end
  exchange.sent, exchange.finished, exchange.has_failed = 0, 0, false
  local ok = pcall(self.serve, self, exchange)
  if not ok then conn.channel:fail("closed", "the pool's shared connection was interrupted") end
  while exchange:oldest() do exchange:finish_lost() end
  conn.channel:leave()
  conn.core:leave(exchange.has_failed)
  lifecycle.restore_settings(conn)
  return ok
end

-- Checks out a connection, within the limits of the newest call, and serves the queue on it.
-- Returns false if the remaining calls had better try for themselves.
local function check_out_and_serve(self, exchange)
  local pool, queue = self.pool, self.pool.queue
  exchange.since, exchange.is_waiting = math.huge, true
  local call = records.set_wait(exchange.call, math.huge, false, self.kind == "read")
  local slot = queue:take(call, pool.loop.now(), self)
  exchange.is_waiting = false
  if not slot then return false end
  local entry = queue:newest(self.kind)
  if not entry then return pool.slots:pass_on(slot) end
  records.set_wait(call, entry.call.acquire_by, entry.call.cutoff)
  records.limit_wait(call, pool, pool.loop.now())
  exchange.slot = slot
  local conn, err = checkout.lease(pool, slot, call)
  exchange.slot = false
  if not conn then
    if self.exchange ~= exchange then return false end -- `entry` may be another call's by now
    if pool.loop.is_ending() then return false end -- the callers may have a longer `wait_limit`
    if entry.state == "queued" then queue:finish(entry, "done", nil, err) end
    return pool.loop.now() >= call.acquire_by
  end
  exchange.conn, exchange.since = conn, pool.loop.now()
  local ok, is_usable = conn:pcall(true, serve, self, exchange)
  exchange.conn = false
  checkout.give(pool, conn, true)
  return ok and is_usable
end

local function run(self, exchange)
  local pool = self.pool
  pool:bind(true)
  while self.exchange == exchange do
    if pool.queue:oldest(self.kind) then
      if not check_out_and_serve(self, exchange) then return end
    else
      exchange.is_idle = true
      exchange.has_work:wait(pool.loop.now() + self.linger)
      if exchange.is_idle then return end
    end
  end
end

-- A new coroutine runs whichever exchange is current by then. If every turn of the loop takes
-- longer than STALL_SECONDS, the one that it was started for may always have been replaced.
local function run_current(self)
  local exchange = self.exchange
  if not exchange or exchange.has_started then return end
  exchange.has_started = true
  pcall(run, self, exchange)
  if self.exchange ~= exchange then return end
  self.exchange = false
  exchange.queue:flush(self.kind)
end

--- Ends the current exchange's right to take calls, and starts a new one if any are queued.
-- @treturn table|false the new exchange
function Sender:restart()
  local loop, queue = self.pool.loop, self.pool.queue
  self.exchange = false
  if not queue:oldest(self.kind) then return false end
  local exchange = setmetatable({
    queue = queue,
    call = records.new(loop.now(), math.huge), -- for its own checkouts
    has_started = false, -- a coroutine runs it
    conn = false, -- the pooled connection, while one is checked out
    is_waiting = false, -- for a connection to be released
    slot = false, -- while its connection is being checked or opened
    is_idle = false, has_work = loops.cond(loop),
    since = loop.now(), -- the time of its last progress; infinite during a checkout
    entries = {}, sent = 0, finished = 0, -- those in flight, from `finished + 1` to `sent`
    overdue_at = -math.huge, -- see Exchange:note_overdue
    has_failed = false, -- the last response was an error
  }, Exchange)
  self.exchange = exchange
  loop.start(function() run_current(self) end)
  return self.exchange
end

-- This can begin during a checkout, if the idle connection turns out to be dead.
local function is_connecting(exchange)
  return exchange.slot and not exchange.slot.channel
end

--- Returns the exchange that will send the queued calls, or false if none can be started.
function Sender:ensure(now)
  local exchange = self.exchange
  if exchange and exchange.is_idle then
    exchange.has_work:signal()
    exchange.is_idle, exchange.since = false, now
  elseif exchange and is_connecting(exchange) and self.pool.slots.idle_count > 0 then
    return self:restart()
  end
  return exchange and now - exchange.since <= STALL_SECONDS and exchange or self:restart()
end

-- ---- choosing a sender ----

--- True if the running coroutine may leave its statement to this sender. It must not if `setup` is
-- to run for each call, or if it may hold what the sender would wait for: a connection or a lock.
-- Under nginx this may yield.
function Sender:is_available()
  local pool = self.pool
  if pool.options.setup or pool.slots.is_closing or not loops.can_wait(pool.loop) then
    return false
  end
  return self.kind == "read" and self.exchange and self.exchange.conn
    or pool.loop.can_run_background()
    and (pool.slots:has_free() or pool.slots:held_by(loops.running()) == 0)
end

--- Returns the settings for a call's options. Raises if these are invalid. Successive calls with
-- equal options get the same table, so that the connection need not be configured for each.
function Sender:settings_for(opts)
  local last, base = self.last, self.pool.settings
  if not (last and last.base == base and check.is_same(opts, last.opts, options.ANY_CALL)) then
    last = { base = base, settings = options.call(opts, base, "fetch"),
      opts = check.copy(opts, options.ANY_CALL) }
    self.last = last
  end
  return last.settings
end

return senders
