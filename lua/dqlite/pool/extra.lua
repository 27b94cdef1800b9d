--- Decides which calls may get a connection beyond a pool's `max_size`.
--
-- The callers that fill a pool may depend on a read that needs another connection. A function that
-- has a connection may itself read through the pool. So may the holder of the write lock, for which
-- all writers wait. The pool may then exceed `max_size` by one connection of each kind:
--
-- * "statement", for calls that wait for no other caller;
-- * "urgent", for the renewal and release of locks, whatever fills the pool;
-- * one for each level, for those that do, such as a read-only transaction. Whoever has it can
--   wait only for a deeper level or a statement, which rules out a cycle. Statements borrow that of
--   level 0 while a slow one has theirs.
-- @module dqlite.pool.extra

local lock_holder = require "dqlite.client.write_lock".holder
local loops = require "dqlite.loop"

local math = math

local LOCK_WAIT_SECONDS = 0.01 -- a shorter wait is not worth opening an extra connection
local SLOW_READ_SECONDS = 0.1 -- nor is a shorter read worth a second one

---@class dqlite.pool.extra
local extras = { LOCK_WAIT_SECONDS = LOCK_WAIT_SECONDS }

--- The caller's level is the number of its enclosing `with` and `transaction` calls. The holder of
-- the write lock has negative levels to itself, since any other caller may be waiting for it.
---@param pool table
---@return integer
function extras.caller_level(pool)
  local depth = pool.slots:held_by(loops.running())
  return lock_holder(pool) == "caller" and -1 - depth or depth
end

--- Returns the kind of extra connection that a call may get, or false.
---@param call dqlite.pool.Call
---@param level integer
---@return dqlite.pool.ExtraKind|false
function extras.kind_for(call, level)
  if call.is_urgent then return "urgent" end
  if call.is_read or level < 0 then return call.is_internal and "statement" or level end
  return call.is_locking_read and level > 0 and level
end

--- True if the callers that fill the pool may be waiting for a read.
---@param queue table
---@return boolean
function extras.are_allowed(queue)
  local pool = queue.pool
  if lock_holder(pool) then return true end
  local since = pool.slots:blocked_since()
  if since == math.huge then return false end
  since = math.min(since, queue.rings.slot.next.began or since)
  return pool.slots.idle_count > 0 or pool.loop.now() - since >= LOCK_WAIT_SECONDS
end

--- True if a new call need not wait before it gets its extra connection. An urgent one is first in
-- the queue, so it waits briefly for a released connection if another caller can release one.
---@param queue table
---@param kind dqlite.pool.ExtraKind
---@param level integer
---@return boolean?
function extras.is_allowed_at_once(queue, kind, level)
  if kind ~= "urgent" then return extras.are_allowed(queue) end
  return level ~= 0 or queue.pool.loop.is_blocking
end

--- True if a statement may borrow the extra connection of level 0.
---@param queue table
---@return boolean?
function extras.may_borrow(queue)
  local slot = queue.pool.slots.extra.statement ---@type dqlite.pool.Slot|false
  return slot and queue.pool.loop.now() - slot.extra_since >= SLOW_READ_SECONDS
end

return extras
