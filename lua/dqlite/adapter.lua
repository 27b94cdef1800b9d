--- Turns the coroutine scheduler of a program or framework into a loop for dqlite.
--
--    local adapter = require "dqlite.adapter"
--    local loop = adapter.new { name = "mine", park = ..., wake = ..., later = ..., start = ... }
--    local conn = dqlite.connect("127.0.0.1:9001", { loop = loop })
--
-- examples/adapters/README.md explains how to write and test one. A program that does its own
-- polling, or has no coroutines, should use @{dqlite.host}.
-- @module dqlite.adapter

local assemble = require "dqlite.loop.assemble"
local core = require "dqlite.core"
local coroutines = require "dqlite.util.coroutine"
local errors = require "dqlite.error"
local new_external = require "dqlite.loop.external_scheduler"
local suspend = require "dqlite.loop.suspend"
local streams = require "dqlite.loop.stream"

local ipairs, type = ipairs, type

local adapter = {}

local REQUIRED = { "park", "wake", "later", "start" }

local Stream = streams.class()

--- Returns the time in seconds on the monotonic clock that deadlines use.
-- @function now
-- @treturn number
adapter.now = core.now

--- Describes what a suspended coroutine is waiting for. This library creates it and passes it to
-- the scheduler's `park` and `wake`. The scheduler may store its own fields in it.
-- @table Wait
-- @tfield[opt] int fd a descriptor
-- @tfield[opt] "r"|"w"|"rw" wanted the wait also ends when the descriptor is readable, writable or
-- either. If nil, the descriptor is not watched

--- The functions of a scheduler.
-- @table Scheduler
-- @tfield[opt="a custom loop"] string name
-- @tfield fun(wait:Wait,deadline?:number):... park suspends the calling coroutine until `wake` is
-- called with the wait, its descriptor is ready, or the deadline (on the clock of `now`; nil for
-- none) has passed, and returns true. If something else resumed the coroutine, it returns nil,
-- "misuse" and a reason
-- @tfield fun(wait:Wait) wake schedules the parked coroutine to be resumed. Another coroutine may
-- park on the same wait before that happens
-- @tfield fun(fn:function,arg:any) later calls the function with the argument, soon
-- @tfield fun(fn:function) start runs a function in a new coroutine, soon; the function never
-- raises an error
-- @tfield[opt] fun(wait:Wait) forget stops watching the wait's descriptor, which is about to be
-- closed
-- @tfield[opt] fun():string? refusal returns why the caller cannot wait, or nil if it can. Default:
-- refuses outside of coroutines, and where Lua cannot yield
-- @tfield[opt] fun(host:string,deadline:number):... lookup returns a list of IP addresses, or nil,
-- "connect" or "timeout", and a reason. Default: a lookup in a thread

local function check(scheduler)
  if type(scheduler) ~= "table" then errors.misuse "an adapter must be a table of functions" end
  for _, name in ipairs(REQUIRED) do
    if type(scheduler[name]) ~= "function" then
      errors.misuse(("an adapter needs the function '%s'"):format(name))
    end
  end
  if not coroutines.yields_in_pcall then
    errors.misuse("an adapter needs LuaJIT, or Lua 5.2 or later")
  end
end

local function refuse_in_main(name)
  local in_main = ("with %s only a coroutine can wait"):format(name)
  return function() return suspend.refusal(in_main) end
end

--- Creates a loop, to be passed as the `loop` option.
-- @tparam Scheduler scheduler
-- @treturn CustomLoop|table programs can add fields to it
function adapter.new(scheduler)
  check(scheduler)
  local loop = { name = scheduler.name or "a custom loop" }
  local refusal = scheduler.refusal or refuse_in_main(loop.name)
  local forget = scheduler.forget
  local external = new_external {
    refusal = function() return refusal() end,
    block = function(_, wait)
      local refused = refusal()
      if refused then return nil, "misuse", refused end
      return scheduler.park(wait, wait.limit)
    end,
    unblock = function(_, wait) scheduler.wake(wait) end,
    later = function(_, fn, wait) scheduler.later(function() suspend.call(fn, wait) end) end,
    forget = forget and function(_, wait) forget(wait) end,
  }
  function loop.start(fn)
    scheduler.start(function() suspend.call_traced(fn) end)
  end
  loop.background = loop.start
  assemble(loop, external, Stream, scheduler.lookup)
  return loop
end

return adapter
