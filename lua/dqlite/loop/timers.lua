--- Tracks the deadlines of many waiting coroutines in a min-heap, so that one timer serves them
-- all. A wait that ends leaves its entry in the heap, and reuses that entry if it starts again with
-- a later deadline. So a connection that waits for one response after another rarely touches the
-- heap.
--
-- A wait is a table. This module uses its fields `deadline` (nil once the wait has ended) and `key`
-- (the deadline under which it is filed in the heap). If `key` is not later than the new deadline,
-- setting `deadline` is enough to restart the wait.
-- @module dqlite.loop.timers

local math, setmetatable = math, setmetatable

local Timers = {}
Timers.__index = Timers

local MIN_SWEEP_ENTRIES = 64 -- `sweep` does not run on heaps smaller than this

-- ---- the heap, stored as two parallel arrays ----

local function sift_up(self, i, key, wait)
  local keys, waits = self.keys, self.waits
  while i > 1 do
    local parent = (i - i % 2) / 2
    if keys[parent] <= key then break end
    keys[i], waits[i] = keys[parent], waits[parent]
    i = parent
  end
  keys[i], waits[i] = key, wait
end

local function sift_down(self, i, key, wait)
  local keys, waits, n = self.keys, self.waits, self.n
  while 2 * i <= n do
    local child = 2 * i
    if child < n and keys[child + 1] < keys[child] then child = child + 1 end
    if key <= keys[child] then break end
    keys[i], waits[i] = keys[child], waits[child]
    i = child
  end
  keys[i], waits[i] = key, wait
end

-- Adds an entry to the heap. The arrays grow before `n` does, so that an out-of-memory error leaves
-- the heap valid.
local function push(self, key, wait)
  local n = self.n + 1
  self.waits[n] = wait
  self.keys[n] = key
  wait.key, self.n = key, n
  sift_up(self, n, key, wait)
end

local function pop(self)
  local keys, waits, n = self.keys, self.waits, self.n
  local key, wait = keys[1], waits[1]
  local last_key, last_wait = keys[n], waits[n]
  keys[n], waits[n] = nil, nil
  self.n = n - 1
  if n > 1 then sift_down(self, 1, last_key, last_wait) end
  return key, wait
end

-- Removes the entries of waits that have ended. Runs whenever the heap has doubled in size.
local function sweep(self)
  local swept = { keys = {}, waits = {}, n = 0 }
  for i = 1, self.n do
    local key, wait = self.keys[i], self.waits[i]
    if wait.key == key and wait.deadline then
      push(swept, key, wait)
    elseif wait.key == key then
      wait.key = nil
    end
  end
  self.keys, self.waits, self.n = swept.keys, swept.waits, swept.n
  self.sweep_at = math.max(MIN_SWEEP_ENTRIES, 2 * self.n)
end

-- ---- public methods: setting deadlines and finding expired waits ----

--- Starts timing a wait, or changes its deadline.
-- @tparam table wait any table
-- @tparam number deadline in seconds, on any clock
function Timers:watch(wait, deadline)
  wait.deadline = deadline
  if wait.key and wait.key <= deadline then return end
  push(self, deadline, wait)
  if self.n > self.sweep_at then sweep(self) end
end

--- Returns when `expired` must next be called, which is no later than the earliest deadline.
-- @treturn number math.huge if the heap is empty
function Timers:first()
  return self.keys[1] or math.huge
end

--- Removes and returns one wait whose deadline has passed.
-- @tparam number now the current time, on the clock of the deadlines
-- @treturn table|nil nil if no wait has expired
function Timers:expired(now)
  while self.n > 0 and self.keys[1] <= now do
    local key, wait = pop(self)
    if wait.key == key then
      wait.key = nil
      local deadline = wait.deadline
      if deadline and deadline <= now then
        wait.deadline = nil
        return wait
      elseif deadline then
        push(self, deadline, wait)
      end
    end
  end
end

--- Returns a list of the waits that have not ended.
function Timers:list()
  local list = {}
  for i = 1, self.n do
    local wait = self.waits[i]
    if wait.key == self.keys[i] and wait.deadline then list[#list + 1] = wait end
  end
  return list
end

--- Removes all entries. No wait may be in progress.
function Timers:clear()
  for i = 1, self.n do
    self.waits[i].key = false
    self.keys[i], self.waits[i] = nil, nil
  end
  self.n, self.sweep_at = 0, MIN_SWEEP_ENTRIES
end

--- Creates an empty set of timers.
return function()
  return setmetatable({ keys = {}, waits = {}, n = 0, sweep_at = MIN_SWEEP_ENTRIES }, Timers)
end
