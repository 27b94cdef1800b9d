--- A loop without real time. Its clock moves to the next deadline when nothing can run, and a
-- little with each step. Of everything that can run (woken coroutines, coroutines whose deadline
-- has passed, work that is due), the seed determines what runs next. The same seed gives the same
-- run.
--
--    local world = virtual_loop.new(seed)
--    world.loop.connect = ...          -- as in docs/internals/loops.md; see fake/network.lua
--    local thread = world:spawn(function() ... end, "name")
--    world:run()
--
-- It waits as `dqlite.loop.backend.luv` does: a foreign resume is "misuse", a closed coroutine
-- leaves its
-- wait, and one that yields by itself is forgotten. `world.watcher` is notified with
-- `parked(thread, wait)`, `signalled(wait)`, `resumed(thread, wait)` and `stepped()`.
local core = require "dqlite.core"
local new_random = require "spec.support.random"
local new_timers = require "dqlite.loop.timers"

local virtual_loop = {}

local World = {}
World.__index = World

local running, yield = coroutine.running, coroutine.yield
local is_yieldable = rawget(coroutine, "isyieldable")

-- The value that a waiting coroutine yields, and with which it is resumed.
local WAITING, OURS = {}, {}

local OVER = "the deadline has passed"
local FOREIGN = "the coroutine was resumed by something else than its loop"
local STEP = 0.0001 -- the longest duration of a step in seconds

-- ---- what can run ----

