--- Checks at every step of a virtual loop what must always hold for a pool.
--
-- It keeps its own copy of the pool's queue: the coroutines that wait at a condition since the
-- pool counts one more, and the order in which they are signalled.
local searches = require "dqlite.leader.search"
local write_lock = require "dqlite.client.write_lock"

local pool_watch = {}

local Watch = {}
Watch.__index = Watch

local SLACK = 0.02 -- seconds by which a call may exceed its timeout, since others run in between
local MAX_MULTIPLEXED = 4 -- the most connections that calls share, or have shared

--- Records that something is wrong, and stops the world.
function Watch:blame(text, ...)
  if self.wrong then return end
  self.wrong = text:format(...)
  self.world:note("WRONG: " .. self.wrong)
  self.world.stopped = true
end

-- ---- who waits ----

local function is_locked(pool)
  return write_lock.holder(pool) or pool.slots:blocked_since() < math.huge
end

-- A read that gets the extra connection is served out of turn.
local function has_extra(self)
  return self.pool.slots.extra_count > 0
end

local function place_of(self, wait)
  for i, each in ipairs(self.queue) do
    if each.wait == wait then return i end
  end
end

local function leave(self, i)
  local entry = table.remove(self.queue, i)
  self.world:note(("%s waits for a slot no more"):format(entry.name))
end

local function name_of(self, thread)
  return self.world.names[thread] or "a coroutine"
end

-- A coroutine that wakes, finds no free slot and waits again keeps its place.
local function waits_on(self, thread, wait)
  for _, entry in ipairs(self.queue) do
    if entry.thread == thread and not entry.wait then
      entry.wait = wait
      return true
    end
  end
end

-- Others that have woken are removed once the pool no longer counts them.
local function settle(self)
  local waiting = self.pool and self.pool:stats().waiting or 0
  for i = #self.queue, 1, -1 do
    if #self.queue > waiting and not self.queue[i].wait then leave(self, i) end
  end
end

