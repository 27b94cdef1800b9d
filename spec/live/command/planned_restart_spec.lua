-- The leading `luadqlite node` is stopped with SIGTERM and started again while a pool writes.
-- SCALE=20 runs more.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local scale = require "spec.support.scale"
local selection = require "spec.support.selection"
local services = require "spec.support.services"
local uv = require "luv"

local RESTARTS = scale.count(3)
local WRITERS = 32
local MAX_PAYLOAD_BYTES = 4e6 -- after this much, the payloads are erased; the rows stay

local three, pool

local function execute(load, ...)
  local done, err = pool:execute(...)
  if done then return end
  local text = tostring(err)
  load.errors[text] = (load.errors[text] or 0) + 1
end

local function write(load, payload)
  local erase_every = math.floor(MAX_PAYLOAD_BYTES / #payload)
  while not load.is_over do
    local n = load.rows + 1
    load.rows = n
    execute(load, "INSERT INTO t VALUES (?, ?)", { n, payload })
    if n % erase_every == 0 then execute(load, "UPDATE t SET v = NULL WHERE v IS NOT NULL") end
  end
end

local function await_progress(load)
  local target = load.rows + 4 * WRITERS
  eventually("the writers make progress", function() return load.rows >= target end)
end

local function await_voters()
  local cluster = assert(dqlite.cluster(three.addresses, patient()))
  eventually("three voters respond", function()
    local health = cluster:health()
    return health.leader and health.voters == 3 and health.answering == 3
  end)
  cluster:close()
end

-- process:stop would block the event loop, and with it the writers.
local function restart_leader(load)
  local leader = three:by_role()
  await_progress(load)
  assert(uv.kill(leader.process.pid, "sigterm"))
  eventually("the node has exited", function() return not leader.process:is_running() end)
  leader.process:kill()
  leader:start()
  leader:await_event("ready", "")
  await_voters()
  await_progress(load)
end

-- Returns the number of `rows` that were sent, and how often each of the `errors` occurred.
local function restart_under_load(payload)
  local load, tasks = { rows = 0, errors = {}, is_over = false }, {}
  for i = 1, WRITERS do tasks[i] = dqlite.spawn(write, load, payload) end
  local ok, err = pcall(restart_leader, load)
  load.is_over = true
  for _, task in ipairs(tasks) do task:wait() end
  assert(ok, err)
  return load
end

local function check_restarts(payload)
  assert(pool:execute "CREATE TABLE t (n INTEGER, v TEXT)")
  for i = 1, RESTARTS do
    local load = restart_under_load(payload)
    assert.same({}, load.errors, "restart " .. i)
    assert.same({ load.rows, load.rows },
      assert(pool:fetchall "SELECT count(*), count(DISTINCT n) FROM t")[1], "restart " .. i)
    assert(pool:execute "DELETE FROM t")
  end
end

describe("a planned restart of the leader", function()
  if not selection.waits then return pending "in Lua 5.1 coroutines cannot wait" end
  before_each(function() three = services.start(3) end)
  after_each(function() three:stop() end)

  for _, bytes in ipairs { 20, 30000 } do
    it(("fails no call, and stores each row of %d bytes exactly once"):format(bytes) .. " #slow",
      function()
      dqlite.run(function()
        pool = assert(dqlite.create_pool(three.addresses, patient { max_size = WRITERS }))
        local ok, err = pcall(check_restarts, ("x"):rep(bytes))
        pool:close()
        if not ok then error(err, 0) end
      end)
    end)
  end
end)
