-- Random schedules of a pool, with failures at every step. spec/unit/pool/pool_schedule.lua
-- describes a schedule, spec/unit/pool/pool_watch.lua the conditions that must hold. This spec runs
-- some of the schedules of `make test-schedules`. SEED=n sets the first one.
-- Tags: #waits
local pool_schedule = require "spec.unit.pool.pool_schedule"
local scale = require "spec.support.scale"
local stderr = require "spec.support.stderr"
local subprocess = require "spec.support.subprocess"

local COUNT = scale.count(150)
local FIRST = tonumber(os.getenv "SEED" or 1)

-- Runs in its own process, where the collector has little to do.
local function run(first, count)
  return subprocess.run(('require "spec.unit.pool.pool_schedule".run_many(%d, %d)'):format(first,
    count))
end

describe("a pool in random schedules", function()
  it("never exceeds its size, loses no slot, forgets no caller, and serves in order", function()
    local output = run(FIRST, COUNT)
    local ran, steps = output:match "(%d+) schedules, (%d+) steps\n%d+ passed, 0 failed\n$"
    if tonumber(ran) ~= COUNT then error(output, 0) end
    assert.is_true(tonumber(steps) > 10 * COUNT)
  end)
end)

describe("a schedule of a pool", function()
  -- A closed pool closes its connections in no particular order.
  local function closes(trace)
    return table.concat(trace, "\n"):find("close the pool", 1, true)
  end

  -- In this one, a coroutine times out in the queue, and is later dropped inside a transaction.
  it("frees the connection of a dropped coroutine that once left the queue", function()
    stderr.of(function() assert.is_nil((pool_schedule.run(23111315))) end)
  end)

  it("has the same trace each time", function()
    local compared, texts = 0, {}
    stderr.of(function()
      for seed = 1, 60 do
        local _, trace = pool_schedule.run(seed, true)
        if not closes(trace) then
          local _, again = pool_schedule.run(seed, true)
          table.sort(trace) -- connections that are lost together end in no particular order
          table.sort(again)
          assert.same(trace, again)
          compared, texts[table.concat(trace)] = compared + 1, true
        end
      end
    end)
    local different = 0
    for _ in pairs(texts) do different = different + 1 end
    assert.is_true(compared > 30, compared)
    assert.equal(compared, different)
  end)
end)
