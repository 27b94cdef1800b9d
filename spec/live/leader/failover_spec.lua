-- A program that writes continuously can write again after another node has taken the lead, when
-- the old leader was killed, frozen or cut off. SCALE=n sets the number of rounds.
-- bench/failover.lua measures how soon. Needs no DQLITE_SERVERS.

local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local patient = require "spec.support.patient"
local proxy = require "spec.support.proxy"
local scale = require "spec.support.scale"
local watchdog = require "spec.support.watchdog"

local ROUNDS = scale.count(1)
local WRITERS = live.is_concurrent and 16 or 1 -- one where nothing runs concurrently
local WARM = 100 -- writes before the leader fails

local Load = {}
Load.__index = Load

-- Writes on a pool until `over`.
local function new_load(addresses)
  local self = setmetatable({
    pool = nil,
    struck = nil, -- the address of the former leader
    has_resumed = false, -- has another node answered a write since?
    over = false,
    tried = 0, -- values from 1 that were sent
    kept = {}, -- those that were acknowledged, as keys
    doubtful = {}, -- those that may have been applied, as keys
    failures = {}, -- other errors
    tasks = {},
  }, Load)
  self.pool = assert(dqlite.create_pool(addresses, patient {
    timeout = 2 * watchdog.SECONDS, -- a write that waits this out comes too late
    max_size = 8,
    on_event = function(event) self:note(event) end,
  }))
  assert(self.pool:execute "CREATE TABLE IF NOT EXISTS t (a INTEGER)")
  assert(self.pool:execute "DELETE FROM t")
  return self
end

function Load:note(event)
  if event.name ~= "query_end" or event.error then return end
  if self.struck and event.address ~= self.struck then self.has_resumed = true end
end

function Load:write()
  self.tried = self.tried + 1
  local value = self.tried
  local done, err = self.pool:execute("INSERT INTO t VALUES (?)", value)
  if done then
    self.kept[value] = true
  elseif err.ambiguous then
    self.doubtful[value] = true
  else
    self.failures[#self.failures + 1] = tostring(err)
  end
end

-- Writes once where nothing runs concurrently.
local function write_until(self, what, is_so)
  eventually(what, function()
    if WRITERS == 1 then self:write() end
    return is_so()
  end)
end

function Load:start()
  if WRITERS == 1 then return end
  for i = 1, WRITERS do
    self.tasks[i] = dqlite.spawn(function()
      while not self.over do self:write() end
    end)
  end
end

function Load:warm_up()
  write_until(self, "much is written", function() return self.tried >= WARM end)
end

-- Continues until writes succeed again, then stops.
function Load:finish()
  write_until(self, "a write succeeds on another node", function() return self.has_resumed end)
  self.over = true
  for _, task in ipairs(self.tasks) do task:wait() end
end

-- Asserts that no write was lost or applied twice, and that only ambiguous ones failed.
function Load:check()
  assert.same({}, self.failures)
  local seen = {}
  -- Other reads may see an older state.
  local linearizable = dqlite.options { consistency = "linearizable" }
  for _, value in ipairs(assert(self.pool:fetchcol("SELECT a FROM t", {}, linearizable))) do
    assert.is_nil(seen[value], ("%d was applied twice"):format(value))
    assert.is_true(self.kept[value] or self.doubtful[value] or false)
    seen[value] = true
  end
  for value in pairs(self.kept) do
    assert.is_true(seen[value], ("%d was acknowledged, and is lost"):format(value))
  end
end

describe("writes on a pool continue", function()
  local three, load

  after_each(function()
    if load then
      load.over = true
      load.pool:close(0)
    end
    load = nil
    cluster.stop_all()
    proxy.stop_all()
  end)

  -- Returns the former leader.
  local function fail_over(strike)
    local leader = three:settle()
    load = new_load(three:addresses())
    load:start()
    load:warm_up()
    load.struck = leader.address
    strike(leader)
    load:finish()
    load:check()
    load.pool:close(0)
    return leader
  end

  -- The former leader is restarted as a new process: 1.11.1 may never vote again after it was
  -- frozen.
  local function recover(leader)
    if leader.proxy then leader.proxy:pass() end
    leader:kill()
    leader:restart()
  end

  local function survives(name, opts, strike)
    it("after " .. name, function()
      three = cluster.start(opts)
      for i = 1, ROUNDS do
        local old = fail_over(strike)
        if i < ROUNDS then recover(old) end
      end
    end)
  end

  survives("kill -9", {}, function(leader) leader:kill() end)
  survives("SIGSTOP", {}, function(leader) leader:freeze() end)
  survives("a cut", { cuttable = true }, function(leader) leader.proxy:black_hole() end)
end)
