--- The cqueues backend: the controller that runs a waiting coroutine polls the socket for it. There
-- may be several controllers, and a stream is not tied to any of them. Controllers identify
-- descriptors by number, so they must be told before one is closed. Otherwise the next descriptor
-- with that number would not be watched, or its removal would kill a coroutine.
--
-- A "home" is this module's state for one controller. A controller starts and wakes coroutines in
-- LIFO order; the queues in its home restore FIFO order.
-- @module dqlite.loop.backend.cqueues

local assemble = require "dqlite.loop.assemble"
local condition = require "cqueues.condition"
local core = require "dqlite.core"
local coroutines = require "dqlite.util.coroutine"
local cqueues = require "cqueues"
local detect = require "dqlite.loop.detect"
local new_external = require "dqlite.loop.external_scheduler"
local suspend = require "dqlite.loop.suspend"
local streams = require "dqlite.loop.stream"

local math, next, pairs, pcall, setmetatable, type = math, next, pairs, pcall, setmetatable, type

local loop = { name = "cqueues" }

local running, poll = cqueues.running, coroutines.refusable(cqueues.poll)
local now = core.now

local MAX_POLL_SECONDS = 86400

local OUTSIDE = "with cqueues, only a coroutine run by a controller can wait: wrap this in"
  .. " cq:wrap(fn), and run cq:loop()"
local FOREIGN = "a coroutine waiting for dqlite was resumed by something other than the cqueues"
  .. " controller, such as a generator: create generators with cqueues.auxlib.wrap, which passes"
  .. " yields on to the controller"

-- ---- homes: the state that this module keeps for each cqueues controller ----

local homes = setmetatable({}, { __mode = "k" }) -- by controller
local latest = nil -- the home that was used last

local function home_of(cq)
  local home = homes[cq]
  if not home then
    home = {
      controller = setmetatable({ cq }, { __mode = "v" }),
      to_start = {}, -- functions to run in new coroutines, at the indexes `first` to `last`
      first = 1,
      last = 0,
      due = nil, -- functions queued by `later`; `due_waits` has the argument of each
      due_waits = nil,
    }
    homes[cq] = home
  end
  latest = home
  return home
end

-- Returns the cqueues controller that `home` belongs to, or nil if it was closed or collected.
local function live_controller(home)
  local cq = home and home.controller[1]
  return cq and cqueues.type(cq) == "controller" and cq or nil
end

-- Returns true if the controller was closed or collected, so that its coroutines never resume.
local function is_over(home)
  return not live_controller(home)
end

local waiting = setmetatable({}, { __mode = "k" }) -- waiting coroutine -> its controller's state

--- Returns true if a waiting coroutine will never resume because its controller was closed.
function loop.is_lost(thread)
  local home = waiting[thread]
  return home ~= nil and is_over(home)
end

local function start_oldest(home)
  local i = home.first
  local fn = home.to_start[i]
  home.to_start[i], home.first = nil, i + 1
  suspend.call_traced(fn)
end

-- Runs a function in a new coroutine. Finalizers may call this at any time.
local function start_in(home, fn)
  local last = home.last + 1
  home.last = last
  home.to_start[last] = fn
  live_controller(home):wrap(start_oldest, home)
end

-- ---- checking that the caller may be suspended ----

-- Returns why the caller cannot wait here, or nil if it can.
local function refusal()
  local cq, reason = detect.controller()
  if not cq then return reason or OUTSIDE end
  return suspend.refusal(OUTSIDE)
end

-- ---- work deferred by __gc finalizers, which cannot wait ----

local finalizers = {} -- the set of functions passed to `later_finalize`
local finalizer_home = nil -- the state of the controller that is scheduled to call them

-- Swaps the set before running it, so that a function added by a finalizer meanwhile is not lost.
local function run_finalizers()
  local functions = finalizers
  finalizers, finalizer_home = {}, nil
  for fn in pairs(functions) do suspend.call(fn) end
end

local function start_finalizers(home)
  finalizer_home = home
  start_in(home, run_finalizers)
end

--- Schedules `fn` on behalf of a __gc finalizer, which cannot wait itself. It runs in the most
-- recently used controller or, if that is closed, in the next one in which a coroutine waits.
function loop.later_finalize(fn)
  finalizers[fn] = true
  if live_controller(latest) and finalizer_home ~= latest then pcall(start_finalizers, latest) end
end

-- ---- waiting ----

-- Returns true if cqueues.poll returned because the controller resumed the caller, and not some
-- other code. In a nested coroutine (`is_direct` is false) this must be inferred from poll's first
-- result, `first`: a controller passes a polled object or the timeout. A controller that is being
-- reset passes nothing, and is then mistaken for other code.
local function is_controller_resume(cq, is_direct, object, other, first)
  local after, is_direct_now = running()
  if after ~= cq or is_direct_now ~= is_direct then return false end
  if is_direct then return true end
  return first ~= nil and (first == object or first == other or type(first) == "number")
