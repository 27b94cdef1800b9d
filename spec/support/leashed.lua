--- Programs in separate processes. leash.sh kills them and their children, even stopped ones, when
-- this process ends in any way.
local eventually = require "spec.support.eventually"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local leashed = {}

local Leashed = {}
Leashed.__index = Leashed

-- The leash runs in a session of its own, so that a signal to the group of this process does not
-- reach it: it still has to kill the program's group.
local LEASH = "exec setsid bash spec/support/leash.sh %s %s"

--- Starts a program.
-- @tparam string command a program with arguments, for the shell
-- @tparam string log the beginning of the names of its output files
-- @treturn table its `pid`
function leashed.start(command, log)
  local self = setmetatable({
    log = log,
    pid = nil,
    leash = assert(io.popen(LEASH:format(subprocess.quote(log), command), "w")),
    frozen = false,
  }, Leashed)
  eventually("the program has been started: " .. command, function()
    self.pid = tonumber(scratch.read(log .. ".pid"))
    return self.pid
  end)
  return self
end

--- Returns the program's output and its standard error.
function Leashed:output()
  return scratch.read(self.log .. ".out"), scratch.read(self.log .. ".err")
end

--- Does the process exist, frozen or not?
function Leashed:is_running()
  return self.leash ~= nil and uv.kill(self.pid, 0) == 0
end

--- The state of a process: "T" if it is stopped, "Z" if its parent has yet to reap it, nil if it
-- is gone.
function leashed.state(pid)
  return scratch.read(("/proc/%d/stat"):format(pid)):match ".*%) (%a)"
end

local function signal_all(pids, name)
  for _, pid in ipairs(pids) do uv.kill(pid, name) end
end

--- Calls a function while some processes are stopped.
-- @tparam table pids
-- @tparam function fn
-- @return what it returns
function leashed.without(pids, fn)
  signal_all(pids, "sigstop")
  local ok, result = pcall(function()
    for _, pid in ipairs(pids) do
      eventually("a process is stopped", function()
        local state = leashed.state(pid)
        return state == "T" or state == nil
      end)
    end
    return fn()
  end)
  signal_all(pids, "sigcont")
  if not ok then error(result, 0) end
  return result
end

-- Returns the state letters of all its threads.
local function states(pid)
  local list, letters = uv.fs_scandir(("/proc/%d/task"):format(pid)), {}
  local name = list and uv.fs_scandir_next(list)
  while name do
    local stat = scratch.read(("/proc/%d/task/%s/stat"):format(pid, name))
    letters[#letters + 1] = stat:match ".*%) (%a)"
    name = uv.fs_scandir_next(list)
  end
  return table.concat(letters)
end

--- Waits until all threads of a process have ended, and so have released its files and ports.
function leashed.await_end(pid)
  eventually("the process has ended", function() return states(pid):match "^Z?$" end)
end

--- Stops all of its threads.
function Leashed:freeze()
  assert(uv.kill(self.pid, "sigstop"))
  self.frozen = true
  eventually("the process is frozen", function() return states(self.pid):match "^T+$" end)
end

function Leashed:thaw()
  assert(uv.kill(self.pid, "sigcont"))
  self.frozen = false
end

-- Waits for the end of the leash, which is the end of the program.
local function let_go(self)
  if self.leash then self.leash:close() end
  self.leash, self.frozen = nil, false
end

--- Kills the program and waits until it is gone.
function Leashed:kill()
  if self:is_running() then uv.kill(self.pid, "sigkill") end
  let_go(self)
end

--- Ends the program in good order and waits for that, while other coroutines run.
-- @tparam string word "end" closes its input; otherwise the name of a signal
function Leashed:stop(word)
  if self.frozen then self:thaw() end
  if self:is_running() then
    self.leash:write(word, "\n")
    self.leash:flush()
    eventually("the program has ended", function() return not self:is_running() end)
  end
  let_go(self)
end

return leashed
