-- Calls that an untrusted script could make: everything within its reach, with any arguments
-- (spec/unit/random_calls.lua). SEED=n selects other calls, SCALE=n makes more.
local scale = require "spec.support.scale"
local scratch = require "spec.support.scratch"
local watchdog = require "spec.support.watchdog"

local SEED = os.getenv "SEED" or "1"
local CALLS = scale.count(1000)

-- `make test` names the interpreter with ASan and UBSan.
local INTERPRETER = os.getenv "SANITIZED" or arg[-1]

local OPTIONS = "allocator_may_return_null=1:max_allocation_size_mb=500:malloc_context_size=8"

describe("calling anything", function()
  local place

  before_each(function() place = scratch.new() end)

  -- Nor may anything have been written.
  after_each(function()
    local names = scratch.names(place.path)
    place:close()
    assert.same({}, names)
  end)

  for module, calls in pairs { ["dqlite.core"] = CALLS, dqlite = math.ceil(CALLS / 4) } do
    local tags = module == "dqlite.core" and " #tls" or "" -- that run also calls the filters
    it("does not end the process, starting with " .. module .. tags, function()
      local command = ('%s "$OLDPWD"/spec/unit/random_calls.lua %s %d %s'):format(INTERPRETER,
        SEED, calls, module)
      local output = scratch.run(place.path, ([[LUA_PATH="$OLDPWD/?.lua;$LUA_PATH" \
        ASAN_OPTIONS=%s timeout %g %s 2>&1 || echo it has died]]):format(OPTIONS,
        5 * watchdog.SECONDS, command)) -- seconds of computing, not one event
      if not output:find "%d+ functions, %d+ classes\n" or output:find "\nit has died\n$" then
        local last = output:match ".*\n(%d+ .*)$" or output
        error(("%s\n%s"):format(command, last:sub(1, 5000)), 0)
      end
    end)
  end
end)
