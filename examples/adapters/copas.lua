-- An adapter that runs dqlite on Copas. README.md in this directory explains how to write one.
--
--    local conn = dqlite.connect(address, { loop = require "examples.adapters.copas" })
--
-- It targets Debian 12's Copas (lua-copas 1.2.0, which reports version 1.1.7) on LuaJIT.
-- That version has no timers, so the adapter tracks the deadlines and `copas.step` checks them.
-- A copas.addserver handler that has waited for dqlite must close its client socket explicitly.
local adapter = require "dqlite.adapter"
local copas = require "copas"

local now = adapter.now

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
  step(patience < math.huge and patience or nil)
  wake_expired()
  local calls = due
  due = {}
  for _, call in ipairs(calls) do call[1](call[2]) end
end

-- ---- descriptors ----

-- Under Copas, a coroutine yields the object it is waiting for and the queue to add both to. This
-- queue does nothing, because the adapter resumes the coroutine with copas.addthread.
local OURS = { insert = function() end, push = function() end }

-- Returns the set of sockets that Copas watches for reading or writing. Copas does not export it,
-- but yields it when a socket has to wait.
local function set_of(method)
  local function fails() return nil, "timeout", 0 end
  local routine = coroutine.create(copas[method])
  local _, _, set = coroutine.resume(routine, { receive = fails, send = fails }, "")
  return set
end

local SETS = { r = { set_of "receive" }, w = { set_of "send" } }
SETS.rw = { SETS.r[1], SETS.w[1] }

-- LuaSocket's select calls these two.
local function getfd(wait) return wait.fd end
local function dirty() return false end

-- Creates the coroutine that Copas resumes when the descriptor is ready. It cannot be the program's
-- own: Copas would close the descriptor when that coroutine ends (copas.autoclose).
local function watcher_of(wait)
  return coroutine.create(function()
    while true do
      scheduler.wake(wait)
      coroutine.yield(wait, OURS)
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

local function resume(thread) copas.addthread(thread, OURS) end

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
  local _, whose = coroutine.yield(wait, OURS)
  if whose == OURS then return true end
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
