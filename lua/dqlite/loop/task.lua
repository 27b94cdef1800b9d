--- A function that runs concurrently with its caller, started by @{dqlite.spawn}.
-- @classmod dqlite.task
-- @tfield[opt] string traceback after a failure: the error, and where it was raised

local classes = require "dqlite.util.class"
local errors = require "dqlite.error"
local loops = require "dqlite.loop"

local error, select, setmetatable, type, xpcall = error, select, setmetatable, type, xpcall
local running, traceback = coroutine.running, debug.traceback

local tasks = {}

local Task = {}
Task.__name = "dqlite.loop.task"

local unpack = table.unpack or rawget(_G, "unpack")

local function pack(...)
  return { n = select("#", ...), ... }
end

-- Wakes those who wait for the task. An error that nobody waits for is reported.
local function finish(task, ok, ...)
  task.ok, task.results = ok, pack(...)
  if not ok and not task.runs_loop and not task.ended:is_awaited() then
    task.loop.report("a task failed: " .. (task.traceback or errors.describe((...))))
  end
  task.ended:signal()
  if task.runs_loop then task.loop.stop() end
end

--- Runs a function in a new coroutine, which the loop begins; see dqlite.spawn.
-- @tparam table loop with `start`, and conditions that tell `is_awaited`
-- @tparam function fn
-- @param ... its arguments
-- @treturn table a task
-- @local
function tasks.start(loop, fn, ...)
  if type(fn) ~= "function" then
    errors.misuse("a task runs a function, not a " .. type(fn))
  end
  local args = pack(...)
  local task = setmetatable({
    loop = loop,
    ended = loop.cond(),
    runs_loop = false, -- does the loop run for this task only?
    thread = nil, -- its coroutine, once it has begun
    ok = nil, -- did it return? nil until it has ended
    results = nil, -- its results, or its error as the first of them
    traceback = nil, -- text of the error, and where it was raised
  }, Task)
  local function note(err)
    task.traceback = traceback(errors.describe(err), 2)
    return err
  end
  loop.start(function()
    task.thread = running()
    finish(task, xpcall(function() return fn(unpack(args, 1, args.n)) end, note))
  end)
  return task
end

local function results_of(task)
  local results = task.results
  if task.ok then return unpack(results, 1, results.n) end
  error(results[1], 0)
end

--- See dqlite.spawn.
-- @local
function tasks.spawn(fn, ...)
  return tasks.start(loops.concurrent(), fn, ...)
end

--- Waits for the end of the task. Returns at once if it has ended.
-- @return ... what its function returned; raises what that raised
function Task:wait()
  if self.ok ~= nil then return results_of(self) end
  if self.thread and self.thread == loops.running() then
    errors.misuse("a task that waits for itself would wait for ever")
  end
  loops.check_wait(self.loop)
  local ended, _, broken = self.ended:wait()
  if not ended then errors.misuse(broken) end
  self.ended:signal() -- wakes the next waiter
  return results_of(self)
end

function Task:__tostring()
  local state = self.ok == nil and "running" or self.ok and "ended" or "failed"
  return ("dqlite task (%s)"):format(state)
end

local RUNNING = { cqueues = "controller of cqueues", host = "loop of a host" }

--- See dqlite.run.
-- @local
function tasks.run(fn, ...)
  local loop = loops.concurrent()
  if loop.name ~= "luv" then
    errors.misuse(("dqlite.run starts luv's loop, which would freeze the %s that is running: use"
      .. " dqlite.spawn"):format(RUNNING[loop.name]))
  end
  if loop.is_running() then
    errors.misuse("dqlite.run starts luv's loop, which is running: use dqlite.spawn")
  end
  local task = tasks.start(loop, fn, ...)
  task.runs_loop = true
  loop.run(function() return task.ok ~= nil end)
  task.runs_loop = false
  if task.ok == nil then
    errors.misuse("the function given to dqlite.run waits, and nothing is left to wait for")
  end
  return results_of(task)
end

--- See dqlite.sleep.
-- @local
function tasks.sleep(seconds)
  if type(seconds) ~= "number" or not (seconds >= 0) then
    errors.misuse("sleep takes a number of seconds")
  end
  local loop = loops.select()
  loops.check_wait(loop)
  local broken = loops.pause(loop, seconds)
  if broken then errors.misuse(broken) end
end

classes.lock(Task)

return tasks
