--- A loop for programs that have their own event loop, such as a C program that calls poll(2) or a
-- scheduler written in Lua. The program asks which descriptors to watch and for how long, waits in
-- its own way, and then calls `step`:
--
--    local host = require("dqlite.host").new()
--    host:spawn(function()
--      local conn = assert(dqlite.connect("127.0.0.1:9001", { loop = host }))
--      print(conn:fetchval("SELECT 1 + ?", { 41 }))
--    end)
--    repeat
--      -- poll host:pollfds() among others, host:timeout() seconds at most
--    until not host:step()
--
-- The rest of dqlite works as it does under luv. Calls can be made from coroutines started by
-- `spawn` or from the program's own; once one of those waits in a call, this loop resumes it.
-- During a step, the `loop` option may be omitted. A program can have several host loops. They need
-- LuaJIT, or Lua 5.2 or later.
-- @module dqlite.host
-- @alias hosts

local classes = require "dqlite.util.class"
local errors = require "dqlite.error"
local init_loop = require "dqlite.loop.backend.host"
local tasks = require "dqlite.loop.task"

local setmetatable, type = setmetatable, type

local hosts = {}

local Host = {}
Host.__name = "dqlite.host"

--- Creates a loop, to be passed as the `loop` option.
-- @treturn Host
function hosts.new()
  local host = setmetatable({}, Host)
  host.scheduler = init_loop(host)
  return host
end

--- A loop created by @{new}.
-- @type Host
-- @extends CustomLoop

--- Runs a function in a new coroutine, which starts in the next step. If it raises an error while
-- nobody is waiting for the task, the error is written to standard error.
-- @tparam fun(...):... fn
-- @param ... its arguments
-- @treturn dqlite.task
function Host:spawn(fn, ...)
  return tasks.start(self, fn, ...)
end

--- Returns the descriptors to watch. The list and its tables are valid until the next step.
-- @treturn {{fd=int,events="r"|"w"|"rw"},...}
function Host:pollfds()
  return self.scheduler.poll_set:entries()
end

--- Returns the same as `pollfds`, but faster, as two lists.
-- @treturn {int,...} the descriptors
-- @treturn {int,...} the events of each descriptor: POLLIN, POLLOUT or both, as a number
-- @treturn int the number of descriptors
function Host:descriptors()
  local poll_set = self.scheduler.poll_set
  return poll_set.fds, poll_set.events, poll_set.n
end

--- Returns how long the program may wait for descriptors before it must call `step`.
-- @treturn number|nil seconds, to be rounded up; 0 to step immediately; nil for no limit
function Host:timeout()
  return self.scheduler:timeout()
end

--- Resumes every coroutine that is ready to run. It never blocks, and does not raise the errors of
-- coroutines.
-- @tparam[opt] {int,...} ready descriptors that are ready; false positives are harmless. By
-- default, all descriptors are polled
-- @tparam[opt] int n the number of valid entries in `ready`
-- @treturn boolean true if anything is left to wait for. Coroutines that wait for another coroutine
-- without a deadline do not count
function Host:step(ready, n)
  if ready ~= nil and type(ready) ~= "table" then
    errors.misuse("step takes a list of descriptors, not a " .. type(ready))
  end
  return self.scheduler:step(ready, n)
end

--- Returns true if nothing is left to wait for, which is when `step` returns false.
-- @treturn boolean
function Host:is_idle()
  return self.scheduler:is_idle()
end

--- Blocks until a step is due, for programs that have nothing else to watch. `while
-- host:step(host:wait()) do end` runs everything to completion.
-- @tparam[opt] number limit the longest time to block, in seconds
-- @treturn {int,...} the descriptors that are ready, for `step`
-- @treturn int the number of ready descriptors
function Host:wait(limit)
  if limit ~= nil and (type(limit) ~= "number" or not (limit >= 0)) then
    errors.misuse("wait takes a number of seconds")
  end
  return self.scheduler:wait(limit)
end

function Host:__tostring()
  return ("dqlite host loop (%s)"):format(self:is_idle() and "idle" or "busy")
end

classes.lock(Host)

return hosts
