-- Readers that keep the WAL from being checkpointed (docs/limits.md, Forgotten readers).
local attempts = require "spec.support.attempts"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local nodes = require "spec.support.nodes"
local patient = require "spec.support.patient"
local plain = require "spec.faults.harmful.plain"
local probe = require "dqlite.cluster.probe"

local LIMIT = 5e6
local READ, WRITE = "SELECT count(*) FROM t", "UPDATE t SET a = randomblob(?)"
local HUGE = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 1e6)"
  .. " SELECT n, zeroblob(10000) AS padding, (SELECT count(*) FROM t) AS m FROM c"

local node, writer, opened

local function keep(closable, err)
  opened[#opened + 1] = assert(closable, err)
  return closable
end

local function connect()
  return keep(dqlite.connect(node.address, patient { database = "test" }))
end

local function start(options)
  node, opened = nodes.start(options or { max_wal_size = LIMIT }), {}
  writer = connect()
  assert(writer:execute "CREATE TABLE t AS SELECT 1 AS a")
end

local function stop()
  for _, each in ipairs(opened) do each:close() end
  nodes.stop_all()
end

local function begin(sql)
  local conn = connect()
  assert(conn:execute(sql or "BEGIN"))
  assert.equal(1, conn:fetchval(READ))
  return conn
end

local function show()
  return assert(probe.show(node.address, patient(), "DATABASES"))[1]
end

-- Writes until the node has ended all snapshots.
local function outlast_readers()
  eventually("no reader is left", function()
    assert(writer:execute(WRITE, LIMIT / 2))
    dqlite.sleep(0.2)
    return not show().reader_id
  end)
end

local function aborted(result, err)
  assert.is_falsy(result)
  assert.matches("max_wal_size", err.message)
  assert.equal("SQLITE_ABORT_ROLLBACK", err.name)
  assert.is_falsy(err.retryable or err.ambiguous)
end

-- Reads HUGE, which must not start over.
local function read_all(rows)
  return pcall(function()
    local n = 0
    for row in rows do
      n = n + 1
      assert(row.n == n)
    end
  end)
end

local function needs_rollback(conn)
  for _, sql in ipairs { READ, READ, "DELETE FROM t", "BEGIN IMMEDIATE", "COMMIT", READ } do
    aborted(conn:query(sql))
  end
  assert(conn:execute "ROLLBACK")
  assert.equal(1, conn:fetchval(READ))
  assert(conn:execute(WRITE, 1))
end

-- Each opens a snapshot, and returns the checks for when the node has ended it.
local FORGOTTEN = {
  { "in a transaction", function()
    local conn = begin()
    local read, write = assert(conn:prepare(READ)), assert(conn:prepare(WRITE))
    return function()
      aborted(write:execute(1))
      aborted(read:fetchval())
      needs_rollback(conn)
      assert.equal(1, read:fetchval())
    end
  end },
  { "in a savepoint", function()
    local conn = begin "SAVEPOINT s"
    return function()
      aborted(conn:execute "RELEASE s")
      aborted(conn:execute "ROLLBACK TO s")
      needs_rollback(conn)
    end
  end },
  { "with a transaction handle", function()
    local conn = connect()
    local tx = assert(conn:begin "deferred")
    assert(conn:fetchval(READ))
    return function()
      aborted(tx:commit())
      aborted(conn:atomic { { "DELETE FROM t" }, { "DELETE FROM t" } })
      assert(tx:rollback())
      assert.equal(1, conn:fetchval(READ))
    end
  end },
  { "in the middle of a result", function()
    local conn = connect()
    local statement = assert(conn:prepare(HUGE))
    local rows = statement:rows()
    return function()
      aborted(read_all(rows))
      assert.equal(1, statement:rows()().n)
      assert(conn:execute(WRITE, 1))
    end
  end },
  { "in the middle of a result in a transaction", function()
    local conn = begin()
    local rows = conn:rows(HUGE)
    return function()
      aborted(read_all(rows))
      needs_rollback(conn)
    end
  end },
  { "in the middle of a full-text search #fts5", function()
    local conn = connect()
    assert(conn:script "CREATE VIRTUAL TABLE f USING fts5 (a); INSERT INTO f VALUES ('word')")
    local rows = conn:rows(HUGE .. " CROSS JOIN f ('word')")
    return function()
      aborted(read_all(rows))
      assert.equal("word", conn:fetchval "SELECT a FROM f ('word')")
    end
  end },
  { "that has abandoned an iterator", function()
    local conn = connect()
    assert(conn:rows(HUGE)())
    return function() assert.equal(1, conn:fetchval(READ)) end
  end },
  { "whose ROLLBACK is prepared but does not run", function()
    local raw = keep(plain.open(node))
    plain.execute(raw, "BEGIN")
    plain.query(raw, READ)
    return function()
      for _, sql in ipairs { "EXPLAIN ROLLBACK", "ROLLBACK; SELECT 1" } do
        plain.query(raw, sql)
        assert.equal(516, plain.query(raw, READ).code)
      end
      assert.is_nil(plain.execute(raw, "ROLLBACK; BEGIN; UPDATE t SET a = 1; COMMIT").code)
    end
  end },
  { "that uses another driver", function()
    local raw = keep(plain.open(node))
    plain.execute(raw, "BEGIN")
    plain.query(raw, READ)
    local rollback = plain.request(raw, "PREPARE", { sql = "ROLLBACK" })
    return function()
      for _, run in ipairs(plain.ways) do assert.equal(516, run(raw, READ).code) end
      assert.is_nil(plain.request(raw, "EXEC", { stmt = rollback.stmt }).code)
      assert.is_nil(plain.query(raw, READ).code)
    end
  end },
}

setup(nodes.open)
teardown(nodes.close)

describe("a node aborts an idle reader", function()
  local checks = {}

  lazy_setup(function()
    start()
    for i, case in ipairs(FORGOTTEN) do checks[i] = case[2]() end
    outlast_readers()
  end)
  lazy_teardown(stop)

  it("so that a later commit checkpoints the WAL", function()
    eventually("the WAL is small", function()
      return assert(writer:execute(WRITE, 100)) and show().wal_bytes < LIMIT
    end)
  end)

  for i, case in ipairs(FORGOTTEN) do
    it(case[1], function() checks[i]() end)
  end
end)

describe("max_wal_size", function()
  after_each(stop)

  it("fails a pool's transaction without running it again", function()
    start()
    local pool, runs = keep(dqlite.create_pool(node.address, patient { database = "test" })), 0
    aborted(pool:transaction(function(tx)
      runs = runs + 1
      return tx:transaction(function()
        assert(tx:fetchval(READ))
        outlast_readers()
      end)
    end, { mode = "read" }))
    assert.same({ 1, 1 }, { runs, pool:fetchval(READ) })
  end)

  it("bounds the WAL although forgotten readers keep overlapping", function()
    start()
    eventually("the WAL is checkpointed", function()
      begin()
      for _ = 1, 7 do
        assert(writer:execute(WRITE, LIMIT / 8))
        if show().wal_bytes == 0 then return true end
        dqlite.sleep(0.08)
      end
    end)
  end)

  it("is not evaded by statements that read no data", function()
    start()
    local conn = begin()
    for _ = 1, 100 do
      assert(writer:execute(WRITE, LIMIT / 10))
      if not conn:ping() then break end
      assert.is_nil((conn:execute "DELETE FROM t")) -- its snapshot is out of date
      dqlite.sleep(0.05)
    end
    needs_rollback(conn)
  end)

  it("applies to a snapshot that began while a statement was prepared #fts5", function()
    start()
    assert(writer:execute "CREATE VIRTUAL TABLE f USING fts5 (a)")
    local conn = connect()
    assert(conn:execute "BEGIN")
    assert(conn:prepare "SELECT a FROM f") -- FTS5 reads its configuration
    outlast_readers()
    needs_rollback(conn)
  end)

  it("spares readers that make progress", function()
    attempts.with_growing_timeout(1, function(scale)
      start { max_wal_size = LIMIT * scale }
      local forgotten, conn, rows = begin(), begin(), connect():rows(HUGE)
      for _ = 1, 40 do
        assert(writer:execute(WRITE, LIMIT * scale / 10))
        assert.equal(1, conn:fetchval "SELECT a FROM t")
        for _ = 1, 5 do assert(rows()) end
        dqlite.sleep(0.05)
      end
      assert(conn:execute "COMMIT")
      for _ = 1, 2000 do assert(rows()) end -- more than the sockets hold
      aborted(forgotten:fetchval(READ))
    end)
  end)

  it("spares the reader of a quiet database until the next write #slow", function()
    start()
    local earlier = begin()
    assert(writer:execute(WRITE, 2 * LIMIT))
    assert(earlier:execute "ROLLBACK")
    local conn = begin()
    eventually("the reader is old", function() return assert(show().reader_seconds) > 6 end)
    assert.is_true(show().wal_bytes > 2 * LIMIT)
    assert(writer:execute(WRITE, 1))
    eventually("the reader is gone", function() return not show().reader_id end)
    aborted(conn:fetchval(READ))
  end)

  it("spares all readers if it is 0", function()
    start { max_wal_size = 0 }
    local conn = begin()
    assert(writer:execute(WRITE, LIMIT))
    dqlite.sleep(1.5)
    assert.equal(1, conn:fetchval "SELECT a FROM t")
  end)
end)
