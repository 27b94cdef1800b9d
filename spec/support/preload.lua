--- Runs Lua programs with a preloaded library, which imitates another system.
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

--- @tparam string source the library, in C
-- @tparam string program Lua code, whose argument is an unused path
-- @tparam[opt] string variables assignments in the shell's syntax
-- @treturn string the program's output, including standard error
return function(source, program, variables)
  local place = scratch.new()
  scratch.write(place.path .. "/preload.c", "#define _GNU_SOURCE\n" .. source)
  scratch.write(place.path .. "/program.lua", program)
  local output = scratch.run(place.path, "cc -O2 -shared -fPIC -o preload.so preload.c -ldl 2>&1")
    .. subprocess.output_of(('%s LD_PRELOAD="$LD_PRELOAD %s" timeout -s KILL %g %s 2>&1'):format(
      variables or "", place.path .. "/preload.so", watchdog.SECONDS,
      subprocess.lua_command(place.path .. "/program.lua", place:fresh "data")))
  place:close()
  return output
end
