-- run.lua [NAME...]: opens dqlite.core and runs the scenarios of all files, or only those of
-- spec/faults/oom/NAME.lua. Returns how many checks passed and how many failed.
local harness = require "spec.faults.oom.harness"
local oom = require "oom"

local FILES = { "catalogue", "cluster", "connection", "pool", "values", "session", "socket", "host",
  "store", "wire", "core", "luasql", "lsqlite3" }

local SHOWN = 20 -- problems that are shown for each file

-- With it LuaJIT 2.1-20230119 crashes in its own code when it raises "not
-- enough memory".
local jit = rawget(_G, "jit")
if jit then jit.off() end

local passed, failed = 0, 0

local function run_file(name)
  local requests, problems, scenarios = 0, 0, require("spec.faults.oom." .. name)
  for _, scenario in ipairs(scenarios) do
    requests = requests + harness.run(scenario, function(wrong, text)
      if not wrong then
        passed = passed + 1
        return
      end
      failed, problems = failed + 1, problems + 1
      if problems <= SHOWN then print("FAIL  " .. name .. ": " .. text) end
    end)
  end
  print(("%-12s %3d scenarios, %5d requests failed"):format(name, #scenarios, requests))
end

if select("#", ...) == 0 then passed, failed = oom.opening() end
for _, name in ipairs(select("#", ...) > 0 and { ... } or FILES) do run_file(name) end
return passed, failed
