-- Fills three nodes in memory cgroups, and operates the full cluster. SEED chooses the data and the
-- order of the operations, SCALE is the number of seeds, and MEMORY_MB overrides the nodes' memory.
-- Tags: #blocking #lua5.4
local cgroups = require "spec.support.cgroups"
local eventually = require "spec.support.eventually"
local new_queue = require "spec.faults.memory.queue"
local new_random = require "spec.support.random"
local new_workload = require "spec.faults.memory.workload"
local quota = require "spec.support.quota"
local scale = require "spec.support.scale"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"

local FIRST_SEED = tonumber(os.getenv "SEED" or 1)
local MEMORY_MB = { 180, 220, 400, 140, 260, 700, 1100 } -- by seed
local MAX_DELETED_ROWS = 20000 -- each may rewrite a page of the index

local all, groups, disk, load, queue, random, memory, rounds
local bulk -- a database that is empty between the steps

local function await_health()
  eventually("three voters", function()
    local output = all:run "status"
    return output:find "1 more voter" and not output:find "behind", output
  end)
end

local function assert_no_kills(when)
  for i, group in ipairs(groups) do
    assert.equal(0, group:kills(), ("the kernel killed node %d during: %s"):format(i, when))
  end
end

-- ---- filling ----

-- Most of the data goes to the first few databases.
local function some_database()
  return load.databases[random:upto(math.min(#load.databases, random:pick { 1, 3, 3, 1000 }))]
end

local function some_bytes()
  return memory / random:pick { 8, 30, 100, 100, 300, 300, 1000 }
end

-- Each returns the error of a refusal.
local FILLERS = {
  function() return load:insert(some_database(), some_bytes(), random:pick { 200, 1500 }) end,
  function() return load:insert(some_database(), some_bytes(), random:pick { 1e5, 2e6 }) end,
  function()
    return load:maintain(some_database(),
      "CREATE INDEX IF NOT EXISTS i ON t (substr(body, 1, 300))")
  end,
  function()
    for _ = 1, 5 do load:set_key(random:upto(100000)) end
  end,
  function()
    for _ = 1, 5 do load:add_database() end
  end,
}

local function fill()
  local fillers = { FILLERS[random:upto(2)] }
  for _, filler in ipairs(FILLERS) do
    for _ = 1, random:pick { 1, 1, 4 } do fillers[#fillers + 1] = filler end
  end
  for _ = 1, 40 do random:pick(fillers)() end
  local err
  for _, bytes in ipairs { 2e6, 2e5 } do
    repeat err = load:insert(load.databases[1], bytes, 20000) until err
  end
  assert.matches("exceed the quota", err.message)
  return err
end

local function fill_half()
  local bytes = quota.show(all[1]).quota_bytes / 16
  queue:add(math.min(bytes, 2e6))
  for _ = 1, 7 do load:insert(load.databases[1], bytes, random:pick { 200, 1300, 1e5 }) end
end

-- ---- the largest transactions ----

-- The first of these transactions are stopped early, and the next ones only at their commit.
local function insert_largest(node, row_bytes)
  local room = math.max(node.quota_bytes - node.quota_used_bytes, 0)
  for _, excess in ipairs { 1, 0.25, 0.05 } do
    load:insert(bulk, room + excess * node.quota_bytes, row_bytes)
  end
  local bytes = 0.96 * room
  while bytes > 1e6 and load:insert(bulk, bytes, row_bytes) do bytes = bytes * 0.85 end
end

-- Stays close to the limit, which changes with every commit and snapshot.
local function rewrite_largest(database)
  local share = 1
  for _ = 1, 10 do
    share = math.min(1, share * (load:scramble(database, share) and 0.75 or 1.1))
  end
end

-- Leaves as much room as there was, since the VACUUM of an empty database is always allowed.
local function strain()
  local node = quota.show((all:by_role()))
  for round = 1, rounds do
    insert_largest(node, random:pick { 4000, 20000, 1e6 })
    rewrite_largest(load:largest())
    for number in pairs(bulk.batches) do load:delete(bulk, number) end
    if round == rounds or random:upto(2) == 1 then assert.is_nil(load:maintain(bulk, "VACUUM")) end
  end
end

-- ---- at the quota ----

-- Rewrites as much in each transaction as the nodes allow, as fast as they allow.
local function rewrite()
  for i = 1, math.min(3, #load.databases) do
    local database, first, count = load.databases[i], 1, 4
    for _ = 1, 12 do
      local is_refused = load:rewrite(database, first, first + count - 1)
      if not is_refused or count == 1 then first = (first + count - 1) % (database.last + 1) + 1 end
      count = is_refused and math.ceil(count / 2) or count + 2
    end
  end
end

local function follow_advice()
  local err, database = fill(), load.databases[1]
  assert.matches("Delete rows that you no longer need from this database", err.message)
  for _ = 1, 3 do
    local numbers = {}
    for number = 1, database.last do
      local batch = database.batches[number]
      numbers[#numbers + 1] = batch and batch.n <= MAX_DELETED_ROWS and number or nil
    end
    if numbers[1] then load:delete(database, random:pick(numbers)) end
  end
  assert.is_nil(load:insert(database, 20000, 20000))
end

-- Each backup, and the snapshot for the follower, needs a copy of the leader's data.
local function back_up_during_catch_up()
  local _, follower = all:by_role()
  follower:crash()
  rewrite()
  follower:start()
  local backups = {}
  for i = 1, 2 do
    backups[i] = io.popen(subprocess.lua_command("bin/luadqlite", "--timeout", "60", "--cluster",
      table.concat(all.addresses, ","), "backup", "--all", disk:fresh "backups") .. " 2>&1")
  end
  for _, backup in ipairs(backups) do
    local output = backup:read "a"
    assert(backup:close(), output)
  end
end

-- The operations that follow find the data as large as it can get.
local function fill_reserves()
  fill()
  queue:work(20)
  queue:purge()
  queue:exhaust_reserves()
  local node = quota.show((all:by_role()))
  assert.is_true(node.quota_used_bytes > node.quota_bytes * 4 / 3 + node.quota_reserve_bytes - 1e6)
end

local OPERATIONS = {
  { "rewrites", rewrite },
  { "the largest transactions at the quota", strain },
  { "deletions", function()
    follow_advice()
    for i = 1, math.min(3, #load.databases) do load:maintain(load.databases[i], "VACUUM") end
    fill()
  end },
  { "a restart of all nodes", function()
    for _, node in ipairs(all) do node:crash() end
    for _, node in ipairs(all) do node:start() end
  end },
  { "a failover, and the return of the outdated leader", function()
    local leader = all:by_role()
    leader:crash()
    rewrite()
    leader:start()
  end },
  { "the replacement of a node", function()
    local _, follower = all:by_role()
    follower:crash()
    follower.dir = disk:fresh "node"
    follower:start()
    follower:await_voter()
  end },
  { "two backups while a follower catches up", back_up_during_catch_up },
}

-- The limits change while the nodes run, as with `docker update`.
local function add_memory()
  assert.matches("give more memory to each node", fill().message)
  for _, group in ipairs(groups) do group:set_limit(2 * memory) end
  eventually("writes resume", function() return not load:insert(load.databases[1], 2e6, 20000) end)
end

-- Files in a tmpfs would count as the nodes' memory.
local function start()
  all, groups, disk = services.plan(3), {}, scratch.new "/var/tmp"
  load = new_workload(all.addresses)
  for i, node in ipairs(all) do
    groups[i] = cgroups.new(all.place, memory)
    if not groups[i] then return false end
    node.dir, node.variables = disk:fresh "node", node.variables .. " " .. groups[i].prefix
    node:start()
  end
  await_health()
  assert.is_nil(load:add_database() or load:add_database())
  bulk = load:set_aside()
  assert.is_nil(load:add_database())
  queue = new_queue(load:set_aside().pool)
  return true
end

local function step(title, operation)
  local ok, err = xpcall(function()
    operation()
    assert_no_kills(title)
    await_health()
    load:verify()
    queue:verify()
  end, function(err) return debug.traceback(tostring(err)) end)
  assert_no_kills(title)
  assert(ok, ("during %s: %s"):format(title, err))
end

describe("a cluster that fills up #quota #fts5", function()
  after_each(function()
    load:close()
    for _, node in ipairs(all) do
      if node.process and node.process:is_running() then node:crash() end
    end
    all:stop()
    for _, group in ipairs(groups) do group:remove() end
    disk:close()
  end)

  for seed = FIRST_SEED, FIRST_SEED + scale.count(1) - 1 do
    it("stays up, with SEED=" .. seed, function()
      random = new_random(seed)
      rounds = seed == 1 and 1 or 2 -- the gate's seed is short, and stays further from the limit
      memory = 1e6 * (os.getenv "MEMORY_MB" or MEMORY_MB[(seed - 1) % #MEMORY_MB + 1])
      if not start() then return pending "needs the right to create memory cgroups" end
      step("the largest transactions without data", strain)
      step("filling half of the quota", fill_half)
      step("the largest transactions at half of the quota", strain)
      step("filling", fill)
      local operations = { table.unpack(OPERATIONS) }
      local with_reserves = #operations + 1 - random:upto(4)
      while operations[1] do
        if #operations == with_reserves then step("filling both reserves", fill_reserves) end
        step(table.unpack(table.remove(operations, random:upto(#operations))))
      end
      step("more memory", add_memory)
    end)
  end
end)