local function push(world, entry)
  world.ready[#world.ready + 1] = entry
end

local function draw(world)
  local ready = world.ready
  local n = #ready
  local i = n > 1 and world.random:upto(n) or 1
  local entry = ready[i]
  ready[i] = ready[n]
  ready[n] = nil
  return entry
end

local function is_older(a, b)
  return a.number < b.number
end

-- Moves what is due to what can run. Returns when the next is due.
local function look_at_clock(world)
  local due, entry = {}, world.timers:expired(math.huge)
  while entry and entry.at <= world.time do
    due[#due + 1], entry = entry, world.timers:expired(math.huge)
  end
  table.sort(due, is_older)
  for _, each in ipairs(due) do push(world, each) end
  if entry then world.timers:watch(entry, entry.at) end
  world.first = entry and entry.at or math.huge
  return world.first
end

local function watch(world, entry)
  entry.number, world.watched = world.watched, world.watched + 1
  world.timers:watch(entry, entry.at)
  if entry.at < world.first then world.first = entry.at end
end

-- ---- waits ----

local function new_wait(on_close)
  return { thread = nil, entry = nil, turn = 0, on_close = on_close }
end

-- Nobody waits here any more.
local function clear(wait)
  wait.thread = nil
  if wait.entry then wait.entry.deadline = nil end
  wait.entry = nil
end

-- The stay of a coroutine at a wait: Lua 5.4 closes it with the coroutine.
local Stay = {}

function Stay.__close(stay)
  local wait = stay.wait
  if wait.thread ~= stay.thread then return end
  clear(wait)
  if wait.on_close then wait.on_close(wait) end
end

local function yield_once(value)
  return true, yield(value)
end

local function yield_guarded(wait)
  local stay = setmetatable({ wait = wait, thread = wait.thread }, Stay)
  for _, whose, first, second, third in yield_once, WAITING, nil, stay do -- luacheck: ignore 512
    if wait.thread == stay.thread then clear(wait) end
    return whose, first, second, third
  end
end

--- Waits until somebody calls `wake`.
-- @tparam table wait from world:wait
-- @tparam number deadline
-- @return the arguments of `wake`; or nil, "timeout" or "misuse", and a reason
function World:park(wait, deadline)
  local refused = virtual_loop.refusal()
  if refused then return nil, "misuse", refused end
  wait.thread, wait.turn = running(), wait.turn + 1
  if deadline and deadline < math.huge then
    wait.entry = { at = deadline, wait = wait, turn = wait.turn, nil, "timeout", OVER }
    watch(self, wait.entry)
  end
  self.watcher.parked(wait.thread, wait)
  local whose, first, second, third = yield_guarded(wait)
  self.watcher.resumed(running(), wait)
  if whose == OURS then return first, second, third end
  return nil, "misuse", FOREIGN
end

--- Makes a place to wait at.
-- @tparam[opt] function on_close called if a coroutine is closed there
function World.wait(_, on_close)
  return new_wait(on_close)
end

--- Wakes the coroutine that waits there; it runs in a later step.
function World:wake(wait, ...)
  if wait.thread then push(self, { wait = wait, turn = wait.turn, ... }) end
end

--- Removes the coroutine that waits there at once and wakes it, so that another one can wait there
-- before it runs.
function World:detach(wait, ...)
  local thread = wait.thread
  if not thread then return end
  clear(wait)
  push(self, { thread = thread, OURS, ... })
end

--- Returns why nobody can wait here.
function virtual_loop.refusal()
  local thread, is_main = running()
  if not thread or is_main then return "only a coroutine can wait here" end
  if is_yieldable and not is_yieldable() then return "nothing can wait here" end
end

-- ---- conditions ----

local Cond = {}
Cond.__index = Cond

local function new_cond(world, on_close)
  return setmetatable({ world = world, on_close = on_close, queue = {}, signalled = false },
    Cond)
end

local function leave(cond, wait)
  for i, each in ipairs(cond.queue) do
    if each == wait then return table.remove(cond.queue, i) end
  end
end

function Cond:signal()
  local wait = table.remove(self.queue, 1)
  if not wait then
    self.signalled = true
    return
  end
  wait.signalled = true
  self.world.watcher.signalled(wait)
  push(self.world, { wait = wait, turn = wait.turn, cond = self, true })
end

function Cond:wait(deadline)
  if self.signalled then
    self.signalled = false
    return true
  end
  local wait
  wait = self.world:wait(function()
    leave(self, wait)
    if self.on_close then self.on_close() end
  end)
  self.queue[#self.queue + 1] = wait
  wait.signalled = false
  local _, kind, reason = self.world:park(wait, deadline)
  if not wait.signalled then leave(self, wait) end
  if kind == "misuse" then return nil, kind, reason end
  local signalled = wait.signalled
  wait.signalled = false
  return signalled
end

-- ---- steps ----

local function ended(world, thread, ok, err)
  local name = world.names[thread]
  world.names[thread] = nil
  if name then world:note(name .. " has ended") end
  if not ok then
    world.errors[#world.errors + 1] = debug.traceback(thread, tostring(err))
  end
end

local function resume(world, thread, ...)
  local ok, yielded = coroutine.resume(thread, ...)
  if coroutine.status(thread) == "dead" then
    ended(world, thread, ok, yielded)
  elseif yielded ~= WAITING then
    ended(world, thread, true) -- nothing here will resume it
  end
end

local function run_job(world, job)
  local ok, err = pcall(job)
  if not ok then world.errors[#world.errors + 1] = tostring(err) end
end

local function run_wait(world, entry)
  local wait = entry.wait
  local thread = wait.thread
  if thread and wait.turn == entry.turn and coroutine.status(thread) ~= "dead" then
    resume(world, thread, OURS, entry[1], entry[2], entry[3])
  elseif entry.cond and wait.signalled then
    entry.cond:signal() -- for the next one, since the signalled one is gone
  end
end

--- Runs one of the things that can run.
-- @treturn boolean was there one?
function World:step()
  if #self.ready == 0 or self.first <= self.time then
    local first = look_at_clock(self)
    if #self.ready == 0 then
      if first == math.huge then return false end
      self.time = first
      look_at_clock(self)
    end
  end
  local entry = draw(self)
  self.steps = self.steps + 1
  self.time = self.time + self.random:number() * STEP
  if entry.wait then
    run_wait(self, entry)
  elseif entry.thread then
    if coroutine.status(entry.thread) ~= "dead" then
      resume(self, entry.thread, entry[1], entry[2], entry[3], entry[4])
    end
  else
    run_job(self, entry.job)
  end
  self.watcher.stepped()
  return true
end

--- Runs until nothing can run any more, or until `world.stopped`.
-- @tparam[opt] number limit of steps
-- @treturn boolean did it end by itself?
function World:run(limit)
  local last = self.steps + (limit or 100000)
  repeat
    if self.stopped or self.steps >= last then return false end
  until not self:step()
  return true
end

--- Runs a function in a coroutine, and everything else until nothing can run. The seed also fixes
-- the library's random pauses. Raises if a coroutine has raised, or if the function has not ended.
function World:complete(fn)
  local real, random, has_ended = core.random, new_random(self.seed), false
  core.random = function() return random:number() end
  self:spawn(function()
    fn()
    has_ended = true
  end)
  local is_idle = self:run()
  core.random = real
  if self.errors[1] then error(table.concat(self.errors, "\n"), 0) end
  assert(is_idle, "the world does not come to rest")
  assert(has_ended, "the function waits for ever")
end

--- Starts a coroutine in a later step.
-- @treturn thread
function World:spawn(fn, name)
  local thread = coroutine.create(fn)
  self.names[thread] = name
  push(self, { thread = thread })
  return thread
end

--- Calls a function later, outside of any coroutine.
function World:after(seconds, fn)
  local entry = { at = self.time + seconds, job = fn }
  watch(self, entry)
  return entry
end

--- Closes a waiting coroutine (Lua 5.4).
function World:close(thread)
  self:note(("%s is closed"):format(self.names[thread] or "a coroutine"))
  ended(self, thread, true)
  assert(coroutine.close(thread)) -- luacheck: ignore 143
end

--- Resumes a waiting coroutine, as foreign code might.
function World:meddle(thread)
  self:note(("%s is resumed by a stranger"):format(self.names[thread] or "a coroutine"))
  resume(self, thread, "a stranger")
end

--- Records an event if `tracing`.
function World:note(text)
  if not self.tracing then return end
  self.trace[#self.trace + 1] = ("%9.6f %s"):format(self.time, text)
end

-- ---- the loop ----

local function sleep(world, seconds)
  local done, kind, reason = world:park(world:wait(), world.time + seconds)
  if kind == "timeout" then return true end
  return done, kind, reason
end

local function run_behind(world, fn)
  world.behind = world.behind + 1
  world:spawn(function()
    local ok, err = pcall(fn)
    world.behind = world.behind - 1
    if not ok then error(err, 0) end
  end)
end

local function make_loop(world)
  return {
    name = "virtual",
    now = function() return world.time end,
    sleep = function(seconds) return sleep(world, seconds) end,
    refusal = virtual_loop.refusal,
    start = function(fn) world:spawn(fn) end,
    cond = function(on_close) return new_cond(world, on_close) end,
    background = function(fn) run_behind(world, fn) end,
    later_finalize = function(fn) push(world, { job = fn }) end,
  }
end

local function nothing() end

--- Makes a world. With `tracing`, its events are recorded in `trace`. `errors` has the texts of
-- errors that escaped from coroutines.
-- @tparam number seed
-- @tparam[opt] boolean tracing
function virtual_loop.new(seed, tracing)
  local world = setmetatable({
    seed = seed,
    random = new_random(seed),
    time = 100,
    steps = 0,
    behind = 0, -- number of coroutines that do background work
    names = setmetatable({}, { __mode = "k" }), -- of them
    ready = {}, -- what can run now
    timers = new_timers(), -- what can run at a later time
    first = math.huge, -- that time, or an earlier one
    watched = 0, -- numbers the entries of `timers`
    stopped = false,
    tracing = tracing or false,
    trace = {},
    errors = {},
    watcher = { parked = nothing, signalled = nothing, resumed = nothing, stepped = nothing },
    loop = nil,
  }, World)
  world.loop = make_loop(world)
  return world
end

return virtual_loop
