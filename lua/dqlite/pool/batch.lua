--- Batches the writes that arrive while all connections of a pool are in use. They wait together
-- for the next free connection and are pipelined on it. Each remains a separate statement, but the
-- node can commit them together (docs/internals/group-commit.md).
-- @module dqlite.pool.batch

local calls = require "dqlite.client.calls"
local checkout = require "dqlite.pool.checkout"
local errors = require "dqlite.error"
local examined = require "dqlite.client.statement_info".examined
local flow = require "dqlite.client.window"
local inserts = require "dqlite.client.last_insert_id"
local lifecycle = require "dqlite.client.lifecycle"
local loops = require "dqlite.loop"
local request = require "dqlite.client.request"
local server_features = require "dqlite.client.server_features"

local ipairs, math, next, pcall, select = ipairs, math, next, pcall, select
local setmetatable, type = setmetatable, type
local unpack = table.unpack or rawget(_G, "unpack")

local batches = {}

-- A batch is a list of calls. The `state` of a call is "queued", "sent", "done", "again" (it must
-- be retried on its own connection) or "left" (its caller has stopped waiting).
local Batch = {}
Batch.__index = Batch

local MAX_CALLS = 256
local OUTAGE_CHECK_SECONDS = 0.1 -- how often a queued call checks for an outage
local BUSY_MARGIN_SECONDS = 0.01 -- the node may report "busy" this much before busy_timeout

local function finish(call, state, value, err)
  if call.state ~= "queued" and call.state ~= "sent" then return end
  call.state, call.value, call.err = state, value, err
  call.cond:signal()
end

-- ---- sending the calls and reading their responses (driven by dqlite.client.window) ----

-- True if the call is still queued and its caller is still waiting: neither its coroutine nor its
-- nginx request has been cancelled.
function Batch:is_wanted(call)
  return call.state == "queued" and not loops.is_lost(self.pool.loop, call.owner)
    and not (call.cond.is_abandoned and call.cond:is_abandoned())
end

function Batch:send(i)
  local call, conn = self[i], self.conn
  if not call or conn.fatal_error then return false end
  if not self:is_wanted(call) then return true end
  local info = examined[call.text]
  if info.returning and calls.must_wrap(conn, info) then return true end
  local doubt, err = request.enqueue(conn, call.name, call.text, unpack(call, 1, call.n))
  if not err then call.state, call.is_sent, call.doubt = "sent", true, doubt end
  return true
end

-- True if a failed write may succeed when it is retried outside the batch: it needs an explicit
-- transaction, or it got "busy" before the pool's `busy_timeout` had elapsed.
function Batch:may_retry(err)
  if err.kind ~= "busy" then return server_features.needs_transaction(err) end
  local waited = self.pool.loop.now() - self.sent_at
  return waited + BUSY_MARGIN_SECONDS < self.pool.settings.busy_timeout
end

function Batch:receive(i)
  local call, conn = self[i], self.conn
  if not call.is_sent or not conn.channel.stream then return true end
  conn.core:next_call(call.began, call.deadline, self.last_error ~= nil)
  local value, err = request.next_result(conn, call.text, call.doubt)
  if not err or errors.is_error(err) then
    call.has_response, call.value, call.err, self.last_error = true, value, err, err
  end
  return true
end

local function lost_error(conn, call)
  local channel = conn.channel
  return errors.lost(channel.cause and channel.cause.kind or "closed",
    "the connection was lost before the response arrived", {
      address = conn.address,
      sql = call.text,
      write = not channel.unsent,
      leader = channel.cause and channel.cause.leader,
    })
end

function Batch:finish_calls()
  for _, call in ipairs(self) do
    local err = call.err
    if call.is_sent and not call.has_response then err = lost_error(self.conn, call) end
    if not call.is_sent or err and self:may_retry(err) then
      finish(call, "again")
    else
      finish(call, err and err.fatal and "again" or "done", call.value, err)
    end
  end
end

-- ---- running a batch ----

function Batch:first_wanted()
  for _, call in ipairs(self) do
    if self:is_wanted(call) then return call end
  end
end

