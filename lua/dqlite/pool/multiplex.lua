--- Multiplexes reads from several coroutines over one connection of a pool. The reads are
-- pipelined, which is less work for client and server than a connection for each.
--
-- Pending calls wait in a queue. Here, a `connection` is a coroutine that sends them on a pooled
-- connection (its field `conn`). If a response takes too long, a new one takes over the queue, and
-- the calls stuck behind the slow one are retried on their own connections. So is a call that fails
-- for a reason other than its own statement.
-- @module dqlite.pool.multiplex

local checkout = require "dqlite.pool.checkout"
local errors = require "dqlite.error"
local eviction = require "dqlite.pool.eviction"
local lifecycle = require "dqlite.client.lifecycle"
local loops = require "dqlite.loop"
local examined = require "dqlite.client.statement_info".examined
local request = require "dqlite.client.request"

local math, pcall, select, setmetatable, type = math, pcall, select, setmetatable, type
local unpack = table.unpack or rawget(_G, "unpack")

local multiplex = {}

local Multiplexer = {}
Multiplexer.__index = Multiplexer

local MAX_IN_FLIGHT = 16 -- reads without a response on one connection
-- The limit for linearizable reads, which share a round trip to the followers if sent together.
local MAX_LINEARIZABLE_IN_FLIGHT = 64
-- A connection that gets no response for this long counts as stalled. While other callers wait for
-- a pooled connection, this is also how long the multiplexer may keep sending on the one it holds.
local STALL_SECONDS = 0.02
local MIN_IN_USE = 10 -- multiplexing pays off once this many connections are in use
local LINGER_SECONDS = 0.001 -- how long the idle sender waits for more reads; delays exit
local EXCLUDE_SECONDS = 10 -- how long multiplexing stays off for a slow statement or server

--- Creates a pool's multiplexer. There is none if the pool has `setup` or reports events, or if the
-- loop cannot run background coroutines.
-- @tparam table pool already bound to a loop
-- @treturn table|boolean false if reads are not multiplexed
-- @treturn number how many connections must be in use before `is_worthwhile` can be true
function multiplex.new(pool)
  local loop = pool.loop
  if not loop.background or loop.is_blocking or pool.options.setup or pool.observer.hook then
    return false, math.huge
  end
  return setmetatable({
    pool = pool,
    min_in_use = loop.has_io_threads and 0 or math.min(MIN_IN_USE, pool.slots.max_size),
    linger = loop.has_io_threads and 1 or LINGER_SECONDS,
    queue = {}, -- unsent calls, at the indexes `first` to `last`
    first = 1,
    last = 0,
    connection = false, -- the connection that serves the queue
    has_work = loops.cond(loop), -- wakes the connection when it is idle
    -- slow statement -> time until which it is not multiplexed
    slow = setmetatable({}, { __mode = "k" }),
    off_until = 0, -- multiplexing is off until then, because it makes this leader slower
    spare = false, -- free list of reusable call tables, linked through their `spare` field
  }, Multiplexer), loop.has_io_threads and 0 or 1
end

-- ---- the background coroutine that sends queued reads ----

local function wake(call, state, value, err)
  call.state, call.value, call.err = state, value, err
  call.cond:signal()
end

-- Wakes a waiting call with its result or error. State "again" makes the caller retry on its own
-- connection: always after "busy" or a non-dqlite error, and after a lost connection if the error
-- allows it.
local function complete(call, value, err)
  local is_known = not err or errors.is_error(err) and err.kind ~= "busy"
  local is_final = is_known and not (err and err.fatal)
  wake(call, is_final and "done" or "again", value, is_known and err or nil)
end

-- Fails a call whose connection was lost while an earlier response was being read.
local function fail_lost(call, conn)
  local cause = conn.channel.cause
  request.mark_suspect(conn, call.text) -- this statement may be the one that crashed the node
  wake(call, "again", nil, errors.lost(cause and cause.kind or "closed",
    "the connection was lost before the response arrived",
    { address = conn.address, sql = call.text }))
end

-- Returns the oldest call that is still "queued", leaving it in the queue. Calls ahead of it that
-- were already sent or abandoned are removed.
local function first_of(self)
  local call = self.queue[self.first]
  if not call or call.state == "queued" then return call end
  self.queue[self.first], self.first = nil, self.first + 1
  return first_of(self)
end

-- True if more queued reads may be sent on this connection. While other callers wait for a pooled
-- connection, sending stops STALL_SECONDS after checkout, so that this one returns to the pool.
local function may_send(self, connection)
  local conn, slots = connection.conn, self.pool.slots
  return self.connection == connection
    and (slots.waiting == 0 or connection.since - connection.began < STALL_SECONDS)
    and not slots.closed and conn.channel.stream
    and not eviction.is_stale(self.pool, conn.lease.slot)
end

