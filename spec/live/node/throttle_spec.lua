-- Writes while a member stores a snapshot on a disk that does not keep up.
local core = require "dqlite.core"
local eventually = require "spec.support.eventually"
local faults = require "spec.support.fault_control"
local quota = require "spec.support.quota"
local services = require "spec.support.services"

local REWRITE = "UPDATE t SET a = randomblob(4000)" -- changes 2 MB
local SHORT, AMPLE = "64000000", "4000000000"

describe("while a snapshot hangs, #quota", function()
  local all, conn, slow, began

  -- `slow` is a follower if there is one, and `began` is a time before its snapshot.
  local function start(count, memory_limit)
    all = services.start(count, "DQLITE_MEMORY_LIMIT=" .. memory_limit)
    local leader, follower = all:by_role()
    conn, slow = all:connect(), follower or leader
    assert(conn:execute "CREATE TABLE t (a)")
    assert(conn:execute(quota.INSERT, 500, 4000))
    faults.set(slow.dir, "plan", "hang 0 0 create *snapshot*")
    began = core.now()
    for _ = 1, 8 do assert(conn:execute(REWRITE)) end
    eventually("a snapshot has begun", function()
      assert(conn:execute(REWRITE .. " WHERE rowid <= 5"))
      return faults.first_hit(slow.dir)
    end)
  end

  -- Exceeds the allowance by what takes more than two minutes to earn.
  local function write_without_waiting()
    for _ = 1, 22 do assert(conn:execute(REWRITE, {}, { busy_timeout = 0.01 })) end
  end

  -- A throttled write waits for as long as it may, and then runs.
  local function assert_throttled()
    began = core.now()
    assert(conn:execute(REWRITE, {}, { busy_timeout = 1 }))
    assert.is_true(core.now() - began > 0.9)
  end

  -- Fails if the first write waits until its timeout, which is also that of `eventually`.
  local function assert_writes_proceed()
    local count = 0
    eventually("two writes have run", function()
      assert(conn:execute(REWRITE))
      count = count + 1
      return count == 2
    end)
  end

  after_each(function()
    faults.set(slow.dir, "plan")
    conn:close()
    all:stop()
  end)

  it("writes continue at a limited rate", function()
    start(1, SHORT)
    assert(conn:execute(REWRITE))
    assert_writes_proceed()
    assert.is_true(core.now() - began > 3) -- the second one exceeded the 3 MB by a third
  end)

  for count, name in pairs { [1] = "the leader", [3] = "a follower" } do
    it("writes wait until " .. name .. " has stored it, but reads do not", function()
      start(count, SHORT)
      write_without_waiting()
      assert_throttled()
      assert(conn:atomic({ { "DELETE FROM t WHERE rowid = 1" } }, { busy_timeout = 0.01 }))
      assert.equal(499, conn:fetchval "SELECT count(*) FROM t")
      faults.set(slow.dir, "plan")
      assert_writes_proceed()
    end)
  end

  it("writes stop waiting for a follower that has crashed", function()
    start(3, SHORT)
    write_without_waiting()
    slow:crash()
    assert_writes_proceed()
  end)

  for name, limit in pairs { ["with ample memory"] = AMPLE, ["without a quota"] = "0" } do
    it("writes do not wait " .. name, function()
      start(1, limit)
      write_without_waiting()
      assert_writes_proceed()
    end)
  end
end)
