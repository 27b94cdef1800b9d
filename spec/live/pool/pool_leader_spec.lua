-- A pool on a cluster whose leader changes.
-- Tags: #quick #blocking #concurrent
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local patient = require "spec.support.patient"

local READERS = live.is_concurrent and 8 or 1

describe("a pool on a cluster", function()
  local three, pool

  after_each(function()
    if pool then pool:close(0) end
    pool = nil
    cluster.stop_all()
  end)

  -- With the default latency here, only 7.5 seconds of silence start an election.
  local function open(opts, latency)
    three = cluster.start { latency = latency or 0.5 }
    pool = assert(dqlite.create_pool(three:addresses(), patient(opts)))
    assert(pool:execute "CREATE TABLE IF NOT EXISTS t (a)")
    return pool
  end

  -- Moves the leadership to another node; the old leader stays alive.
  local function flip()
    local target = three:followers()[1]
    local admin = assert(dqlite.cluster(three:addresses(), patient()))
    eventually("the leadership is transferred", function() -- not while the target lags behind
      return admin:transfer(target.id)
    end)
    admin:close()
    eventually("it leads", function() return three:leader() == target end)
    return target
  end

  it("replaces a connection to a former leader before it is used",
    function()
      open { max_size = 1 }
      three:leader():kill()
      dqlite.sleep(2 * core.IDLE_CHECK_SECONDS) -- a connection that was just used is not checked
      local conn = assert(pool:acquire())
      assert.equal(three:leader().address, conn.address)
      assert(conn:execute "INSERT INTO t VALUES (1)")
      conn:release()
    end)

  it("does not commit a transaction during which the leader changes, but the next one",
    function()
      open { max_size = 2 }
      local conn = assert(pool:acquire())
      assert(conn:begin())
      assert(conn:execute "INSERT INTO t VALUES (1)")
      flip()
      local done, err = conn:commit()
      assert.is_nil(done)
      assert.is_true(err.fatal)
      conn:release()
      conn = assert(pool:acquire())
      assert.equal(three:leader().address, conn.address)
      assert.equal(0, conn:fetchval "SELECT count(*) FROM t")
      conn:release()
    end)

  it("retries a transaction that reads through the full pool after a leader change", function()
    open { max_size = 1 }
    local tries = 0
    assert(pool:transaction(function(conn)
      tries = tries + 1
      if tries == 1 then flip() end
      for _ = 1, 2 do assert.same({ 0 }, { pool:fetchval "SELECT count(*) FROM t" }) end
      return conn:execute "INSERT INTO t VALUES (1)"
    end))
    assert.same({ 2, 1 }, { tries, pool:fetchval "SELECT count(*) FROM t" })
  end)

  it("closes idle connections to a former leader at once, and others after their use", function()
    open { min_size = 4, max_size = 4 }
    local used, first = assert(pool:acquire()), assert(pool:acquire())
    local before = used.address
    flip()
    assert.equal(4, pool:stats().size)
    local answer, err = first:execute "INSERT INTO t VALUES (1)"
    assert.is_nil(answer)
    assert.equal("not_leader", err.kind)
    first:release()
    assert.same({ 1, before }, { pool:stats().size, used.address })
    used:release()
    assert.equal(0, pool:stats().size)
    assert(pool:execute "INSERT INTO t VALUES (1)")
    assert.equal(1, pool:fetchval "SELECT count(*) FROM t")
  end)

  it("repeats what a former leader has refused", function()
    open { max_size = 3 }
    flip()
    assert.equal(1, pool:execute("INSERT INTO t VALUES (?)", 1).rows_affected)
    flip()
    assert.equal(1, pool:fetchval "SELECT count(*) FROM t")
    flip()
    local runs = 0
    assert.is_true(pool:transaction(function(conn)
      runs = runs + 1
      assert.equal(1, conn:fetchval "SELECT count(*) FROM t")
      if runs == 1 then flip() end
      local done, err = conn:execute "INSERT INTO t VALUES (2)"
      if not done then return nil, err end
      return true
    end))
    assert.is_true(runs > 1)
    assert.equal(2, pool:fetchval "SELECT count(*) FROM t")
    assert.is_true(pool:stats().retries >= 2)
  end)

  for _, strike in ipairs { "kill", "freeze" } do
    it("continues to read without an error when the leader is lost: " .. strike, function()
      open({}, 0.1)
      assert(pool:execute "INSERT INTO t VALUES (1), (2), (3)")
      local reads, after, failures, old = 0, 0, {}, nil
      local function read()
        for _, call in ipairs {
          function() return pool:fetchval "SELECT count(*) FROM t" end,
          function() return pool:fetch("SELECT a FROM t WHERE a > ?", 1) end,
          function()
            return pool:transaction(function(conn)
              return conn:fetchall "SELECT a, a * 2 FROM t"
            end, { mode = "read" })
          end,
        } do
          local answer, err = call()
          if not answer then failures[#failures + 1] = tostring(err) end
          reads = reads + 1
          if old and three:leader() ~= old then after = after + 1 end
        end
      end
      local tasks = {}
      for i = 2, READERS do
        tasks[i - 1] = dqlite.spawn(function() while after < 20 do read() end end)
      end
      while reads < 50 * READERS do read() end
      old = three:leader()
      old[strike](old)
      while after < 20 do read() end
      for _, task in ipairs(tasks) do task:wait() end
      assert.same({}, failures)
    end)
  end

  it("reports a change of the leader", function()
    local changes = {}
    open {
      max_size = 2,
      on_event = function(event)
        if event.name == "leader_change" then
          changes[#changes + 1] = { event.before or "none", event.leader or "none" }
        end
      end,
    }
    local before = three:leader().address
    local after = flip().address
    assert(pool:execute "INSERT INTO t VALUES (1)")
    assert.same({ { "none", before }, { before, "none" }, { "none", after } }, changes)
  end)
end)
