--- The pending calls of a pool. This is the only place where a caller waits for its turn, so it is
-- also where deadlines, `acquire_timeout` and `backlog` are enforced and waits are reported.
--
-- A call waits either for a slot of its own (`take`), or for a sender to run its statement on a
-- shared connection (`submit`; see dqlite.pool.sender). A sender waits for its slot like any other
-- caller. Released slots are handed out in FIFO order.
--
--     queued --> sent --> done     with a slot, a result or an error
--        |         |----> again    the statement must run on a connection of its own
--        +---------+----> left     the caller has stopped waiting
-- @module dqlite.pool.queue

local errors = require "dqlite.error"
local eviction = require "dqlite.pool.eviction"
local lock_holder = require "dqlite.client.write_lock".holder
local loops = require "dqlite.loop"

local math, error, pairs, pcall = math, error, pairs, pcall
local select, setmetatable, type = select, setmetatable, type

local queues = {}

local Queue = {}
Queue.__index = Queue

local RECLAIM_SECONDS = 0.05 -- between scans for abandoned slots, which the waiters take in turns
local OUTAGE_CHECK_SECONDS = 0.5 -- how often a waiter checks whether an outage ends its wait
local MIN_OUTAGE_SECONDS = 0.5 -- after this long, report the outage instead of a full backlog

-- Returns the head of an empty, doubly linked ring. Its `next` is the oldest call.
local function new_ring()
  local head = {}
  head.next, head.previous = head, head
  return head
end

--- Creates the queue of a pool.
function queues.new(pool)
  return setmetatable({
    pool = pool,
    rings = { slot = new_ring(), read = new_ring(), write = new_ring() }, -- queued calls by kind
    waiting = 0, -- how many of them wait for a connection to be released
    reclaim_at = 0, -- the time of the next scan for abandoned slots
    spare = false, -- finished calls for reuse, linked through their `spare` field
  }, Queue)
end

-- ---- the states of a call ----

local function leave_backlog(self, call)
  if call.in_backlog then call.in_backlog, self.waiting = false, self.waiting - 1 end
end

local function set_state(self, call, state)
  if call.state == "queued" then
    call.previous.next, call.next.previous = call.next, call.previous
    if call.waits_since then leave_backlog(self, call) end
  end
  call.state = state
end

-- Ends a call without its caller. A slot that it was already given is passed on.
local function cancel(self, call)
  local slot = call.slot
  set_state(self, call, "left")
  call.slot = false
  if slot then self.pool.slots:pass_on(slot) end
end

-- All fields are present, so that no transition can run out of memory.
local function new_call(self, loop)
  local call = {
    loop = loop, state = "left", owner = false, next = false, previous = false, spare = false,
    began = 0, deadline = 0,
    cutoff = false, -- fail fast if an outage began before this time
    limit = false, -- when it must have a connection; false while its sender has one
    waits_since = false, -- when it found all connections in use
    in_backlog = false, -- it counts in `waiting`
    sender = false, -- the sender that needs the slot, on behalf of its oldest call
    may_exceed = false, -- it may get the extra connection
    slot = false, value = false, err = false, -- the outcome
    -- A statement. Its `n` parameters are in the array part.
    name = false, text = false, settings = false, n = 0,
    list = false, -- for `atomic`: the plan, whose first statement is `text`
    exchange = false, address = false, -- where it was sent
    in_doubt = false, -- a lost response would leave its outcome unknown
    reported_at = false, -- the time of its "query_start" event
  }
  call.cond = loops.cond(loop, function() cancel(self, call) end)
  return call
end

local function obtain(self)
  local call, loop = self.spare, self.pool.loop
  if not call or call.loop ~= loop then call = new_call(self, loop) end
  self.spare, call.spare = call.spare, false
  return call
end

local function push(head, call, now, deadline, cutoff)
  call.owner, call.began, call.deadline, call.cutoff = loops.running(), now, deadline, cutoff
  call.state, call.previous, call.next = "queued", head.previous, head
  head.previous.next, head.previous = call, call
end

