--- What must be true after each mistake.
local cjson = require "cjson"
local client_checks = require "spec.faults.harmful.mistakes.client_checks"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local model = require "spec.faults.harmful.mistakes.model"
local patient = require "spec.support.patient"

local run, violate, shell = model.run, model.violate, model.shell
local administer, settle = model.administer, model.settle

local checks = {}

local function write(cluster, pool)
  eventually(cluster.name .. " takes a write", function()
    local row = model.new_row(cluster)
    local done, err = pool:atomic { { "CREATE TABLE IF NOT EXISTS orders (item)" },
      { "INSERT INTO orders VALUES (?)", row } }
    if done then cluster.rows[#cluster.rows + 1] = row end
    return done, err
  end)
end

local function check_rows(cluster)
  local found = eventually(cluster.name .. " is readable", function()
    local conn = administer(cluster):connect()
    local items = conn and conn:fetchval "SELECT group_concat(item) FROM orders"
    return conn and conn:close() and items
  end)
  for i = #cluster.rows, 1, -1 do
    if not found:find(cluster.rows[i], 1, true) then
      violate("loss: %s", table.remove(cluster.rows, i))
    end
  end
end

function checks.directories()
  for _, cluster in ipairs(run.clusters) do
    for dir in shell("ls -d %s/*/data", cluster.place.path):gmatch "%S+" do
      local names = shell("cat %s/* 2>/dev/null | grep -ao 'row-of-.' | sort -u", dir)
      if names:find "A" and names:find "B" then violate("mixing: %s", dir) end
    end
  end
end

-- Returns the report of `luadqlite status`, once it counts the voters that the model counts.
function checks.status(cluster)
  local report
  local ok, failure = pcall(eventually, "status counts the running voters", function()
    local voting = settle(cluster)
    report = cjson.decode((cluster:run("--json", "status")))
    return report.works and report.answering == voting
  end)
  if not ok then violate("untruth: %s", cjson.encode((assert(report, failure)))) end
  return report
end

-- While a cluster has several leaders, `status` names all sides and blames none of them.
function checks.split_status(cluster)
  if not pcall(eventually, "status reports the split", function()
    local output = cluster:run("--json", "status")
    if output:find '"former"' then return false end
    local sides = output:match 'has split into sides[^"]*' or ""
    for _, address in ipairs(cluster.addresses) do
      if not sides:find(address, 1, true) then return false end
    end
    return true
  end) then violate("unreported split: %s", (cluster:run "status")) end
end

function checks.cluster(cluster)
  settle(cluster)
  local given = { table.unpack(cluster.addresses) }
  table.insert(given, 1, table.remove(given, run.random:upto(3)))
  -- With a function among its options, it shares nothing with the lasting pool.
  local fresh = assert(dqlite.create_pool(given,
    patient { database = "shop", min_size = 0, on_event = function() end }))
  write(cluster, fresh)
  fresh:close()
  write(cluster, cluster.pool)
  client_checks.cluster(cluster)
  check_rows(cluster)
end

return checks