-- Sends the batch and reads the responses. A "not leader" error normally closes the connection at
-- once. Here that is postponed, because the remaining responses show which writes were not applied.
function Batch:exchange(text)
  local conn = self.conn
  if not lifecycle.begin(conn, text) then return end
  self.sent_at = self.pool.loop.now()
  conn.core:skip_preflight()
  inserts.defer_checks(conn)
  conn:postpone_close(true)
  flow.run(conn, "a batch of writes", nil, self)
  conn:postpone_close(false)
  inserts.check_ids(conn, request)
  lifecycle.leave(conn, self.last_error)
end

function Batch:run()
  local pool = self.pool
  pool:bind()
  local slot = checkout.take(pool, pool.loop.now(), self[1].deadline, self[1].cutoff)
  if pool.batch == self then pool.batch = false end
  if not slot then return end
  local first = self:first_wanted()
  self.conn = checkout.lease(pool, slot, true, first and first.deadline or false)
  if first and server_features.group_commit(self.conn)
    and not pcall(self.exchange, self, first.text) then
    self.conn.channel:fail("closed", "a batch of writes was interrupted")
  end
  self:finish_calls()
  checkout.give(pool, self.conn, true)
end

local function open(pool, call)
  local batch = setmetatable({ call, pool = pool, conn = false }, Batch)
  local function close()
    if pool.batch == batch then pool.batch = false end
    if not batch.conn then batch:finish_calls() end
  end
  pool.batch = batch
  local _, refusal = pool.loop.start(function()
    pcall(batch.run, batch)
    close()
  end)
  if refusal then close() end
end

-- ---- adding a write to a batch and waiting for its result ----

local function has_plain_options(params, opts)
  if opts == nil or type(params) ~= "table" then return true end
  return type(opts) == "table" and opts.idempotent == true and next(opts) == "idempotent"
    and next(opts, "idempotent") == nil
end

--- True if a write should join a batch, because no connection is free and the leader supports group
-- commit. Batching is off if the pool has `acquire_timeout`, `backlog`, `setup` or an event hook.
-- It is also off if this coroutine holds a pooled connection, whose transaction could block the
-- batch.
-- @tparam table pool
-- @param params the call's first argument after the SQL text
-- @param opts the call's second argument after the SQL text
-- @treturn boolean
function batches.is_worthwhile(pool, params, opts)
  local slots, loop = pool.slots, pool.loop
  return slots.has_group_commit and pool.multiplexer and not slots:has_free()
    and has_plain_options(params, opts) and not pool.options.acquire_timeout
    and slots.backlog == math.huge and loop.can_run_background()
    and loops.can_wait(loop) and slots:held_by(loops.running()) == 0
end

local function wait(pool, call)
  while call.state == "queued" or call.state == "sent" do
    local now = pool.loop.now()
    if now >= call.deadline then return false end
    local _, kind, reason = call.cond:wait(math.min(call.deadline, now + OUTAGE_CHECK_SECONDS))
    if kind then
      call.state = "left"
      errors.misuse(reason)
    end
    if call.state == "queued" and pool.outage:rejects(call.deadline, call.cutoff) then
      call.state = "again"
    end
  end
  return true
end

--- Runs a write in the next batch.
-- @tparam table pool
-- @tparam string name the method: "execute", "fetchval", ...
-- @tparam number deadline on the loop's clock
-- @tparam number|false cutoff fail fast if an outage began before this time; false for never
-- @tparam string text an INSERT, UPDATE or DELETE
-- @param ... its parameters
-- @treturn boolean true if the call is complete; if false, the caller may retry it outside a batch,
-- provided that there is no error or the error allows a retry
-- @return the result
-- @treturn table|nil the error
function batches.call(pool, name, deadline, cutoff, text, ...)
  local call = {
    name = name, text = text, n = type((...)) == "table" and 1 or select("#", ...),
    began = pool.loop.now(), deadline = deadline, cutoff = cutoff,
    state = "queued", owner = loops.running(), cond = loops.cond(pool.loop), ...
  }
  local batch = pool.batch
  if batch and #batch < MAX_CALLS then batch[#batch + 1] = call else open(pool, call) end
  if wait(pool, call) then
    return call.state == "done", inserts.restore(pool, call.value), call.err
  end
  call.state = "left"
  if not call.is_sent then return true, nil, checkout.timeout_error(pool, deadline - call.began) end
  local about = { address = pool.cluster.leader_name, sql = text, write = true }
  return true, nil, errors.lost("timeout", "no response in time", about)
end

return batches
