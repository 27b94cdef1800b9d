--- Concurrent writers for the crash specs. They write at the same moments, so that their writes
-- wait for the lock together and can share a commit.
local core = require "dqlite.core"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"

local writers = {}

local COUNT = 6
local OWN_CONNECTION_EVERY = 4 -- the other writers share a pool

local function await_tick(period)
  dqlite.sleep(period - core.now() % period)
end

local function write_through_pool(plan, pool)
  while not plan.is_over do
    plan.write(pool, pool:dict "writers")
    await_tick(plan.period)
  end
end

local function write_through_connection(plan)
  local conn
  while not plan.is_over do
    if not conn or not conn:is_open() then conn = dqlite.connect(plan.addresses, plan.options) end
    if conn then plan.write(conn) end
    await_tick(plan.period)
  end
  if conn then conn:close() end
end

--- Creates a pool. The cluster may be down for longer than the timeout in the options.
function writers.create_pool(addresses, options)
  return eventually("a pool connects", function() return dqlite.create_pool(addresses, options) end)
end

--- Runs writers, in a coroutine of dqlite.run, until `plan.is_over` is set.
-- @tparam table plan `addresses`; `options` of the pool and the connections; `period`, the seconds
-- between two writes of a writer; `write(target, dict)` makes one write through the pool or a
-- connection, and gets a dictionary only with the pool
function writers.run(plan)
  local pool, tasks = writers.create_pool(plan.addresses, plan.options), {}
  for i = 1, COUNT do
    local work = i % OWN_CONNECTION_EVERY == 0 and write_through_connection or write_through_pool
    tasks[i] = dqlite.spawn(work, plan, pool)
  end
  for _, task in ipairs(tasks) do task:wait() end
  pool:close()
end

--- Increments the counter.
-- @return as dict:incr
function writers.increment(dict)
  return dict:incr("counter", 1, 0)
end

--- A query for the value of the counter. The table does not exist before the first increment.
writers.COUNTER = "SELECT value FROM dqlite_dict WHERE dict = 'writers' AND key = 'counter'"

--- Checks that each confirmed increment was applied once, and no refused one.
-- @tparam number final the value of the counter
-- @tparam table sums what the confirmed increments have returned
-- @tparam number ambiguous the number of increments that may have been applied
-- @treturn string|nil what is wrong
function writers.find_miscount(final, sums, ambiguous)
  local seen = {}
  for _, sum in ipairs(sums) do
    if seen[sum] then return ("two increments have returned %d"):format(sum) end
    if sum > final then return ("the counter was %d, and is %d"):format(sum, final) end
    seen[sum] = true
  end
  if final > #sums + ambiguous then
    return ("the counter is %d after %d confirmed and %d ambiguous increments")
      :format(final, #sums, ambiguous)
  end
end

return writers
