-- What `restore --at` returns agrees with the writers' own record, through all of faults.lua.
-- SCALE=10 SEED=n applies each fault ten times, in another order.
local dqlite = require "dqlite"
local faults = require "spec.faults.archive.faults"
local runs = require "spec.faults.archive.run"
local scale = require "spec.support.scale"

local SEED = tonumber(os.getenv "SEED" or 1)

describe("luadqlite archive, during faults", function()
  it(("restores exactly what was committed, at the times that it lists: SEED=%d"):format(SEED),
    function()
      local run = runs.new { seed = SEED, every = 0.25, pause = 0.01, snapshot_entries = 32 }
      finally(function() run:close() end)
      local names = {}
      for name in pairs(faults) do names[#names + 1] = name end
      table.sort(names)
      run:start()
      for _ = 1, scale.count(1) do
        for _, name in ipairs(run:shuffle(names)) do run:apply(name) end
        run:check()
        print("\n" .. run:summary())
      end
      run:check_last_commits()
      assert.is_true(run.counts.exact >= run.counts.faults)
      assert.is_true(run.node:snapshot().index > 0)
    end)

  it("does not take a mark that was confirmed late for a sign that nothing has changed", function()
    local run = runs.new { seed = SEED, every = 0.1, pause = 0.1 }
    finally(function() run:close() end)
    run:start()
    run.writers[1]:while_resting(function()
      run.writers[2]:while_resting(function()
        local proxy = run.nodes:leader().proxy
        dqlite.sleep(3 * run.every) -- until its rounds find no changes
        proxy:hang_after(0)
        dqlite.sleep(3 * run.every) -- until it waits for the response to a committed mark
        run.archiver:freeze()
        proxy:pass()
      end)
    end)
    faults.outage(run)
  end)
end)
