--- The calls of `pool:lock` and the optimistic transactions whose functions have not ended. A pool
-- that is being closed waits for them, and serves only their coroutines, so that they can finish.
-- @module dqlite.pool.lock_holders

local loops = require "dqlite.loop"

local next, pairs, setmetatable = next, pairs, setmetatable

local WEAK = { __mode = "k" } -- so that an abandoned coroutine can be collected, with its lock

local holders = {}

local Holders = {}
Holders.__index = Holders

--- Creates the empty set of a pool.
function holders.new(pool)
  return setmetatable({
    pool = pool,
    -- For each lock, a map from coroutines to roles. The "owner" runs the function, and a "user"
    -- has called a method of the lock, for example to renew it.
    roles = setmetatable({}, WEAK),
    has_any = false, -- spares the pool's calls a look at that map
    emptied = false, -- the condition that `wait` uses
    close_timeout = false, -- the argument of a `pool:close` that an owner has called
  }, Holders)
end

-- True if the running coroutine has this role for some lock, or any role if none is given.
local function has_role(self, role, ignored)
  local me = loops.running()
  for lock, roles in pairs(self.roles) do
    if lock ~= ignored and roles[me] and roles[me] == (role or roles[me]) then return true end
  end
  return false
end

--- True if the pool still serves the running coroutine.
-- @tparam[opt] table awaited a lock that does not count, since the caller is only waiting for it
function Holders:admits_caller(awaited)
  return self.pool:is_open() or not self.pool.slots.closed and has_role(self, nil, awaited)
end

--- Records that the running coroutine is about to acquire a lock and to run its function.
function Holders:add(lock)
  if not self:admits_caller() then return end
  self.roles[lock] = setmetatable({ [loops.running()] = "owner" }, WEAK)
  self.has_any = true
end

--- Records that the running coroutine uses a lock.
function Holders:add_user(lock)
  local roles, me = self.roles[lock], loops.running()
  if roles then roles[me] = roles[me] or "user" end
end

--- Records the end of a call, and resumes a `pool:close` that has waited for it.
function Holders:remove(lock)
  self.roles[lock] = nil
  if not self:is_empty() then return end
  self.has_any = false
  if self.emptied then self.emptied:signal() end
  local timeout = self.close_timeout
  self.close_timeout = false
  if timeout then self.pool:close(timeout) end
end

--- True if no such call is in progress.
function Holders:is_empty()
  return next(self.roles) == nil
end

--- If the caller would wait for itself, returns true and closes the pool after the last call.
function Holders:defer_close(timeout)
  local is_owner = has_role(self, "owner")
  if is_owner then self.close_timeout = timeout end
  return is_owner
end

--- Waits until all calls have ended. The parameter and the results are those of Slots:wait_empty.
function Holders:wait_empty(deadline)
  if self:is_empty() then return true end
  self.emptied = self.emptied or loops.cond(self.pool.loop)
  local _, kind, reason = self.emptied:wait(deadline)
  if self:is_empty() then self.emptied:signal() end -- wake the next waiter
  return self:is_empty(), kind, reason
end

return holders
