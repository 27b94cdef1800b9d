--- Renews a lock while the function of `pool:lock` runs. Under an event loop, each lock has a
-- coroutine for that. Nothing runs beside a plain script, so there the pool's calls do it.
--
-- A renewal is a commit. It would wait for a transaction of the function that has written, and make
-- one fail that has only read so far. So it pauses, and `pool:transaction` renews before COMMIT.
-- @module dqlite.shared.renewal

local coroutines = require "dqlite.util.coroutine"
local dict_table = require "dqlite.shared.dict_table"
local errors = require "dqlite.error"
local limits = require "dqlite.shared.limits"
local loops = require "dqlite.loop"
local write_lock = require "dqlite.client.write_lock"

local math, next, pairs, setmetatable = math, next, pairs, setmetatable

local RENEWALS_PER_TTL, RETRIES_PER_INTERVAL = 3, 10
local MIN_TRY_SECONDS = 1
local CHECK_SECONDS = 1 -- how often the coroutine checks that the function is still there
local WEAK = { __mode = "v" }

local RENEW = dict_table.sql [[UPDATE dqlite_dict SET expires = NOW + ?4
  WHERE dict = 'dqlite.locks' AND key = ?1 AND mark = ?2 AND value = ?3]]

---@class dqlite.shared.renewal
local renewals = { RENEW = RENEW, RENEW_WITH_RESERVE = limits.with_reserve(RENEW) }

---@class dqlite.Renewal
---@field lock table
---@field params table those of RENEW
---@field weak { owner: thread? } the function's coroutine, until it is collected
---@field interval number seconds between renewals
---@field due_at number
---@field stopped table|false wakes its coroutine; false if it has none
---@field paused_for table? the transaction that was open when it became due
---@field is_lost boolean?

--- The renewals of one pool.
---@class dqlite.Renewals
---@field pool table
---@field pending table<dqlite.Renewal, true> those that are paused, or have no coroutine
---@field has_pending boolean spares the pool's calls a look at that set
local Renewals = {}
Renewals.__index = Renewals

---@param pool table
---@return dqlite.Renewals
function renewals.new(pool)
  return setmetatable({ pool = pool, pending = {}, has_pending = false }, Renewals)
end

--- Takes the results of RENEW. A restore may have removed the whole table.
---@param done table?
---@param err dqlite.Error?
---@return true?
---@return "lost"|dqlite.Error? "lost" if the row is not this holder's any more
function renewals.check(done, err)
  if not done then return nil, dict_table.is_missing(err) and "lost" or err end
  if done.rows_affected == 0 then return nil, "lost" end
  return true
end

local function set_pending(self, renewal, is_pending)
  self.pending[renewal] = is_pending or nil
  self.has_pending = next(self.pending) ~= nil
end

local function is_needed(self, renewal)
  return renewal.lock.state == "held" and renewal.weak.owner and not renewal.is_lost
    and not renewal.lock.is_orphaned and not self.pool.slots.closed
end

-- Sends a renewal unless it has to pause, and schedules the next. A coroutine pauses for only one
-- transaction, since it might never see the gaps in a series of them.
local function renew(self, renewal)
  local pool, now = self.pool, self.pool.loop.now
  local open = write_lock.transaction_of(pool, renewal.stopped and renewal.weak.owner)
  local must_pause = open and (not renewal.stopped or open == (renewal.paused_for or open))
  renewal.paused_for = must_pause and open or nil
  set_pending(self, renewal, must_pause or not renewal.stopped)
  if must_pause then return end
  local began = now()
  local seconds = math.max(math.min(renewal.interval, pool.settings.timeout), MIN_TRY_SECONDS)
  renewal.due_at = began + seconds -- the call below must not start another renewal
  local is_held, err = renewals.check(dict_table.call_with_room(pool, "execute_urgent", seconds,
    renewals.RENEW_WITH_RESERVE, renewal.params, true))
  renewal.is_lost = err == "lost" and renewal.lock.state == "held"
  renewal.due_at = is_held and began + renewal.interval
    or now() + renewal.interval / RETRIES_PER_INTERVAL
