--- The loops for live specs, by their names in DQLITE_LOOP. Each function makes a table:
--
-- * `name`; `option`: what the option `loop` takes for it; `module()`: the loop itself
-- * `is_concurrent`: do coroutines run there while another one waits?
-- * `run(fn, ...)`: runs a function there, and returns or raises what that does
-- * `run_out(seconds)`, optional: goes on until nothing is left to do, or that time is over
-- * `left()`, optional: a list of what is left to do, in words
local watchdog = require "spec.support.watchdog"

local loops = {}

local unpack = table.unpack or rawget(_G, "unpack")

--- No loop: calls wait in the system, as in a plain script.
function loops.blocking()
  return {
    name = "blocking",
    is_concurrent = false,
    option = "blocking",
    module = function() return require "dqlite.loop.backend.blocking" end,
    run = function(fn, ...) return fn(...) end,
  }
end

--- Within dqlite.run.
function loops.luv()
  local uv = require "luv"
  return {
    name = "luv",
    is_concurrent = true,
    option = "luv",
    module = function() return require "dqlite.loop.backend.luv" end,
    run = require "dqlite".run,
    run_out = function(seconds)
      require "spec.support.handles".ref_timers()
      local guard = uv.new_timer()
      guard:start(seconds * 1000, 0, function() uv.stop() end)
      guard:unref()
      uv.run()
      guard:close()
      uv.run "nowait"
    end,
    left = function()
      uv.run "nowait" -- completes closing handles
      return require "spec.support.handles".list()
    end,
  }
end

--- A single loop of dqlite.host for all specs.
function loops.host()
  local driver = require "spec.support.host_driver"
  local host = driver.new()
  return {
    name = "host",
    is_concurrent = true,
    option = host,
    module = function() return host end,
    run = function(fn, ...) return driver.run(host, fn, ...) end,
    run_out = function(seconds) driver.drive(host, function() return false end, seconds) end,
    left = function() return host:is_idle() and {} or { "something to wait for" } end,
  }
end

--- A single controller for all specs. Coroutines that a function has started do not run after it.
function loops.cqueues()
  local controller, core = require "cqueues".new(), require "dqlite.core"
  local monotime = require "cqueues".monotime -- specs may advance the library's clock
  controller:alert() -- opens its descriptors now
  controller:step(0)

  local function step(seconds)
    local done, err, _, thread = controller:step(seconds)
    if not done then
      error(debug.traceback(thread, "a coroutine of the controller ended: " .. tostring(err)), 0)
    end
  end

  return {
    name = "cqueues",
    is_concurrent = true,
    option = "cqueues",
    module = function() return require "dqlite.loop.backend.cqueues" end,
    run = function(fn, ...)
      local args, outcome = { n = select("#", ...), ... }, nil
      local function note(...) outcome = { n = select("#", ...), ... } end
      controller:wrap(function() note(pcall(fn, unpack(args, 1, args.n))) end)
      repeat
        local began = monotime()
        step(watchdog.SECONDS)
        if not outcome and monotime() - began >= watchdog.SECONDS then
          error("the function waits, and nothing happens", 0)
        end
      until outcome
      if not outcome[1] then error(outcome[2], 0) end
      return unpack(outcome, 2, outcome.n)
    end,
    run_out = function(seconds)
      local deadline = core.now() + seconds
      while not controller:empty() and core.now() < deadline do step(deadline - core.now()) end
    end,
    left = function()
      local left = {}
      for i = 1, controller:count() do left[i] = "a coroutine" end
      return left
    end,
  }
end

-- Selects an adapter wherever no loop is given, except in a forked child, as the library does with
-- its own loops.
local function prefer(loop)
  local library, forks = require "dqlite.loop", require "dqlite.core".forks
  local select_other, concurrent_other, process = library.select, library.concurrent, forks()
  loop.report = loop.report or require "dqlite.loop.suspend".report
  function library.select(name)
    if name == nil and forks() == process then name = loop end
    return select_other(name) -- a tail call, so that errors name the caller
  end
  function library.concurrent()
    if forks() == process then return select_other(loop) end
    return concurrent_other()
  end
end

--- A custom loop: a module that returns it, with `run(fn, ...)` and optionally `run_out` and
-- `left`.
-- @tparam string name of the module
function loops.adapter(name)
  local adapter = require(name)
  prefer(adapter)
  return {
    name = adapter.name or name,
    is_concurrent = adapter.start ~= nil,
    option = adapter,
    module = function() return adapter end,
    run = adapter.run,
    run_out = adapter.run_out,
    left = adapter.left,
  }
end

return loops
