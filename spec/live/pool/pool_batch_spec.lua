-- Writes of many coroutines that share a connection of a pool (dqlite.pool.batch).
-- Tags: #concurrent
local ask = require "spec.support.ask"
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local patient = require "spec.support.patient"

local MANY = 30 -- coroutines
local INSERT = "INSERT INTO t (a) VALUES (?)"

describe("writes that find all connections in use", function()
  local nodes, pool, other

  local function open(cluster_options, pool_options)
    nodes = cluster.start(cluster_options)
    other = nodes:leader():connect()
    assert(other:execute "CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE)")
    pool_options = patient(pool_options)
    pool_options.max_size, pool_options.translate = 1, nodes.proxied and nodes:translate() or nil
    pool = assert(dqlite.create_pool(nodes:addresses(), pool_options))
  end

  after_each(function()
    pool:close(0)
    other:close()
    cluster.stop_all()
    live.reset_clock()
  end)

  -- Calls `fn` in many coroutines while the only connection is taken, and then `meanwhile`. Returns
  -- a function that waits for their results.
  local function begin_batch(fn, meanwhile)
    local held, tasks, begun = assert(pool:acquire()), {}, 0
    for i = 1, MANY do
      tasks[i] = dqlite.spawn(function()
        begun = begun + 1
        return { fn(i) }
      end)
    end
    eventually("all have begun", function() return begun == MANY end)
    if meanwhile then meanwhile() end
    held:release()
    return function()
      local results = {}
      for i = 1, MANY do results[i] = tasks[i]:wait() end
      return results
    end
  end

  local function insert(i) return pool:execute(INSERT, i) end
  local function count() return other:fetchval "SELECT count(*) FROM t" end

  it("take one connection together, and get their own results", function()
    open { nodes = 1 }
    local before = pool:stats()
    local results = begin_batch(function(i)
      if i % 3 == 0 then return pool:fetchval(INSERT .. " RETURNING -a", i) end
      return pool:execute(INSERT, { i % 3 == 1 and i or i - 1 },
        dqlite.options { idempotent = true })
    end)()
    for i = 1, MANY, 3 do
      local id = other:fetchval("SELECT id FROM t WHERE a = ?", i)
      assert.same({ { last_insert_id = id, rows_affected = 1 } }, results[i])
      assert.equal("UNIQUE constraint failed: t.a", results[i + 1][2].message)
      assert.same({ -i - 2 }, results[i + 2])
    end
    local stats = pool:stats()
    assert.equal(2, stats.acquires - before.acquires)
    assert.equal(MANY / 3, stats.query_errors - before.query_errors)
  end)

  it("include executemany, which succeeds, fails or falls back alone", function()
    local ended = 0
    open({ nodes = 1 }, { on_event = function(event)
      if event.name == "query_end" then ended = ended + 1 end
    end })
    local before = pool:stats().acquires
    local results = begin_batch(function(i)
      local text = i == 2 and INSERT:gsub("INTO", "OR ROLLBACK INTO")
        or i == 3 and INSERT .. " RETURNING a, a" or INSERT
      return pool:executemany(text, { { i }, { -i }, { i % 2 == 0 and i or i + MANY } })
    end)()
    for i = 1, MANY, 2 do
      local err = results[i + 1][2]
      assert.same({ { rows_affected = 3 } }, results[i])
      assert.same({ "constraint", 3 }, { err.kind, err.index })
    end
    assert.same({ MANY / 2 * 3, MANY, 0 }, { count(), ended, pool:stats().atomic_fallbacks })
    assert.is_true(pool:stats().acquires - before < MANY / 2)
  end)

  it("include atomic lists, each of which succeeds, fails or falls back alone", function()
    local ended = 0
    open({ nodes = 1 }, { on_event = function(event)
      if event.name == "query_end" then ended = ended + 1 end
    end })
    local results = begin_batch(function(i)
      return pool:atomic({ { "SELECT zeroblob(?)", i == 1 and 70000 or i }, { INSERT, i },
        { "SELECT 1 WHERE ? % 2", i, required = true } }, { arrays = true })
    end)()
    for i = 1, MANY, 2 do
      assert.equal(i == 1 and 70000 or i, #results[i][1][1][1][1])
      assert.equal(3, results[i + 1][2].index)
    end
    assert.same({ MANY / 2, 3 * MANY }, { count(), ended })
    local stats = pool:stats()
    assert.is_true(stats.atomic_fallbacks > 0)
    assert.equal(2 + stats.atomic_fallbacks, stats.acquires)
  end)

  it("never repeat a list that begins with a read and has lost its response", function()
    open { nodes = 1, proxied = true }
    local function add(i) return pool:atomic { { "SELECT ?", i }, { INSERT, dqlite.null } } end
    assert(add(0))
    local results = begin_batch(add, function()
      nodes.nodes[1].proxy:lose_answer()
      live.hide_pause()
    end)()
    for _, result in ipairs(results) do assert.is_true(result[2].ambiguous) end
    assert.is_true(count() <= MANY + 1)
  end)

  it("stay together when their callers write again", function()
    open { nodes = 1 }
    eventually("the second writes follow at once", function()
      local before = pool:stats().acquires
      begin_batch(function() return assert(insert(dqlite.null)), assert(insert(dqlite.null)) end)()
      return pool:stats().acquires - before == 3
    end)
  end)

  it("do not include one that would wait for its own transaction", function()
    open { nodes = 1 }
    local results = begin_batch(function(i)
      assert(insert(i))
      if i > 1 then return end
      return pcall(other.transaction, other, function() return insert(0) end)
    end)()
    assert.matches("would wait for itself", results[1][2])
  end)

  it("expand their own lists, or are refused alone", function()
    open { nodes = 1 }
    local results = begin_batch(function(i)
      local list = dqlite.list { i }
      return pool:execute("INSERT INTO t (a) SELECT ?1 WHERE ?1 IN (?2)",
        { i == 2 and list or i, i % 2 == 0 and list or i })
    end)()
    assert.equal("value", results[2][2].kind)
    assert.equal(MANY - 1, count())
  end)

  it("raise a mistake in the coroutine that has made it", function()
    open { nodes = 1 }
    local results = begin_batch(function(i) return pcall(insert, i == 2 and print or i) end)()
    for i, result in ipairs(results) do assert.equal(i ~= 2, result[1] and result[2] ~= nil) end
    assert.equal(MANY - 1, count())
  end)

  it("return results that are too large for a group", function()
    open { nodes = 1 }
    local results = begin_batch(function(i)
      return pool:fetchval(INSERT .. " RETURNING zeroblob(a * 5000)", i)
    end)()
    for i, result in ipairs(results) do assert.equal(i * 5000, #result[1]) end
    assert.equal(MANY, count())
  end)

  it("are refused as busy after busy_timeout", function()
    open({ nodes = 1 }, { busy_timeout = 0.2 })
    assert(other:execute "BEGIN IMMEDIATE")
    for _, result in ipairs(begin_batch(insert)()) do
      assert.is_false(live.fails("busy", result[1], result[2]).ambiguous)
    end
    assert.equal(0, count())
  end)

  it("are in doubt if their responses are lost, and repeated only if idempotent", function()
    open { nodes = 1, proxied = true }
    assert(pool:fetch(INSERT .. " RETURNING a", 0))
    local results = begin_batch(function(i)
      return pool:execute("INSERT OR IGNORE INTO t (a) VALUES (?)", { i },
        i % 2 == 0 and dqlite.options { idempotent = true } or nil)
    end, function()
      nodes.nodes[1].proxy:lose_answer()
      live.hide_pause() -- otherwise the response to a ping might be lost instead
    end)()
    local in_doubt = 0
    for i, result in ipairs(results) do
      local is_stored = other:fetchval("SELECT count(*) FROM t WHERE a = ?", i) == 1
      assert.is_true(result[1] and is_stored or i % 2 == 1 and result[2].ambiguous)
      if not result[1] then in_doubt = in_doubt + 1 end
    end
    assert.is_true(in_doubt > 0)
  end)

  it("run again on the new leader if the old one has refused them", function()
    open { latency = 0.5 }
    local old = nodes:leader()
    local wait = begin_batch(insert, function()
      local target = nodes:followers()[1]
      eventually("the leadership is transferred", function() -- not while the target lags behind
        return ask(old.address, "TRANSFER", { id = target.id }) or nodes:leader() ~= old
      end)
      nodes:wait_for_leader(old)
    end)
    for _, result in ipairs(wait()) do assert(result[1], result[2]) end
    assert.equal(MANY, pool:fetchval "SELECT count(*) FROM t")
  end)
end)
