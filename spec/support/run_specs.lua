-- Runs busted with the interpreter that runs this file and with the same arguments, once suites.sh
-- or busted.sh has set up the environment. JIT=off turns LuaJIT's compiler off for valgrind,
-- which would translate compiled code again and again.
local jit = rawget(_G, "jit")
if jit and os.getenv "JIT" == "off" then
  jit.off()
  jit.on = function() end -- for the specs that turn it off for a while
end
require "spec.support.in_loop".install()

require "busted.runner"({ standalone = false })