local function parked(self, thread, wait)
  local pool = self.pool
  if not pool then return end
  local caller = self.callers[thread]
  settle(self)
  if waits_on(self, thread, wait) then return end
  if pool:stats().waiting == #self.queue + 1 then
    self.queue[#self.queue + 1] = { wait = wait, thread = thread, name = name_of(self, thread) }
    self.world:note(("%s waits for a slot, as number %d"):format(
      name_of(self, thread), #self.queue))
  elseif pool.outage.since then
    return -- a call that fails fast pauses first; `exit` notices if it is served out of turn
  elseif caller and caller.behind > 0 and not self.closing then
    self:blame("%s has overtaken %d", name_of(self, thread), caller.behind)
  end
  if caller then caller.behind = 0 end
end

local function signalled(self, wait)
  local i = place_of(self, wait)
  if not i then return end
  if i > 1 and not has_extra(self) and not self.closing and self.multiplexed == 0 then
    self:blame("%s is served before %s", self.queue[i].name, self.queue[1].name)
  end
  leave(self, i)
end

local function resumed(self, wait)
  local i = place_of(self, wait)
  if i then self.queue[i].wait = nil end
end

local function stop_waiting(self, thread)
  for i, each in ipairs(self.queue) do
    if each.thread == thread then return leave(self, i) end
  end
end

--- Starts to watch a pool. A statement on a shared connection waits until it is sent, or until
-- its sender gets a slot if it is the oldest.
function Watch:attach(pool)
  local mark_sent, grant = pool.queue.mark_sent, pool.queue.grant
  function pool.queue.grant(queue, call, slot)
    if call.sender then stop_waiting(self, queue.rings[call.sender.kind].next.owner) end
    return grant(queue, call, slot)
  end
  function pool.queue.mark_sent(queue, call, ...)
    stop_waiting(self, call.owner)
    return mark_sent(queue, call, ...)
  end
  self.pool = pool
end

--- Called before a coroutine is closed.
function Watch:forget(thread)
  stop_waiting(self, thread)
  local caller = self.callers[thread]
  self.callers[thread] = nil
  if caller then self.inside, self.lost = self.inside - 1, self.lost + 1 end
end

-- ---- calls ----

--- Called when a coroutine calls the pool.
-- @tparam thread thread
-- @tparam boolean|"read" takes does the call take a slot first?
function Watch:enter(thread, takes)
  settle(self)
  if takes == "read" and is_locked(self.pool) then takes = false end
  takes = takes and self.multiplexed == 0 -- a read that shares a connection may be served first
  self.callers[thread] = { behind = takes and #self.queue or 0, began = self.world.time }
  self.inside = self.inside + 1
end

--- Called when the call has ended.
-- @tparam thread thread
-- @tparam string what the name of the call
-- @tparam[opt] number seconds its longest permitted duration
-- @tparam boolean served did it succeed?
function Watch:exit(thread, what, seconds, served)
  local caller = self.callers[thread]
  self.callers[thread] = nil
  self.inside = self.inside - 1
  local took = self.world.time - caller.began
  if seconds and took > seconds + SLACK then
    self:blame("%s: %s took %.3f of %.3f s", name_of(self, thread), what, took, seconds)
  end
  if served and caller.behind > 0 and not self.closing then
    self:blame("%s has overtaken %d", name_of(self, thread), caller.behind)
  end
end

--- Called when the pool's close has returned.
function Watch:is_over()
  self.queries = self.queries or self.server.queries
end

-- ---- steps ----

-- A search that a call has begun continues without that call's slot if the background probe of an
-- outage has joined it. Its connection may have opened the database.
local function has_search_without_slot(pool)
  local search = searches.of(pool.cluster)
  if not (search and search.opens and search.waiters[1]) then return false end
  for _, waiter in ipairs(search.waiters) do
    if waiter.wants_channel then return false end
  end
  return true
end

local function check_counts(self, stats)
  local max_size = stats.max_size + (self.may_exceed and 2 or 0)
  local server, most = self.server, max_size + self.world.behind -- and drained results
  if server.sessions > most + (has_search_without_slot(self.pool) and 1 or 0) then
    self:blame("%d connections of %d are open", server.sessions, most)
  elseif server.live > most + 2 then -- plus those of a search and of a watch
    self:blame("%d streams for %d connections", server.live, most)
  elseif stats.size > max_size or stats.size < stats.idle + stats.in_use then
    self:blame("size %d of %d, idle %d, in use %d", stats.size, stats.max_size, stats.idle,
      stats.in_use)
  elseif stats.size > stats.max_size and stats.idle == stats.size then
    self:blame "the extra connection stays although the pool is idle"
  elseif stats.idle < 0 or stats.in_use < self.holding then
    self:blame("in use %d, but %d are held", stats.in_use, self.holding)
  elseif stats.in_use > self.holding + self.inside + self.lost + self.multiplexed then
    self:blame("in use %d: %d are held, %d calls go on, %d are lost", stats.in_use,
      self.holding, self.inside, self.lost)
  end
end

-- A slot that is neither idle nor in use belongs to a call.
local function check_connecting(self, stats)
  local connecting = stats.size - stats.idle - stats.in_use
  if connecting > self.inside + self.lost + self.multiplexed then
    self:blame("%d slots are on their way: %d calls go on, %d are lost", connecting, self.inside,
      self.lost)
  end
end

-- A statement may wait for its sender to start or to connect, although a slot is free.
local function check_queue(self, stats)
  local needs_slot = self.multiplexed == 0 or self.pool.queue:oldest "slot"
  if stats.waiting ~= #self.queue then
    self:blame("%d wait, and not %d", #self.queue, stats.waiting)
  elseif stats.waiting - (self.was_locked and self.pool.queue.waiting_reads or 0)
    > self.pool.options.backlog then
    self:blame("%d wait, which exceeds the backlog", stats.waiting)
  elseif stats.waiting > 0 and needs_slot and not self.closing
    and stats.size - stats.idle < stats.max_size then
    self:blame("%d wait while %d are idle and %d of %d slots are there", stats.waiting,
      stats.idle, stats.size, stats.max_size)
  end
end

local function check_closed(self, stats)
  if stats.waiting > 0 or stats.idle > 0 then
    self:blame("closed: %d wait, %d are idle", stats.waiting, stats.idle)
  elseif self.queries and self.server.queries > self.queries then
    self:blame "a connection is used after the pool's close has returned"
  end
end

local function stepped(self)
  local pool = self.pool
  if not pool or self.wrong then return end
  settle(self)
  local stats = pool:stats()
  check_counts(self, stats)
  self.may_exceed = stats.size > stats.max_size or has_extra(self) or is_locked(pool)
  self.was_locked = is_locked(pool) or self.was_locked and stats.waiting > 0
  check_connecting(self, stats)
  check_queue(self, stats)
  local is_finishing = pool.optimistic and not pool.slots.closed -- close waits for its functions
  if not (pool:is_open() or is_finishing) then check_closed(self, stats) end
end

--- Makes a watcher and connects it to the world. Call `attach` once there is a pool.
function pool_watch.new(world, server)
  local self = setmetatable({
    world = world,
    server = server,
    pool = nil,
    queue = {}, -- coroutines that wait for a slot
    callers = {}, -- thread -> its call of the pool
    inside = 0, -- number of calls under way
    holding = 0, -- number of connections that coroutines hold
    lost = 0, -- number of lost coroutines that may have held one
    multiplexed = world.loop.has_io_threads and MAX_MULTIPLEXED or 0,
    may_exceed = false, -- the write lock is held or needed, or the extra connection is still there
    was_locked = false, -- since the queue was last empty; reads then have their own backlog
    closing = false,
    queries = nil, -- number of queries when the pool's close returned
    wrong = nil, -- the first violation
  }, Watch)
  world.watcher = {
    parked = function(thread, wait) parked(self, thread, wait) end,
    signalled = function(wait) signalled(self, wait) end,
    resumed = function(_, wait) resumed(self, wait) end,
    stepped = function() stepped(self) end,
  }
  return self
end

return pool_watch
