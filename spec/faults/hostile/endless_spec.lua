-- Results without an end: memory stays bounded, and the deadline holds.
local attempts = require "spec.support.attempts"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local hostile = require "spec.faults.hostile.hostile"

local MIB = 1024 * 1024

local SELECT = "SELECT a FROM t"

local function part(rows)
  local list = { columns = { "a" }, more = true }
  for i = 1, rows do list[i] = { i } end
  return fake.rows(list)
end

-- A quarter of a MiB.
local FRAMES = part(256):rep(64)

local function connect(opts)
  hostile.script(hostile.opened({ "await", 1 }, { "flood", FRAMES }))
  return hostile.connect(opts)
end

local READERS = {}

local function reader(name, call)
  READERS[#READERS + 1] = { name = name, call = call }
end

for _, name in ipairs { "fetch", "fetchall", "fetchcol", "query" } do
  reader(name .. " within max_result_bytes", function(conn, timeout)
    return conn[name](conn, SELECT, dqlite.options { timeout = timeout, max_result_bytes = MIB })
  end)
  reader(name .. " within max_rows", function(conn, timeout)
    return conn[name](conn, SELECT, dqlite.options { timeout = timeout, max_rows = 1000 })
  end)
end
for _, name in ipairs { "fetchone", "fetchval", "execute" } do
  reader(name, function(conn, timeout)
    return conn[name](conn, SELECT, dqlite.options { timeout = timeout })
  end)
end

-- Returns how many rows were read before the loop was left.
local function read_some(conn, most)
  local count = 0
  for _ in conn:rows(SELECT, {}, dqlite.options { reuse = true }) do
    count = count + 1
    if count == most then break end
  end
  return count
end

hostile.describe("endless results", function()
  it("stop at the deadline", function()
    hostile.each_with_timeout(READERS, function(case, timeout)
      local conn = connect()
      hostile.lasts(timeout, function()
        hostile.ended("timeout", false, case.call(conn, timeout))
      end)
      hostile.settle()
      hostile.lost(conn)
    end)
  end)

  it("stop at the deadline in a write with RETURNING", function()
    hostile.run(hostile.with_timeout, function(timeout)
      local stmt = fake.frame("STMT", { schema = 1, stmt = 0, params = 0, tail = 8 })
      local told = fake.rows { columns = { "a" }, { 1 } } .. fake.frame("EMPTY", {})
      hostile.script(hostile.opened({ "await", 1 }, { "send", stmt }, { "await", 2 },
        { "send", told }, { "await", 1 }, { "flood", FRAMES }))
      local conn = hostile.connect { timeout = timeout }
      local result, err =
        hostile.lasts(timeout, conn.execute, conn, "INSERT INTO t VALUES (1) RETURNING a")
      assert.is_true(hostile.settle() >= #hostile.OPENING + 4) -- the write has arrived
      attempts.without_retry(function() hostile.ended("timeout", true, result, err) end)
      hostile.lost(conn)
    end)
  end)

  it("are streamed in the memory of one frame, and can be left", function()
    hostile.each({ { name = "200,000 rows", rows = 200000 } }, function(case)
      local conn = connect()
      assert.equal(case.rows, read_some(conn, case.rows))
      hostile.settle()
      conn:close()
    end)
  end)

  it("are drained by close for a limited time", function()
    hostile.each({ { name = "a break" } }, function()
      local conn = connect()
      assert.equal(10, read_some(conn, 10))
      conn:close()
      hostile.settle() -- fails if the watchdog has ended the flood
    end)
  end)

  it("are drained by the next call for a limited time, which then fails", function()
    hostile.each({ { name = "a break" } }, function()
      local conn = connect()
      assert.equal(10, read_some(conn, 10))
      hostile.ended("closed", false, conn:execute "INSERT INTO t VALUES (1)")
      hostile.settle()
      hostile.lost(conn)
    end)
  end)
end)