-- Enqueues a read that has a parameter table and no option other than `consistency`.
local function enqueue_with_consistency(connection, call)
  local conn = connection.conn
  local is_linearizable = (call[2].consistency or conn.configured.consistency) == "linearizable"
  if is_linearizable then connection.window = MAX_LINEARIZABLE_IN_FLIGHT end
  conn.core:set_linearizable(is_linearizable)
  local in_doubt, err = request.enqueue(conn, call.name, call.text, call[1])
  conn.core:set_linearizable(conn.configured.consistency == "linearizable")
  return in_doubt, err
end

-- Sends queued reads, until the window is full.
local function send(self, connection)
  while connection.sent - connection.received < connection.window and may_send(self, connection) do
    local call = first_of(self)
    if not call then return end
    local n, _, err = call.n
    if n == 2 and type(call[1]) == "table" and call[2] then
      _, err = enqueue_with_consistency(connection, call)
    else
      _, err = request.enqueue(connection.conn, call.name, call.text, unpack(call, 1, n))
    end
    if err then
      wake(call, "again")
    else
      connection.pending[connection.sent + 1] = call
      call.state, call.connection, connection.sent = "sent", connection, connection.sent + 1
    end
  end
end

-- Counts a response, and excludes its statement from multiplexing if it was slow.
local function record_response(self, connection, text)
  local now = self.pool.loop.now()
  if now - connection.since > STALL_SECONDS then
    self.slow[examined[text]] = now + EXCLUDE_SECONDS
  end
  connection.received, connection.since = connection.received + 1, now
end

local function serve(self, connection)
  local session, failed = connection.conn.core, nil
  session:set_pipelined(true)
  send(self, connection)
  while connection.received < connection.sent do
    local call = connection.pending[connection.received + 1]
    session:next_call(call.began, call.deadline, failed ~= nil)
    local value
    value, failed = request.next_result(connection.conn, call.text, false)
    record_response(self, connection, call.text)
    connection.pending[connection.received] = nil
    complete(call, value, failed)
    if not connection.conn.channel.stream then return failed end
    send(self, connection)
  end
  session:set_pipelined(false)
  if session:outstanding() > 0 then request.next_result(connection.conn) end
  return failed
end

