-- Reads do not wait behind callers that wait for a write lock which another process holds.
-- Tags: #concurrent
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"

local READ, WRITE = "SELECT count(*) AS n FROM t", "INSERT INTO t VALUES (1)"
local MAX_SIZE, QUEUED, READERS = 2, 3, 40

local function read(client) return client:fetchval(READ) end
local function write(client) return client:execute(WRITE) end

local WRITERS = {
  execute = write,
  atomic = function(pool) return pool:atomic { { READ }, { WRITE } } end,
  executemany = function(pool) return pool:executemany(WRITE, { {} }) end,
  script = function(pool) return pool:script(WRITE) end,
  transaction = function(pool) return pool:transaction(write) end,
  deferred = function(pool) return pool:transaction(write, { mode = "deferred" }) end,
  with = function(pool) return pool:with(write) end,
}

-- Each returns 0.
local READS = {
  read,
  function(pool) return pool:fetchval(READ, {}, dqlite.options { max_age = 60 }) end,
  function(pool) return pool:fetchval "PRAGMA user_version" end,
  function(pool) return assert(pool:pipeline { { READ }, { READ } })[2][1].n end,
  function(pool) return assert(pool:atomic { { READ }, { READ } })[2][1].n end,
  function(pool) return pool:watch(READ)()[1].n end,
  function(pool) return (pool:dict "d":get "zero") end,
  function(pool) return assert(pool:ping()) and 0 end,
  function(pool)
    return pool:transaction(function(conn) return read(conn) + read(pool) end, { mode = "read" })
  end,
}

live.each("a pool whose connections wait for the write lock", function(server)
  local pool, holder, writers

  -- The pool knows nothing about the transactions of a raw session.
  local function block(writer, opts)
    opts.max_size, opts.busy_timeout = MAX_SIZE, live.FOREVER
    assert(server:connect():execute "CREATE TABLE t (a)")
    pool = assert(dqlite.create_pool(server.address, server:options(opts)))
    assert(pool:dict "d":set("zero", 0))
    holder, writers = server:opened_session(), {}
    assert(holder:request("EXEC_SQL", { sql = "BEGIN IMMEDIATE" }))
    for i = 1, MAX_SIZE + QUEUED do
      writers[i] = dqlite.spawn(writer, pool)
      eventually("the writer waits", function()
        return pool:stats().in_use + pool:stats().waiting == i
      end)
    end
  end

  local function finish()
    assert(holder:request("EXEC_SQL", { sql = "ROLLBACK" }))
    for _, task in ipairs(writers) do assert(task:wait()) end
    assert.equal(#writers, read(pool))
    assert.is_true(pool:stats().size <= MAX_SIZE)
  end

  local function read_at_once(reads)
    local tasks = {}
    for i = 1, READERS do tasks[i] = dqlite.spawn(reads[i % #reads + 1], pool) end
    for _, task in ipairs(tasks) do
      assert.same({ 0 }, { task:wait() })
      assert.is_true(pool:stats().size <= MAX_SIZE + 2)
    end
  end

  after_each(function() return pool and pool:close(0) end)

  for name, writer in pairs(WRITERS) do
    it("serves every kind of read, behind " .. name, function()
      if name == "deferred" and not live.is_guarded(server:connect()) then
        return pending "only guarded nodes let a deferred transaction wait for the lock"
      end
      block(writer, { setup = name == "with" and read or nil })
      read_at_once(READS)
      finish()
    end)
  end

  it("serves reads on one extra connection although writers fill the backlog", function()
    block(write, { backlog = QUEUED })
    dqlite.sleep(0.02) -- a shorter wait for the lock does not count
    assert.equal(0, read(pool))
    assert.equal(0, read(pool))
    assert.equal(MAX_SIZE + 1, pool:stats().connects)
    local tasks = {}
    for i = 1, QUEUED do tasks[i] = dqlite.spawn(pool.pipeline, pool, { { READ } }) end
    for _, task in ipairs(tasks) do assert(task:wait()) end
    finish()
  end)

  it("serves reads while a slow one has the extra connection", function()
    local is_slow, has_read = false, false
    block(write, { setup = function()
      if not is_slow then return end
      is_slow = false
      eventually("the other read is done", function() return has_read end)
    end })
    is_slow = true
    local slow = dqlite.spawn(read, pool)
    eventually("the slow read has begun", function() return not is_slow end)
    has_read = assert(read(pool))
    assert.equal(0, slow:wait())
    finish()
  end)

  it("serves the writers while a read keeps an extra connection", function()
    block(write, {})
    assert(pool:transaction(function()
      assert(holder:request("EXEC_SQL", { sql = "ROLLBACK" }))
      for _, task in ipairs(writers) do assert(task:wait()) end
    end, { mode = "read" }))
    assert.equal(#writers, read(pool))
  end)
end)
