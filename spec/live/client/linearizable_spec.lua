-- Linearizable reads (the option `consistency`) while leaders change: they are never older than a
-- write that was acknowledged before they began. Other reads can be. SCALE=n makes more
-- changes. Needs no DQLITE_SERVERS.

local ask = require "spec.support.ask"
local attempts = require "spec.support.attempts"
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local patient = require "spec.support.patient"
local proxy = require "spec.support.proxy"
local scale = require "spec.support.scale"

local ROUNDS = scale.count(1) -- times that each way to lose a leader is tried
local READ = "SELECT n FROM c"
local LINEARIZABLE = dqlite.options { consistency = "linearizable" }

local is_concurrent = live.is_concurrent
local READS = is_concurrent and 1000 or 250

-- A counter, its writer and its readers.
local Trial = {}
Trial.__index = Trial

-- A leader may be frozen just after its election, while the writer is connecting to it.
local POOL = patient { max_size = 4, connect_timeout = 2 }

local function new_trial(three)
  local self = setmetatable({
    three = three,
    pool = assert(dqlite.create_pool(three:addresses(), POOL)),
    admin = assert(dqlite.cluster(three:addresses(), patient())),
    directs = {}, -- connections to the former leader that bypass its proxy
    sent = 0, -- the last value that was sent
    acknowledged = 0,
    reads = 0, -- number of reads that were answered
    wrong = {}, -- violations
    over = false,
    tasks = {},
  }, Trial)
  assert(self.pool:execute "CREATE TABLE IF NOT EXISTS c (n INTEGER)")
  assert(self.pool:execute "DELETE FROM c")
  assert(self.pool:execute "INSERT INTO c VALUES (0)")
  return self
end

function Trial:write()
  self.sent = self.sent + 1
  local value = self.sent
  if self.pool:execute("UPDATE c SET n = ?", value) then self.acknowledged = value end
end