end

local function result_of_poll(cq, is_direct, object, other, first)
  if first == coroutines.REFUSED then return nil, "misuse", suspend.misuse_reason(first) end
  if is_controller_resume(cq, is_direct, object, other, first) then return true end
  return nil, "misuse", FOREIGN
end

-- Polls one or two objects for at most `seconds` (nil for no limit).
local function poll_in(home, is_direct, seconds, object, other)
  if finalizer_home ~= home and next(finalizers) then start_finalizers(home) end
  local cq = home.controller[1]
  return result_of_poll(cq, is_direct, object, other, poll(seconds, object, other))
end

-- Returns the state of the caller's controller, and true if the controller resumes the caller
-- directly, with no coroutine in between. If the caller cannot wait here, returns nil and the
-- reason.
local function enter()
  local refused = refusal()
  if refused then return nil, refused end
  local cq, is_direct = running()
  return home_of(cq), is_direct
end

local function poll_timeout(deadline)
  return math.min(math.max(deadline - now(), 0), MAX_POLL_SECONDS)
end

-- Returns the object to pass to cqueues.poll: a descriptor with its events, or a condition. poll
-- yields this object, so a sandboxed script could receive it from coroutine.resume. That is why the
-- wait itself, which leads to the library's internals, is not passed.
local function pollable_of(wait)
  if not wait.wanted then
    wait.condition = wait.condition or condition.new()
    return wait.condition
  end
  wait.polled = wait.polled or { pollfd = nil, events = nil }
  wait.polled.pollfd, wait.polled.events = wait.fd, wait.wanted
  return wait.polled
end

local scheduler = new_external { refusal = refusal }

function scheduler:block(wait) -- luacheck: ignore self
  local home, is_direct = enter()
  if not home then return nil, "misuse", is_direct end
  local wanted, object = wait.wanted, pollable_of(wait)
  local thread, deadline = wait.thread, wait.limit
  wait.home, waiting[thread] = home, home
  repeat
    local seconds = deadline and poll_timeout(deadline) or nil
    local done, kind, reason = poll_in(home, is_direct, seconds, object)
    if not done then
      waiting[thread] = nil
      return nil, kind, reason
    end
  until wanted or wait.woken or deadline and now() >= deadline
  waiting[thread] = nil
  return true
end

-- Makes every controller forget the descriptor, which also resumes the coroutines polling it.
function scheduler.forget(_, wait)
  cqueues.cancel(wait.fd)
end

function scheduler:unblock(wait)
  if wait.fd and wait.wanted then return self:forget(wait) end
  wait.condition:signal()
end

function scheduler.is_lost(_, wait)
  return wait.home and is_over(wait.home)
end

-- ---- concurrent work ----

local function call_due(home)
  local due, due_waits = home.due, home.due_waits
  home.due, home.due_waits = nil, nil
  for i = #due, 1, -1 do suspend.call(due[i], due_waits[i]) end
end

local function current_home()
  local cq = detect.controller()
  return cq and home_of(cq) or live_controller(latest) and latest
end

function scheduler.later(_, fn, wait)
  local home = wait.thread and wait.home or current_home()
  if not home.due then
    home.due, home.due_waits = {}, {}
    start_in(home, function() call_due(home) end)
  end
  local n = #home.due + 1
  home.due[n], home.due_waits[n] = fn, wait
end

--- `home()` returns a token for the caller's cqueues controller. `is_over(token)` returns true once
-- that controller is closed or collected, which means that its coroutines will never resume.
loop.home, loop.is_over = current_home, is_over

--- Runs a function in a new coroutine of the current controller, or else of the last one used. If
-- that is closed, the function runs immediately and fails at its first wait.
function loop.start(fn)
  local home = current_home()
  if home then return start_in(home, fn) end
  suspend.call_traced(fn)
end

--- Like `start`, for background work. cq:loop() waits for it to finish.
loop.background = loop.start

-- ---- streams ----

-- Maps each open socket to its session, so that neither is garbage-collected before the socket is
-- closed, even if the application drops the connection. The stream is not stored here, since that
-- would keep its waiting coroutine alive too.
local open = {} -- luacheck: ignore 241

local Stream = streams.class()
local watch, unwatch, close_inherited = Stream.watch, Stream.unwatch, Stream.close_inherited

function Stream:watch(events)
  open[self.sock] = self.session or true
  return watch(self, events)
end

function Stream:unwatch()
  open[self.sock] = nil
  return unwatch(self)
end

function Stream:close_inherited()
  open[self.sock] = nil
  return close_inherited(self)
end

-- ---- the loop ----

assemble(loop, scheduler, Stream)

local connect = loop.connect

function loop.connect(...)
  local stream, kind, reason, cause = connect(...)
  if stream then open[stream.sock] = true end
  return stream, kind, reason, cause
end

return loop
