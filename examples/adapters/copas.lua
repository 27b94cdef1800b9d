-- An adapter that runs dqlite on Copas. README.md in this directory explains how to write one.
--
--    local conn = dqlite.connect(address, { loop = require "examples.adapters.copas" })
--
-- It supports Copas 4, and Debian 12's lua-copas 1.2.0 (which reports version 1.1.7) on LuaJIT.
-- The latter has no timers, so the adapter tracks the deadlines and `copas.step` checks them.
-- A copas.addserver handler that has waited for dqlite must close its client socket explicitly.
-- Do not remove a Copas thread or cancel its timer during a call, or it keeps its locks.
local adapter = require "dqlite.adapter"
local copas = require "copas"

local now = adapter.now
local unpack = table.unpack or unpack

local IS_COPAS_1 = copas._VERSION:find "^Copas 1%." ~= nil
assert(IS_COPAS_1 or copas._VERSION:find "^Copas 4%.",
  "this adapter needs Copas 1.2 or 4, not " .. copas._VERSION)

local scheduler = { name = "copas" }

-- ---- loop steps ----

local ends = {} -- the deadline of each wait
local due = {} -- functions to call in the next step, each with its argument

function scheduler.later(fn, arg) due[#due + 1] = { fn, arg } end

local function first_end()
  local first = math.huge
  for _, deadline in pairs(ends) do first = math.min(first, deadline) end
  return first
end

local function wake_expired()
  local time = now()
  for wait, deadline in pairs(ends) do
    if deadline <= time then scheduler.wake(wait) end
  end
end

local step = copas.step

function copas.step(timeout)
  local patience = due[1] and 0 or math.max(first_end() - now(), 0)
  if timeout then patience = math.min(patience, timeout) end
  local handled, err = step(patience < math.huge and patience or nil)
  wake_expired()
  local calls = due
  due = {}
  for _, call in ipairs(calls) do call[1](call[2]) end
  return handled, err
end

-- Keeps the loop of Copas 4 running while the adapter has work that Copas does not know about.
local finished = copas.finished
if finished then
  function copas.finished() return not (due[1] or next(ends)) and finished() end
end

-- ---- descriptors ----

-- In Copas 1, a coroutine yields the object it is waiting for and the queue to add both to. This
-- queue does nothing, because the adapter resumes the coroutine with copas.addthread.
local OURS = { insert = function() end, push = function() end }

-- Copas 4 accepts only its own queues. There, a negative time sleeps until copas.wakeup.
local function suspend(wait)
  if IS_COPAS_1 then coroutine.yield(wait, OURS) else copas.sleep(-1) end
end

-- Returns the set of sockets that Copas watches for reading or writing. Copas does not export it,
-- but yields it when a socket has to wait. The call then runs to its end, because its pending
-- timeout would keep the loop of Copas 4.0 to 4.5 running.
local function set_of(method)
  local found
  local function transfer()
    if found then return 0 end
    return nil, "timeout", 0
  end
  local routine = coroutine.create(copas[method])
  local socket = { receive = transfer, send = transfer }
  while coroutine.status(routine) ~= "dead" do
    local _, awaited, set = assert(coroutine.resume(routine, socket, ""))
    if awaited == socket then found = set end
  end
  return found
end

local SETS = { r = { set_of "receive" }, w = { set_of "send" } }
SETS.rw = { SETS.r[1], SETS.w[1] }

-- LuaSocket's select calls these two.
local function getfd(wait) return wait.fd end
local function dirty() return false end

-- Creates the coroutine that Copas resumes when the descriptor is ready. It cannot be the program's
-- own: Copas 1 would close the descriptor when that coroutine ends (copas.autoclose).
local function watcher_of(wait)
  return coroutine.create(function()
    while true do
      scheduler.wake(wait)
      suspend(wait)
    end
  end)
end

local function watch(wait)
  wait.getfd, wait.dirty, wait.watcher = getfd, dirty, wait.watcher or watcher_of(wait)
  for _, set in ipairs(SETS[wait.wanted]) do
    set:insert(wait)
    set:push(wait, wait.watcher)
  end
end

-- Called before the descriptor is closed; otherwise select(2) would fail for all descriptors.
function scheduler.forget(wait)
  for _, set in ipairs(SETS.rw) do
    set:remove(wait)
    while set:pop(wait) do end
  end
end

-- ---- waiting ----

local woken = setmetatable({}, { __mode = "k" }) -- the coroutines that the adapter is resuming

local function resume(thread)
  woken[thread] = true
  if IS_COPAS_1 then copas.addthread(thread) else copas.wakeup(thread) end
end

-- Ends the wait. The coroutine is resumed later.
local function leave(wait)
  wait.parked, ends[wait] = nil, nil
  if wait.wanted then scheduler.forget(wait) end
end

function scheduler.wake(wait)
  local thread = wait.parked
  if not thread then return end
  leave(wait)
  scheduler.later(resume, thread)
end

function scheduler.park(wait, deadline)
  local thread = coroutine.running()
  wait.parked = thread
  if deadline and deadline < math.huge then ends[wait] = deadline end
  if wait.wanted then watch(wait) end
  woken[thread] = nil
  suspend(wait)
  if woken[thread] then return true end
  if wait.parked == thread then leave(wait) end
  return nil, "misuse", "a waiting coroutine was resumed by something other than its loop"
end

local function begin(fn) copas.addthread(fn) end

function scheduler.start(fn) scheduler.later(begin, fn) end

local loop = adapter.new(scheduler)

--- Calls a function in a coroutine, and runs Copas until the function returns.
-- @return the function's results; its errors are propagated
function loop.run(fn, ...)
  local args, outcome = { n = select("#", ...), ... }, nil
  local function note(...) outcome = { n = select("#", ...), ... } end
  copas.addthread(function() note(pcall(fn, unpack(args, 1, args.n))) end)
  while not outcome do copas.step() end
  if not outcome[1] then error(outcome[2], 0) end
  return unpack(outcome, 2, outcome.n)
end

return loop