-- True if the node is faster with one connection per call. That applies to plain libdqlite 1.18
-- (without lua-dqlite's extensions), which runs each connection's statements in a thread. Under
-- nginx, multiplexing is faster even then.
local function prefers_many(self, session)
  return not self.pool.loop.has_io_threads and not session:node_features()
    and session:server_capabilities()
end

-- Runs the queued reads. Returns false if the connection is unusable.
local function run_on(self, connection, text)
  local conn = connection.conn
  connection.sent, connection.received = 0, 0
  connection.window = conn.settings.consistency == "linearizable" and MAX_LINEARIZABLE_IN_FLIGHT
    or MAX_IN_FLIGHT
  if prefers_many(self, conn.core) then self.off_until = self.pool.loop.now() + EXCLUDE_SECONDS end
  if not lifecycle.begin(conn, text) then return false end
  local ok, failed = pcall(serve, self, connection)
  local lost = connection.received + 1
  connection.received = connection.sent
  for i = lost, connection.sent do fail_lost(connection.pending[i], conn) end
  if not ok then conn.channel:fail("closed", "a read was interrupted") end
  lifecycle.leave(conn, ok and failed or nil)
  return true
end

-- Checks out a pooled connection into `connection.conn`, within the time limits of `first`, the
-- oldest queued call. On failure, that call fails and the error is returned.
local function take(self, connection, first)
  local pool, now = self.pool, self.pool.loop.now()
  local timeout = pool.options.acquire_timeout
  local deadline = timeout and math.min(first.deadline, first.began + timeout) or first.deadline
  eviction.sweep(pool, now)
  connection.since = deadline
  local slot, err = checkout.take(pool, now, deadline, first.cutoff)
  connection.since = pool.loop.now()
  connection.began = connection.since
  if slot then
    connection.conn = checkout.lease(pool, slot, true, false)
  elseif first.state == "queued" then
    wake(first, "done", nil, err)
  end
  return err
end

-- The body of a connection's coroutine: checks out a pooled connection whenever calls are queued.
local function run(self, connection)
  local pool = self.pool
  pool:bind()
  while self.connection == connection do
    local first = first_of(self)
    local err = first and take(self, connection, first)
    if err and err.kind ~= "pool" then return end
    if connection.conn then
      local ok, is_of_use = pcall(run_on, self, connection, first.text)
      local conn = connection.conn
      connection.conn = false
      checkout.give(pool, conn, true)
      if not (ok and is_of_use) then return end
    elseif not first then
      connection.is_busy = false
      if not self.has_work:wait(pool.loop.now() + self.linger) then return end
      connection.is_busy = true
    end
  end
end

local function start_connection(self)
  local connection = {
    conn = false, -- the pooled connection, while one is checked out
    is_busy = true, -- calls are queued or in flight
    began = 0, -- when `conn` was checked out
    since = self.pool.loop.now(), -- time of the last response; during checkout, its deadline
    pending = {}, -- sequence number -> call in flight
    window = MAX_IN_FLIGHT, -- how many calls may be in flight
    sent = 0,
    received = 0,
  }
  self.connection = connection
  self.pool.loop.start(function()
    pcall(run, self, connection)
    if self.connection ~= connection then return end
    self.connection = false
    for call in first_of, self do wake(call, "again") end -- each retries on its own connection
  end)
end

-- ---- queuing a read and waiting for its result ----

local function has_stalled(connection, now)
  return not connection or now - connection.since > STALL_SECONDS
end

-- True if the call is stuck behind a slow earlier call.
local function is_blocked(call, now)
  local connection = call.connection
  return connection and connection.pending[connection.received + 1] ~= call
    and has_stalled(connection, now)
end

local function new_call(self)
  return {
    cond = loops.cond(self.pool.loop),
    state = "queued", -- or "sent", "done", "again" (must be retried), "left" (its caller gave up)
    connection = false, -- the connection that sent it
    name = nil, -- the method: "fetch", "fetchval", ...
    text = nil,
    n = 0, -- the number of parameters, which are stored in the array part
    began = 0,
    deadline = 0,
    cutoff = false, -- fail fast if an outage began before this time
    value = nil, -- the result
    err = nil,
    spare = false, -- the next call in the free list
  }
end

local function take_call(self, name, text, ...)
  local call, n = self.spare, select("#", ...)
  if call then self.spare = call.spare else call = new_call(self) end
  call.name, call.text, call.n, call.state, call.connection = name, text, n, "queued", false
  for i = 1, n do call[i] = (select(i, ...)) end
  return call
end

local function wait(self, call)
  local loop, deadline = self.pool.loop, call.deadline
  while call.state == "queued" or call.state == "sent" do
    local now = loop.now()
    if now >= deadline or is_blocked(call, now) then return false end
    if call.state == "queued" and has_stalled(self.connection, now) then start_connection(self) end
    local _, kind, reason = call.cond:wait(math.min(deadline, now + STALL_SECONDS))
    if kind then
      call.state = "left"
      errors.misuse(reason)
    end
    if call.state == "queued" and self.pool.outage:rejects(deadline, call.cutoff) then
      return false
    end
  end
  return true
end

-- True if the call may wait in the multiplexer's queue while no connection is free. It may not if
-- that would bypass the pool's `backlog` limit, or deadlock because this coroutine holds all
-- connections.
local function may_wait(slots)
  return slots.backlog == math.huge and slots:held_by(loops.running()) < slots.size
end

--- True if a statement should be multiplexed now.
-- @tparam table info the statement's description, from dqlite.client.statement_info
-- @treturn boolean
function Multiplexer:is_worthwhile(info)
  local connection, slots, slow_until = self.connection, self.pool.slots, self.slow[info]
  if slow_until and self.pool.loop.now() < slow_until then return false end
  if self.off_until > 0 and self.pool.loop.now() < self.off_until then return false end
  -- In the first nginx request of a Lua VM, a background coroutine would keep the request from
  -- ending.
  if not self.pool.loop.can_run_background() then return false end
  local taken = slots.size - slots.idle_count
  if not (connection and connection.is_busy) and taken < self.min_in_use then return false end
  return connection and connection.conn or slots:has_free() or may_wait(slots)
end

-- Puts a call on the free list, dropping its references to application values.
local function recycle_call(self, call)
  for i = 1, call.n do call[i] = nil end
  call.value, call.err, call.spare, self.spare = nil, nil, self.spare, call
end

--- Runs a read on the multiplexed connection.
-- @tparam string name the method: "fetch", "fetchval", ...
-- @tparam number deadline on the loop's clock
-- @tparam number|false cutoff fail fast if an outage began before this time; false for never
-- @tparam string text a read-only statement
-- @param ... its parameters; a table of them may be followed by the option `consistency`
-- @treturn boolean true if the call is complete; false if it must be retried on its own connection
-- @return the result
-- @treturn table|nil the error; if the call must be retried, the connection error that caused that,
-- if any
function Multiplexer:call(name, deadline, cutoff, text, ...)
  local call, now = take_call(self, name, text, ...), self.pool.loop.now()
  call.began, call.deadline, call.cutoff = now, deadline, cutoff
  self.queue[self.last + 1] = call
  self.last = self.last + 1
  if self.first == self.last and self.connection and not self.connection.is_busy then
    self.connection.since = now
    self.has_work:signal()
  end
  if not wait(self, call) then
    call.state = "left"
    if self.pool.loop.now() < deadline then return false end
    if not call.connection then
      return true, nil, checkout.timeout_error(self.pool, deadline - now)
    end
    local about = { address = self.pool.cluster.leader_name, sql = text }
    return false, nil, errors.lost("timeout", "no response in time", about)
  end
  local value, err = call.value, call.err
  recycle_call(self, call)
  return call.state == "done", value, err
end

return multiplex