end

local function keep_renewing(self, renewal)
  local loop = renewal.lock.loop
  self.pool.lock_holders:add_user(renewal.lock)
  while is_needed(self, renewal) and not loop.would_linger(renewal.weak.owner) do
    if loop.now() >= renewal.due_at then renew(self, renewal) end
    local left = renewal.due_at - loop.now()
    if left <= 0 then left = renewal.interval / RETRIES_PER_INTERVAL end
    loop.wait_detached(renewal.stopped, math.min(left, CHECK_SECONDS))
    loop.can_run_background() -- without a timer, only this notices that nginx has killed the owner
  end
  set_pending(self, renewal, false)
end

--- Starts to renew a lock that the running coroutine has just taken, until that is released.
---@param lock table
---@param params table those of RENEW
---@return dqlite.Renewal
function Renewals:start(lock, params)
  local loop, interval = lock.loop, lock.ttl / RENEWALS_PER_TTL
  local has_coroutine = loops.can_spawn(loop) and not loop.is_blocking
  local renewal = { lock = lock, params = params, interval = interval,
    weak = setmetatable({ owner = loops.running() }, WEAK), due_at = loop.now() + interval,
    stopped = has_coroutine and loops.cond(loop) or false }
  set_pending(self, renewal, not has_coroutine)
  if has_coroutine then loop.start(coroutines.bind(keep_renewing, self, renewal), true) end
  return renewal
end

--- Ends a renewal at once, when its lock is being released.
---@param renewal dqlite.Renewal
function Renewals:stop(renewal)
  set_pending(self, renewal, false)
  if renewal.stopped then renewal.stopped:signal() end
end

--- True if a lock is renewed only by the pool's calls.
---@return boolean
function Renewals:has_no_coroutine()
  for renewal in pairs(self.pending) do
    if not renewal.stopped then return true end
  end
  return false
end

--- Sends the due renewals of the locks that have no coroutine.
---@return number time when the next is due, on the loop's clock
function Renewals:send_due()
  local loop, next_at = self.pool.loop, math.huge
  for renewal in pairs(self.pending) do
    if not is_needed(self, renewal) then
      set_pending(self, renewal, false)
    elseif not renewal.stopped and loops.can_wait(loop) then
      if loop.now() >= renewal.due_at then renew(self, renewal) end
      if not renewal.paused_for then next_at = math.min(next_at, renewal.due_at) end
    end
  end
  return next_at
end

-- Passes on the results of a transaction's function. Nobody can take a lock while the transaction
-- has the write lock, but a waiter would do so right after it, ahead of any later renewal.
local function renew_inside(self, conn, sent, ...)
  if errors.is_failure(...) or not conn.core:has_write_lock() then return ... end
  local me, now = loops.running(), self.pool.loop.now()
  for renewal in pairs(self.pending) do
    if renewal.weak.owner == me and now >= renewal.due_at then sent[renewal] = now end
  end
  for renewal in pairs(sent) do conn:execute(RENEW, renewal.params) end
  return ...
end

local function note_commit(sent, ...)
  if errors.is_failure(...) then return ... end
  for renewal, at in pairs(sent) do
    renewal.due_at, renewal.paused_for = at + renewal.interval, nil
  end
  return ...
end

--- Like `conn:transaction`, and renews the caller's locks in it if they become due meanwhile.
---@param conn table
---@param fn function
---@param opts table?
function Renewals:transaction(conn, fn, opts)
  if self.pool.lock_holders:is_empty() then return conn:transaction(fn, opts) end
  local sent = {}
  local function run(public) return renew_inside(self, conn, sent, fn(public)) end
  return note_commit(sent, conn:transaction(run, opts))
end

return renewals