-- A call that has left is not reused, since its sender may still refer to it.
local function recycle(self, call)
  if call.state == "left" then return end
  for i = 1, call.n do call[i] = nil end
  call.owner, call.slot, call.value, call.err, call.exchange = false, false, false, false, false
  call.limit, call.waits_since, call.reported_at, call.list = false, false, false, false
  call.spare, self.spare = self.spare, call
end

--- Returns the oldest queued call whose caller is still there, or nil.
-- @tparam string kind "slot", "read" or "write"
-- @tparam[opt] table after a queued call after which to start
function Queue:oldest(kind, after)
  local head = self.rings[kind]
  local call = (after or head).next
  if call == head then return nil end
  local is_harmless = kind == "read" and not call.waits_since -- not worth the check
  if is_harmless or not loops.is_waiter_gone(call.loop, call.owner, call.cond) then return call end
  set_state(self, call, "left")
  return self:oldest(kind, after)
end

--- Returns the newest queued call of a kind, or nil.
function Queue:newest(kind)
  return self:oldest(kind) and self.rings[kind].previous
end

--- Records that a statement was sent. Its caller is woken if it has an event to report.
function Queue:mark_sent(call, exchange, in_doubt)
  set_state(self, call, "sent")
  call.exchange, call.address, call.in_doubt = exchange, exchange.conn.address, in_doubt
  if self.pool.observer.hook and not call.reported_at then call.cond:signal() end
end

--- Ends a call and wakes its caller, unless that has left.
-- @tparam string state "done" or "again"
function Queue:finish(call, state, value, err)
  if call.state == "left" then return end
  set_state(self, call, state)
  call.value, call.err = value, err
  call.cond:signal()
end

--- Ends the wait of `next_served` with a slot that is reserved for its owner.
function Queue:grant(call, slot)
  call.slot = slot
  if call.sender then leave_backlog(self, self.rings[call.sender.kind].next) end
  self:finish(call, "done")
end

--- Ends all queued calls of a kind with "again".
function Queue:flush(kind)
  local call = self:oldest(kind)
  if not call then return end
  self:finish(call, "again")
  return self:flush(kind)
end

--- Wakes all queued calls, which then find the pool closed.
function Queue:close()
  for kind in pairs(self.rings) do self:flush(kind) end
end

-- ---- the extra connection ----
-- All connections may be waiting for a write lock whose holder needs one to finish. So while this
-- program holds the lock, `max_size` may be exceeded by one: by the holder, and by any read, since
-- a read does not wait for the lock, and the holder may be waiting for its result.

--- Returns the call that is to get the next slot, if any.
-- @tparam number room see Slots:room
function Queue:next_served(room)
  local call = self:oldest "slot"
  if room > 0 or not call then return call end
  if room < 0 or not lock_holder(self.pool) then return nil end
  while call and not call.may_exceed do call = self:oldest("slot", call) end
  return call
end

--- Gives the extra connection to a read that began to wait before the lock was taken.
function Queue:unblock()
  local slots = self.pool.slots
  local call = self:next_served(slots:room())
  if call then self:grant(call, slots:take_free(call.owner)) end
end

-- ---- errors ----

local function pool_error(is_retryable, format, ...)
  return errors.new { kind = "pool", message = format:format(...), retryable = is_retryable }
end

--- Returns the error for a call on a closed pool.
function queues.closed_error()
  return pool_error(false, "the pool is closed")
end

local function deadlock_error(slots)
  return pool_error(false, "all connections (%d) are in use here, and none can be released while"
    .. " this call waits: use one of them, or increase max_size", slots.max_size)
end

local function timeout_error(self, seconds)
  local slots, outage = self.pool.slots, self.pool.outage:error(seconds / 2)
  if outage then return outage end
  if slots.used_count == 0 or slots.max_size == math.huge then
    local message = ("no connection was established in %.1f s"):format(seconds)
    return errors.new { kind = "timeout", message = message, retryable = true }
  end
  return pool_error(true, "no connection became free in %.1f s: %d of %d are in use, %d other calls"
    .. " are waiting", seconds, slots.used_count, slots.max_size, self.waiting)
end

-- ---- waiting ----

