--- A program in a pseudo-terminal of its own, by script(1). A spec types, and waits for output.
local eventually = require "spec.support.eventually"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local terminal = {}

local Terminal = {}
Terminal.__index = Terminal

-- The last line tells that the command has ended. Until then the shell ignores Ctrl-C, and
-- afterwards it reads what is typed, so that typing never meets a closed pipe.
local SHELL = "trap : INT; stty cols 80 rows 24; %s; echo \"[status $?]\"; exec cat >/dev/null"
local SCRIPT = "echo $$ >%s.pid; SHELL=/bin/sh exec setpriv --pdeathsig KILL"
  .. " script -qfc %s /dev/null >%s 2>&1"

local running = {}

--- Starts a shell command.
-- @tparam string command
-- @tparam string path of a new file for the output
function terminal.start(command, path)
  local self = setmetatable({
    keyboard = assert(io.popen(SCRIPT:format(path, subprocess.quote(SHELL:format(command)), path),
      "w")),
    path = path,
    seen = 0, -- bytes of the output that `expect` has consumed
  }, Terminal)
  self.pid = eventually("script has started", function()
    return tonumber(scratch.read(path .. ".pid"))
  end)
  running[self] = true
  return self
end

function Terminal:type(keys)
  self.keyboard:write(keys)
  self.keyboard:flush()
  return self
end

-- Returns the new output, without carriage returns and escape sequences.
local function unseen(self)
  local text = scratch.read(self.path):gsub("\27%[[%d;?]*%a", ""):gsub("\r", "")
  return text:sub(self.seen + 1)
end

--- Waits for texts, in this order.
-- @treturn string the output from the previous call up to the end of the last text
function Terminal:expect(...)
  local consumed = ""
  for _, text in ipairs { ... } do
    local ok, last = pcall(eventually, "output", function()
      return select(2, unseen(self):find(text, 1, true))
    end)
    if not ok then error(("expected %q in:\n%s"):format(text, unseen(self):sub(-2000)), 2) end
    consumed = consumed .. unseen(self):sub(1, last)
    self.seen = self.seen + last
  end
  return consumed
end

--- Hangs up, which ends the command.
function Terminal:close()
  if not running[self] then return end
  running[self] = nil
  uv.kill(self.pid, "sigkill")
  self.keyboard:close()
end

--- For after_each.
function terminal.close_all()
  for each in pairs(running) do each:close() end
end

return terminal