-- A read must not return less than the value that is known when it begins.
function Trial:read(where)
  local known = self.acknowledged
  local value, err = where:fetchval(READ, {}, LINEARIZABLE)
  if value then
    self.reads = self.reads + 1
    if value < known then
      self.wrong[#self.wrong + 1] = ("%d was read after %d was acknowledged"):format(value, known)
    end
  elseif err.ambiguous or not err.retryable then
    self.wrong[#self.wrong + 1] = tostring(err)
  end
end

local DIRECT = { direct = true, timeout = 2 } -- a read that times out is no violation

-- Connects directly to the leader, replacing a connection that was lost.
function Trial:connect_direct(i)
  local conn = self.directs[i]
  if conn and conn:is_open() then return conn end
  local ok, leader = pcall(self.three.wait_for_leader, self.three)
  conn = ok and dqlite.connect(leader.inner, DIRECT)
  self.directs[i] = conn
  return conn
end

function Trial:read_direct(i)
  local conn = self:connect_direct(i)
  if conn then self:read(conn) end
end

-- ---- concurrently, or in turns ----

-- Reads once on a loop without concurrency.
function Trial:read_once(i)
  if not is_concurrent then self:read_direct(i) end
end

function Trial:spawn(method, arg)
  self.tasks[#self.tasks + 1] = dqlite.spawn(function()
    while not self.over do
      method(self, arg)
      dqlite.sleep(0.001)
    end
  end)
end

function Trial:start()
  self:connect_direct(1)
  self:connect_direct(2)
  if not is_concurrent then return end
  self:spawn(self.write)
  for _ = 1, 4 do self:spawn(self.read, self.pool) end
  for i = 1, 2 do self:spawn(self.read_direct, i) end
end

-- Continues until so many more writes are acknowledged.
function Trial:proceed(writes)
  local target = self.acknowledged + writes
  eventually("writes go on", function()
    if not is_concurrent then self:write() end
    return self.acknowledged >= target, ("%d of %d"):format(self.acknowledged, self.sent)
  end)
end

function Trial:read_until(count)
  eventually("enough is read", function()
    if not is_concurrent then
      self:write()
      self:read(self.pool)
      self:read_direct(1)
      self:read_direct(2)
    end
    return self.reads >= count
  end)
end

function Trial:finish()
  self.over = true
  for _, task in ipairs(self.tasks) do task:wait() end
  for _, conn in pairs(self.directs) do if conn then conn:close() end end
  self.pool:close(0)
end

-- ---- ways to lose a leader ----

-- A node that was frozen is restarted: 1.11.1 may otherwise never vote again.
local function revive(node)
  node:kill()
  node:restart()
end

local WAYS = {}

function WAYS.transfer(trial, _, followers)
  eventually("the leadership is given away", function() -- to one that is up to date
    return trial.admin:transfer(followers[1].id)
  end)
  trial:proceed(10)
end

function WAYS.kill(trial, leader)
  leader:kill()
  trial:proceed(10)
  leader:restart()
end

function WAYS.freeze(trial, leader)
  leader:freeze()
  trial:proceed(10)
  leader:thaw()
  trial:read_once(1)
  trial:proceed(10)
  revive(leader)
end

-- Does the node believe that it leads?
local function claims(node)
  local answer = ask(node.inner, "LEADER")
  return answer and answer.address == node.address
end

-- Cuts a leader off while the others elect another one, then lets it continue without contact to
-- them.
local function isolate(leader, meanwhile)
  leader.proxy:black_hole()
  leader:freeze()
  meanwhile()
  leader:thaw()
end

function WAYS.isolate(trial, leader)
  isolate(leader, function() trial:proceed(10) end)
  eventually("it knows that it leads no more", function()
    trial:read_once(1)
    return not claims(leader)
  end)
  leader:kill()
  leader.proxy:pass()
  leader:restart()
end

local ORDER = { "transfer", "kill", "isolate", "freeze" }

describe("a read while leaders change", function()
  local three, trial

  after_each(function()
    if trial then trial:finish() end
    trial = nil
    cluster.stop_all()
    proxy.stop_all()
  end)

  it("is never older than an acknowledged write if it is linearizable #slow", function()
    three = cluster.start { cuttable = true }
    trial = new_trial(three)
    trial:start()
    for round = 1, ROUNDS do
      for i, name in ipairs(ORDER) do
        local leader = three:settle()
        WAYS[name](trial, leader, three:followers())
        trial:read_until(((round - 1) * #ORDER + i) * READS / ROUNDS / #ORDER)
      end
    end
    trial:finish()
    assert.is_nil(trial.wrong[1])
    assert.is_true(trial.reads >= READS)
  end)

  -- The former leader may have stepped down before it is asked: after a pause of the machine, or if
  -- its periodic check of the quorum came just before it was frozen.
  it("may be older otherwise, on nodes that are not guarded", function()
    local seen = attempts.until_undisturbed(function()
      cluster.stop_all()
      three = cluster.start { cuttable = true, guarded = false }
      local pool = assert(dqlite.create_pool(three:addresses(), patient()))
      assert(pool:script "CREATE TABLE c (n INTEGER); INSERT INTO c VALUES (1)")
      local leader = three:settle()
      local plain = assert(dqlite.connect(leader.inner, patient { direct = true }))
      local strict = assert(dqlite.connect(leader.inner, patient { direct = true }))
      assert.equal(1, plain:fetchval(READ))
      assert.equal(1, strict:fetchval(READ, {}, LINEARIZABLE))
      isolate(leader, function()
        eventually("another one leads, and is written to", function()
          return pool:execute "UPDATE c SET n = 2"
        end)
      end)
      local stale, refusal = plain:fetchval(READ) -- the node does not know of the new leader yet
      local value, err = strict:fetchval(READ, {}, LINEARIZABLE)
      local fresh = pool:fetchval(READ, {}, LINEARIZABLE)
      plain:close()
      strict:close()
      pool:close()
      assert.equal(1, stale, tostring(refusal))
      return { value = value, err = err, fresh = fresh }
    end, { needs_leader = true })
    assert.is_nil(seen.value)
    assert.is_true(seen.err.retryable, tostring(seen.err))
    assert.is_false(seen.err.ambiguous)
    assert.equal(2, seen.fresh)
  end)
end)
