-- write_samples.lua ADDRESS BATCH: an earlier release stores batch 1 or 2 of samples.lua.
local dqlite = require "dqlite"
local patient = require "spec.support.patient"
local samples = require "spec.faults.upgrade.samples"

local address, batch = arg[1], tonumber(arg[2])

local function open(database)
  return assert(dqlite.create_pool(address, patient { database = database })):strict()
end

local function write_rows(shop)
  local columns, row = {}, {}
  for i, column in ipairs(samples.COLUMNS) do columns[i], row[i] = column[1], column[2] end
  shop:execute(("CREATE TABLE IF NOT EXISTS types (%s)"):format(table.concat(columns, ", ")))
  shop:execute(("INSERT INTO types VALUES (?%s)"):format((", ?"):rep(#row - 1)), row)
  shop:script [[CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY AUTOINCREMENT, batch);
    CREATE INDEX IF NOT EXISTS by_batch ON orders (batch)]]
  for _ = 1, samples.ORDERS_PER_BATCH do
    shop:execute("INSERT INTO orders (batch) VALUES (?)", { samples.BATCHES[batch] })
  end
end

local function write_dictionaries(shop)
  local values, other = shop:dict "values", shop:dict "other"
  for name, value in pairs(samples.VALUES) do assert(values:set(name, value)) end
  assert(other:set(samples.BYTES, samples.BYTES, 0, samples.FLAGS))
  assert(other:set("lasting", "value", samples.TTL_SECONDS))
  assert(other:set("expired", "value", 0.001))
end

local function write_requests(shop)
  shop:execute "CREATE TABLE payments (amount)"
  shop:once("list", { { "INSERT INTO payments VALUES (1)" } })
  shop:once("nothing", function() end)
  for name, value in pairs(samples.VALUES) do shop:once(name, function() return value end) end
end

-- 3.6.1 applies the last function without the name that stored_data.lua gives it.
local function migrate(pool)
  local list = samples.migration_list()
  if dqlite._VERSION == "3.6.1" then list[#list] = list[#list][1] end
  dqlite.migrate(pool, list)
end

local shop = open "shop"
write_rows(shop)
assert(shop:dict "other":incr("counter", 20, 0))
if batch == 1 then
  write_dictionaries(shop)
  write_requests(shop)
  migrate(open "from list")
end
