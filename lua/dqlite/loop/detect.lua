--- Detects which event loop is running the caller: luv's, a cqueues controller, or a host loop
-- (dqlite.host). It never loads cqueues, and loads luv only if a C program has given it a loop.
--
-- After a fork, parent and child share one epoll set: either process may receive the other's
-- events, and removing a descriptor removes it for both. A child therefore refuses loops that were
-- first seen in its parent. For this to work, these functions must be called wherever a loop is
-- chosen.
-- @module dqlite.loop.detect

local blocking_tasks = require "dqlite.loop.backend.blocking_tasks"
local core = require "dqlite.core"
local coroutines = require "dqlite.util.coroutine"

local setmetatable = setmetatable
local loaded, forks = package.loaded, core.forks

local detect = {}

-- Records which process owns each event loop, as the fork count (`forks()`) at the time the loop
-- was first seen. The keys are cqueues controllers, and "luv" for luv's single loop.
local owners = setmetatable({}, { __mode = "k" })

local function is_inherited(what)
  owners[what] = owners[what] or forks()
  return owners[what] ~= forks()
end

--- Returns true if luv's loop was inherited from the parent process.
-- @treturn boolean false if luv is not loaded
function detect.has_inherited_luv()
  return loaded.luv ~= nil and is_inherited "luv"
end

-- A C program that has called luv_set_loop runs the loop itself, so all its coroutines wait in that
-- loop. Neovim is an exception: its plugins use coroutines that only they may resume.
local may_use_external = coroutines.yields_in_pcall and rawget(_G, "vim") == nil
local is_external = nil -- unknown until luv is loaded

local function is_in_external_loop()
  if is_external == nil then is_external = may_use_external and core.has_external_luv_loop() end
  if not is_external then return false end
  return core.track_luv_callbacks() or coroutines.is_yieldable() and not blocking_tasks.in_task()
end

local is_luv_caller = nil

--- Returns true if the caller belongs to luv's loop, and so must not block. luv itself knows this
-- only from version 1.40, and only if `uv.run` started the loop.
function detect.luv()
  local uv = loaded.luv
  if not uv or is_inherited "luv" then return false end
  return uv.loop_mode and uv.loop_mode() ~= nil or is_in_external_loop()
    or is_luv_caller ~= nil and is_luv_caller()
end

if may_use_external and core.has_external_luv_loop() then pcall(require, "luv") end
detect.luv() -- records which process owns the loop, and starts tracking its callbacks

--- Sets the test that `detect.luv` falls back on.
-- @tparam function test returns whether the caller belongs to luv's loop
function detect.set_luv_test(test)
  is_luv_caller = test
end

--- Returns the cqueues controller that runs this coroutine.
-- @return the controller; nil if there is none, or if it was inherited from the parent process
-- @treturn boolean|string true if the controller resumes this coroutine directly, with no other
-- coroutine in between; for an inherited controller, the error message
function detect.controller()
  local cqueues = loaded.cqueues
  if not cqueues then return nil end
  local running, is_direct = cqueues.running()
  if not running then return nil end
  if is_inherited(running) then return nil, detect.CONTROLLER_REFUSAL end
  return running, is_direct
end

-- `host` is the dqlite.host loop whose `step` is running; `process` is the fork count at its start.
local host, process = nil, nil

--- Returns the host loop (dqlite.host) whose `step` is running.
-- @treturn table|nil
-- @treturn boolean true if the step started in this process, rather than before a fork
function detect.host()
  return host, host ~= nil and process == forks()
end

--- Records which host loop is in `step`. Called at the start and the end of each step.
-- @treturn table|nil the previous one
function detect.enter(loop)
  local previous = host
  host, process = loop, forks()
  return previous
end

--- The errors for using a loop after a fork.
detect.LUV_REFUSAL = "luv's loop belongs to the process that forked this one and cannot be"
  .. " used here: connect with loop = \"blocking\", or let the new process exec a program"
detect.CONTROLLER_REFUSAL = "this cqueues controller belongs to the process that forked this one"
  .. " and cannot be used here: run a new one (cqueues.new), connect with loop = \"blocking\", or"
  .. " let the new process exec a program"

return detect