--- Returns the time by which a call must have a connection, according to `acquire_timeout`.
function Queue:limit(now, deadline)
  return math.min(deadline, now + (self.pool.options.acquire_timeout or math.huge))
end

-- Counts a queued call as waiting, or fails it if the backlog is full.
local function admit(self, call, now)
  local pool = self.pool
  local is_full = self.waiting >= pool.options.backlog
  call.waits_since, call.in_backlog, self.waiting = now, true, self.waiting + 1
  if not is_full or lock_holder(pool) == "caller" then return end
  set_state(self, call, "done")
  call.err = pool.outage:error(MIN_OUTAGE_SECONDS) or pool_error(true, "all %d connections are in"
    .. " use, and %d calls are already waiting for one", pool.slots.max_size, self.waiting)
end

local function report_wait(self, call)
  local since, pool = call.waits_since, self.pool
  call.waits_since = false
  if pool.slots.closed or call.state == "again" and not call.exchange then return end
  pool.observer:waited(pool.loop.now() - since, (call.slot or call.exchange) ~= false)
end

-- Waits until the call has ended, or until `check` returns no future time to wake up at.
local function wait(self, call, check, sender)
  local now, is_woken, kind, reason = call.began
  while call.state == "queued" or call.state == "sent" do
    local wake_at = check(self, call, now, sender)
    if not wake_at or wake_at <= now then break end
    is_woken, kind, reason = call.cond:wait(wake_at)
    if kind or call.state == "done" then break end
    now = call.loop.now()
    if not (is_woken or sender) and now < wake_at then break end -- no other coroutine can run
  end
  if kind or call.state ~= "done" and call.state ~= "again" then cancel(self, call) end
  if kind then errors.misuse(reason) end
  if call.waits_since then report_wait(self, call) end
end

-- ---- waiting for a slot ----

-- The pool is not notified when a coroutine is closed, so waiters look for abandoned slots.
local function check_slot(self, call, now, sender)
  if sender and not self:oldest(sender.kind) then return nil end
  if now > call.began and now >= self.reclaim_at then
    self.reclaim_at = now + RECLAIM_SECONDS
    self.pool.slots:reclaim(call.owner)
    self:unblock()
  end
  local pause = math.min(RECLAIM_SECONDS * (sender and 1 or self.waiting), OUTAGE_CHECK_SECONDS)
  return math.min(self.pool.outage:limit(call.deadline, call.cutoff), now + pause)
end

-- Returns the error of a call that has not got a connection.
local function failure(self, call)
  local pool, now = self.pool, call.loop.now()
  if pool.slots.closed then return queues.closed_error() end
  if pool.outage:rejects(call.deadline, call.cutoff) then return select(2, pool.outage:reject()) end
  -- The margin allows for timers that fire early.
  if (call.limit or call.deadline) - now > 0.01 then return deadlock_error(pool.slots) end
  return timeout_error(self, now - call.began)
end

--- Takes a slot, and waits for one if all are in use.
-- @tparam number now the loop's current time
-- @tparam number deadline on the same clock
-- @tparam number|false cutoff fail fast if an outage began before this time; false for never
-- @tparam[opt] table sender the caller, if it is a sender: it waits only while it has queued calls,
-- which count toward `backlog` in its place
-- @tparam[opt] boolean is_read true if the caller will not wait for the write lock
-- @treturn table|nil the reserved slot
-- @treturn table|nil the error
function Queue:take(now, deadline, cutoff, sender, is_read)
  local slots, me = self.pool.slots, loops.running()
  if slots.closed then return nil, queues.closed_error() end
  eviction.sweep(self.pool, now)
  if not slots:has_free() and not self:oldest "slot" then slots:reclaim(me) end
  if slots:has_free() then return slots:take_free(me) end
  local holder = lock_holder(self.pool)
  local is_holder = holder == "caller" and not sender
  local extra = (is_holder or holder and is_read) and 1 or 0
  if slots:room() + extra > 0 then return slots:take_free(me) end
  if slots:held_by(me) >= slots.max_size + extra then return nil, deadlock_error(slots) end
  local call, head = obtain(self), self.rings.slot
  call.may_exceed, call.sender = is_holder or is_read or false, sender or false
  push(is_holder and head.next or head, call, now, deadline, cutoff) -- the holder goes first
  if not sender then admit(self, call, now) end
  local ok, raised = pcall(wait, self, call, check_slot, sender)
  if not ok then
    cancel(self, call)
    error(raised, 0)
  end
  local slot = call.slot
  if not slot then return nil, call.err or failure(self, call) end
  recycle(self, call)
  return slot
