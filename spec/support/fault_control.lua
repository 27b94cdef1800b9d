--- Controls spec/support/faults.c, which describes the faults. `dir` contains the node's files.
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local fault_control = {}

--- Returns a shell command that runs another one with the library.
function fault_control.preload(dir, command)
  local library = package.cpath:match "[^;]+":gsub("%?", "spec/support/faults")
  assert(io.open(library), "`make spec-modules` builds " .. library):close()
  return ('env LD_PRELOAD="$LD_PRELOAD "%s FAULTS=%s %s'):format(subprocess.quote(library),
    subprocess.quote(dir), command)
end

--- Switches a fault on or off.
-- @tparam string dir
-- @tparam string what "disk", "vote", "clock", "pause", "hold", "layout", "plan" or
-- "victims"
-- @tparam[opt] number|string value nil ends the fault
function fault_control.set(dir, what, value)
  local path = ("%s.%s"):format(dir, what)
  if not value then return os.remove(path) end
  if what == "plan" or what == "hold" then os.remove(dir .. ".done") end
  scratch.replace(path, type(value) == "number" and ("%d"):format(value) or value)
end

--- Returns the first call that the last plan has affected, or the point of a hold, or nil.
-- @tparam string dir
-- @tparam[opt] string action of that plan, to ignore a late call under the plan that it replaced
function fault_control.first_hit(dir, action)
  return scratch.read(dir .. ".done"):match((action or "") .. "[^\n]+")
end

return fault_control
