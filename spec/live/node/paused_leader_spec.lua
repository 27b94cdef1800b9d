-- A leader whose clock has stopped believes in its lease forever. The client's clock limits how
-- long reads rely on it (src/lua/call/confirmation.h).
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local faults = require "spec.support.fault_control"
local patient = require "spec.support.patient"

local READ = "SELECT a FROM t"
local SLOW = 2 -- the latency at which a leader without followers steps down after half a minute

describe("a default read from a leader whose clock has stopped", function()
  local nodes, conn, pool

  local function start(latency)
    nodes = cluster.start { latency = latency, faulty = true }
    local leader = nodes:leader()
    conn = assert(dqlite.connect(leader.address, patient { direct = true }))
    pool = assert(dqlite.create_pool(leader.address, patient { timeout = 1, max_size = 1 }))
    assert(conn:script "CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    faults.set(leader.dir, "pause", 1e9)
  end

  local function isolate()
    for _, follower in ipairs(nodes:followers()) do follower:freeze() end
  end

  -- Sets the client's clock to `seconds` after a moment, from which it runs on.
  local function set_clock(moment, seconds)
    core.set_clock_offset(0)
    core.set_clock_offset(moment + seconds - core.now())
  end

  local function assert_unanswered(result, err)
    assert.is_nil(result)
    assert.is_true(err.retryable)
  end

  local BRIEFLY = dqlite.options { timeout = 0.3 }

  after_each(function()
    core.set_clock_offset(0)
    conn:close()
    pool:close(0)
    cluster.stop_all()
  end)

  it("relies on the lease just after a confirmed read, and then no longer", function()
    start(SLOW)
    assert.equal(1, conn:fetchval(READ))
    local confirmed_at = core.now()
    isolate()
    set_clock(confirmed_at, -3600) -- so that no pause of this machine ends the trust
    assert.equal(1, conn:fetchval(READ))
    set_clock(confirmed_at, 0.25)
    assert_unanswered(conn:fetchval(READ, BRIEFLY))
  end)

  it("relies on it for a shorter time if elections are fast", function()
    start(0.04)
    assert.equal(1, conn:fetchval(READ))
    local confirmed_at = core.now()
    isolate()
    set_clock(confirmed_at, 0.1)
    assert_unanswered(conn:fetchval(READ, BRIEFLY))
  end)

  it("takes no error for a confirmation", function()
    start(SLOW)
    assert.equal(1, pool:fetchval(READ)) -- the lease is granted
    isolate()
    local too_large = "SELECT length(zeroblob(2000000000))"
    assert.equal("SQLITE_TOOBIG", select(2, conn:fetchval(too_large)).name)
    assert_unanswered(conn:fetchval(READ, BRIEFLY))
  end)

  it("is confirmed in an optimistic transaction", function()
    start(SLOW)
    assert.equal(1, conn:fetchval(READ))
    assert(pool:execute "UPDATE t SET a = 2")
    isolate()
    local function read(tx) return tx:fetchval(READ) end
    assert_unanswered(pool:transaction(read, { mode = "optimistic" }))
  end)
end)