end

-- ---- waiting for a sender ----

-- The caller reports its own statement, so that the hook runs in its nginx request.
local function report_start(self, call, address, now)
  if call.waits_since and call.exchange then report_wait(self, call) end
  call.reported_at, call.address = now, address
  self.pool.observer:started(address, call.list or call.text)
end

--- Reports the end of a statement whose start was reported.
function Queue:report_end(call, err)
  self.pool.observer:ended(call.address, call.list or call.text, err,
    call.loop.now() - call.reported_at)
end

local function check_statement(self, call, now, sender)
  local pool, limit = self.pool, call.deadline
  local exchange = call.exchange or sender:ensure(now) or call.exchange -- it may be sent at once
  if not exchange or call.exchange and sender.is_blocked(call, now) then return nil end
  if exchange.conn then
    if pool.observer.hook and not call.reported_at then
      report_start(self, call, exchange.conn.address, now)
    end
  elseif not call.exchange then
    call.limit = call.limit or self:limit(now, limit)
    limit = math.min(call.limit, pool.outage:limit(limit, call.cutoff))
    local must_wait = exchange.is_waiting or now == call.began and not pool.slots:has_free()
    if must_wait and sender.kind == "read" and pool.slots:room() == 0 and lock_holder(pool) then
      self:unblock()
    elseif must_wait and not call.waits_since then
      admit(self, call, now)
    end
  end
  return call.state ~= "done" and math.min(limit, now + sender.CHECK_SECONDS)
end

-- Returns the state and the error of a statement whose caller has stopped waiting.
local function outcome_of_left(self, call)
  local now = call.loop.now()
  if call.exchange and (call.in_doubt or now >= call.deadline) then
    local about = { address = call.address, sql = call.text, write = call.in_doubt }
    return "done", errors.lost("timeout", "no response in time", about)
  elseif not call.exchange and now >= (call.limit or call.deadline) then
    return "done", failure(self, call)
  end
  return "again"
end

--- Has a sender run a statement on a shared connection, and waits for the outcome.
-- @tparam table sender from dqlite.pool.sender
-- @tparam number deadline on the loop's clock
-- @tparam number|false cutoff fail fast if an outage began before this time; false for never
-- @tparam string name the method: "execute", "fetchval", ...
-- @tparam string text the statement
-- @param ... its parameters, or the plan of an atomic list. Options may follow a table
-- @treturn string "done", or "again" if the caller is to run it, provided that the error allows it
-- @return the result
-- @treturn table|nil the error
-- @treturn table|nil the call, if the caller must pass it to `report_end` after running it
function Queue:submit(sender, deadline, cutoff, name, text, ...)
  local call, n, params, opts = obtain(self), select("#", ...), ...
  call.name, call.text, call.n, call.settings = name, text, n, false
  if name == "atomic" then
    call.list, call.settings = params, params.settings
  elseif n == 2 and type(params) == "table" then
    call.n, call.settings = 1, opts ~= nil and sender:settings_for(opts)
  end
  call[1] = params
  for i = 2, call.n do call[i] = (select(i, ...)) end
  push(self.rings[sender.kind], call, call.loop.now(), deadline, cutoff)
  wait(self, call, check_statement, sender)
  local state, value, err = call.state, call.value, call.err or nil
  if state == "left" then state, err = outcome_of_left(self, call) end
  if not call.reported_at and self.pool.observer.hook and call.exchange then
    report_start(self, call, call.address, call.began)
  end
  if call.reported_at then
    if state == "again" and not err then return state, nil, nil, call end
    self:report_end(call, err)
  end
  recycle(self, call)
  return state, value, err
end

return queues
