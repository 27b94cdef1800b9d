-- Optimistic transactions (docs/transactions-and-errors.md).
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local proxy = require "spec.support.proxy"
local session = require "dqlite.session"

local OPTIMISTIC = { mode = "optimistic" }
local GET, SET = "SELECT n FROM t WHERE id = ?", "UPDATE t SET n = ? WHERE id = ?"
local ADD, NEW = "UPDATE t SET n = n + 1 WHERE id = ?", "INSERT INTO t (n) VALUES (0)"
local SCHEMA = [[DROP TABLE IF EXISTS t; CREATE TABLE t (id INTEGER PRIMARY KEY, n CHECK (n >= 0));
  INSERT INTO t VALUES (1, 0), (2, 0)]]
local has_cjson, cjson = pcall(require, "cjson")

local pool, other, runs

local function open(where, opts)
  if pool then pool:close(0) end
  pool = assert(dqlite.create_pool(where, live.patient(opts)))
end

-- The function also gets true in its first run.
local function run(fn, opts)
  runs = 0
  return pool:transaction(function(tx)
    runs = runs + 1
    return fn(tx, runs == 1)
  end, opts or OPTIMISTIC)
end

local function increment(tx)
  return tx:execute(SET, { tx:fetchval(GET, 1) + 1, 1 })
end

local function assert_counts(n_runs, conflicts, fallbacks)
  local stats = pool:stats()
  assert.same({ n_runs, conflicts, fallbacks },
    { runs, stats.conflicts, stats.optimistic_fallbacks })
end

local function concurrently(name, body)
  if live.is_concurrent then it(name, body) end
end

local function await(what, test)
  eventually(what, function()
    dqlite.sleep(0.001)
    return test()
  end)
end

describe("an optimistic transaction", function()
  local node

  setup(function() node = cluster.start({ nodes = 1 }).nodes[1] end)
  teardown(cluster.stop_all)

  before_each(function()
    other = assert(dqlite.connect(node.address, live.patient())):strict()
    other:script(SCHEMA)
    open(node.address)
  end)

  after_each(function()
    pool:close(0)
    other:close()
    proxy.stop_all()
    live.reset_clock()
  end)

  it("runs again only if something that it has seen changes", function()
    for id, expected in ipairs { 2, 1 } do
      assert(run(function(tx, is_first)
        tx:execute(ADD, 2)
        increment(tx)
        if is_first then other:execute(ADD, id) end
      end))
      assert_counts(expected, 1, 0)
    end
    assert.same({ 3, 3 }, other:fetchcol "SELECT n FROM t")
    assert.matches("\ndqlite_pool_conflicts_total 1\n", pool:metrics())
    assert.matches("\ndqlite_pool_optimistic_fallbacks_total 0\n", pool:metrics())
  end)

  it("reports the statement whose result has changed", function()
    local seen, second = {}, 'SELECT "n" FROM t WHERE id = 2'
    open(node.address, { on_event = function(event)
      if event.name == "conflict" then seen[#seen + 1] = event end
    end })
    assert(run(function(tx)
      tx:fetchval(GET, 1)
      tx:fetchval(second)
      if runs == 1 then other:execute(ADD, 2) end -- found by the next trial
      assert(tx:execute(NEW).last_insert_id)
      if runs == 2 then other:execute(NEW) end -- found by the commit
    end))
    assert.same({ { name = "conflict", sql = second, tries = 1 },
      { name = "conflict", sql = NEW, tries = 2 } }, seen)
  end)

  it("sees one state without the lock, if it only reads", function()
    assert.equal(0, run(function(tx, is_first)
      local first = tx:fetchval(GET, 1)
      if is_first then other:script "UPDATE t SET n = 7; BEGIN IMMEDIATE" end
      return tx:fetchval(GET, 2) - first
    end))
    assert_counts(2, 1, 0)
  end)

  it("reports errors from a run under the lock", function()
    live.fails("constraint", run(function(tx) tx:execute(SET, { -1, 1 }) end))
    assert_counts(2, 0, 1)
    assert.same({ nil, "negative" }, { run(function(tx)
      return nil, tx:execute(SET, { -1, 1 }) and "late" or "negative"
    end) })
    live.fails("value", run(function(tx) return tx:fetchone "SELECT 1 a, 2 a" end))
  end)

  it("applies a read's options to that read only", function()
    assert.same({ { a = "none" }, {} }, run(function(tx)
      return { tx:fetchone("SELECT NULL a", dqlite.options { null = "none" }),
        tx:fetchone "SELECT NULL a" }
    end))
    assert_counts(1, 0, 0)
  end)

  describe("has results of writes that", function()
    local RESULT = { rows_affected = 1, last_insert_id = 3 }

    it("pairs and next find", function()
      assert.same(RESULT, run(function(tx)
        local result, copy = tx:execute(NEW), {}
        assert.is_not_nil(next(result))
        for name, value in pairs(result) do copy[name] = value end
        return copy
      end))
    end)

    if has_cjson then
      it("cjson finds", function()
        local text = run(function(tx) return cjson.encode(tx:execute(NEW)) end)
        assert.same(RESULT, cjson.decode(text))
      end)
    end

    it("tostring does not mistake for something else", function()
      assert.matches("^table", run(function(tx) return tostring(tx:execute(NEW)) end))
    end)

    it("are plain tables in the objects of an outer variable", function()
      local results = {}
      local report = { orders = { { results = results } } }
      report.orders[1].report = report
      assert(pool:transaction(function(tx)
        for i = 1, 50 do report.orders[1].results[i] = tx:execute(ADD, 1) end
      end, OPTIMISTIC))
      for i = 1, 50 do assert.same({ rows_affected = 1 }, results[i]) end
    end)

    it("are plain tables afterwards", function()
      local kept, list = nil, {}
      assert(pool:strict():transaction(function(tx)
        kept, list[1] = tx:execute(NEW), tx:execute(ADD, 1)
      end, OPTIMISTIC))
      local returned = run(function(tx) return { { tx:execute(ADD, 9) } } end)
      assert.same({ RESULT, { rows_affected = 1 }, { { { rows_affected = 0 } } } },
        { kept, list[1], returned })
      assert_counts(1, 0, 0)
    end)
  end)

  describe("takes the lock if its function", function()
    for name, call in pairs {
      reads = function() return pool:fetchval(GET, 1) end,
      ["reads the cache"] = function()
        return pool:fetchval(GET, 1, dqlite.options { max_age = 60 })
      end,
      ["reads a dictionary"] = function() return pool:dict "d":get "key" end,
      ["borrows a connection"] = function() return pool:with(function() end) end,
      watches = function() return pool:watch "SELECT 1"() end,
      ["catches the error of a call"] = function() pcall(pool.ping, pool) end,
      ["reads in a coroutine"] = function()
        return coroutine.wrap(function() pcall(pool.fetchval, pool, GET, 1) end)()
      end,
    } do
      it(name .. " through the pool", function()
        pool:fetchval(GET, 1, dqlite.options { max_age = 60 })
        assert(run(function(tx)
          tx:execute(ADD, 1)
          call()
        end))
        assert_counts(2, 0, 1)
        assert.equal(1, other:fetchval(GET, 1))
      end)
    end

    it("writes through the pool, which is never applied", function()
      assert.error_matches(function()
        run(function() pool:execute(ADD, 1) end)
      end, "would wait for itself")
      assert.equal(0, other:fetchval(GET, 1))
    end)

    concurrently("has a task that reads during a trial", function()
      assert(run(function(tx)
        local task = dqlite.spawn(pool.fetchval, pool, GET, 1)
        increment(tx)
        task:wait()
      end))
      assert_counts(2, 0, 1)
    end)

    it("catches errors in a loop, whose other code still runs", function()
      local steps = 0
      assert(run(function(tx)
        for _ = 1, 30 do
          pcall(function() tx:executemany(ADD, { { 1 } }) end)
          steps = steps + 1
        end
      end))
      assert_counts(2, 0, 1)
      assert.same({ 60, 30 }, { steps, other:fetchval(GET, 1) })
    end)

    it("always conflicts", function()
      assert(run(function(tx) tx:execute(SET, { tx:fetchval "SELECT abs(random() / 2)", 1 }) end))
      assert_counts(9, 8, 1)
    end)
  end)

  it("commits nothing of a run whose conflict was caught", function()
    assert(run(function(tx, is_first)
      local n = tx:fetchval(GET, 1)
      if is_first then other:execute(SET, { 5, 1 }) end
      pcall(tx.fetchval, tx, GET, 2)
      pcall(tx.execute, tx, SET, { n + 1, 1 })
    end))
    assert.equal(6, other:fetchval(GET, 1))
  end)

  concurrently("sells five seats if it counts them through the pool", function()
    local buyers = {}
    for i = 1, 40 do
      buyers[i] = function()
        run(function(tx)
          if pool:fetchval(GET, 1) < 5 then tx:execute(ADD, 1) end
        end)
      end
    end
    live.run_all(buyers)
    assert.equal(5, other:fetchval(GET, 1))
  end)

  concurrently("is not affected by the calls of other tasks", function()
    local is_inside, has_read = false, false
    live.run_all { function()
      assert(run(function(tx)
        is_inside = increment(tx)
        await("the other task has read", function() return has_read end)
      end))
    end, function()
      await("the function runs", function() return is_inside end)
      has_read = pool:fetchval(GET, 1)
    end }
    assert_counts(1, 0, 0)
  end)

  it("goes straight to the lock while it keeps failing, and then returns", function()
    local is_contended = true
    local function add_row()
      assert(run(function(tx)
        local id = tx:execute(NEW).last_insert_id
        local is_locked = pool:stats().in_use > 0
        if is_contended and not is_locked then other:execute(NEW) end
        return id
      end))
    end
    for _ = 1, 8 + 64 do add_row() end
    assert_counts(2, 64 + 2, 8 + 64)
    is_contended = false
    for _ = 1, 64 do add_row() end
    assert_counts(1, 64 + 2, 8 + 64 + 31)
  end)

  it("stays optimistic after many timeouts, which the lock would only multiply", function()
    for _ = 1, 70 do
      live.fails("timeout", run(function(tx)
        tx:execute(ADD, 1)
        live.advance_clock(100)
      end, { mode = "optimistic", timeout = 50 }))
    end
    assert(run(function(tx) tx:execute(ADD, 1) end))
    assert_counts(1, 0, 0)
  end)

  concurrently("lets other writers through a flood of trials", function()
    local jobs, is_over = {}, false
    for i = 1, 30 do
      jobs[i] = function()
        repeat run(function(tx) return nil, tx:execute(ADD, 2).rows_affected end) until is_over
      end
    end
    jobs[31] = function()
      for _ = 1, 10 do
        other:execute(ADD, 1)
        other:transaction(increment)
        assert(run(increment))
      end
      is_over = true
    end
    live.run_all(jobs)
    assert.same({ 30, 0 }, other:fetchcol "SELECT n FROM t")
  end)

  it("waits for busy_timeout once", function()
    local last, left
    open(node.address, { busy_timeout = 0.2, on_event = function(event)
      if event.name == "query_start" then left = last.settings.busy_timeout end
    end })
    local holder = assert(session.connect(node.address, live.patient()))
    finally(function() holder:close() end)
    assert(holder:request("OPEN", { database = "default" }))
    assert(holder:request("EXEC_SQL", { sql = "BEGIN IMMEDIATE" }))
    local use = pool.slots.use
    function pool.slots.use(...)
      last = use(...)
      return last
    end
    local seconds, _, err = live.timed(function() return run(increment) end)
    assert.same({ true, "busy" }, { seconds > 0.15, err.kind })
    assert.is_true(left < 0.05) -- that of the run under the lock
    assert.equal(0.2, pool:with(function() return last.settings.busy_timeout end))
  end)

  concurrently("still shares a batch with others that have waited for the lock", function()
    local holder = assert(session.connect(node.address, live.patient()))
    finally(function() holder:close() end)
    assert(holder:request("OPEN", { database = "default" }))
    assert(holder:request("EXEC_SQL", { sql = "BEGIN IMMEDIATE" }))
    local jobs, timeouts, send = {}, {}, pool.optimistic.send
    function pool.optimistic.send(self, attempt)
      timeouts[attempt.settings.busy_timeout] = true -- dqlite.pool.batch groups by it
      return send(self, attempt)
    end
    for i = 1, 5 do
      jobs[i] = function() assert(run(function(tx) return tx:execute(ADD, 1).rows_affected end)) end
    end
    jobs[6] = function()
      dqlite.sleep(0.1)
      assert(holder:request("EXEC_SQL", { sql = "ROLLBACK" }))
    end
    live.run_all(jobs)
    assert.same({ [pool.settings.busy_timeout] = true }, timeouts)
  end)

  concurrently("leaves the rest of its batch their own responses if it times out", function()
    local tasks, inside = {}, 0
    finally(function() node:thaw() end)
    for i = 1, 5 do
      tasks[i] = dqlite.spawn(pool.transaction, pool, function(tx)
        inside = inside + 1
        if inside == 5 then node:freeze() end
        await("all functions run", function() return inside == 5 end)
        return tx:execute("INSERT INTO t VALUES (?, 0)", 10 + i)
      end, { mode = "optimistic", timeout = i == 3 and 0.5 or nil })
    end
    live.fails("timeout", tasks[3]:wait())
    node:thaw()
    for _, i in ipairs { 1, 2, 4, 5 } do assert.equal(10 + i, tasks[i]:wait().last_insert_id) end
  end)

  it("commits nothing after its timeout", function()
    live.fails("timeout", run(function(tx)
      increment(tx)
      live.advance_clock(100)
    end, { mode = "optimistic", timeout = 50 }))
    assert.equal(0, other:fetchval(GET, 1))
  end)

  it("reports each statement once for each run", function()
    local seen = { query_start = {}, query_end = {} }
    open(node.address, { on_event = function(event)
      if seen[event.name] then table.insert(seen[event.name], event.error or event.sql) end
    end })
    assert(run(function(tx, is_first)
      tx:execute(ADD, 2)
      increment(tx)
      if is_first then other:execute(ADD, 1) end
    end))
    assert.same({ ADD, GET, SET, ADD, GET, SET }, seen.query_start)
    assert.same(seen.query_start, seen.query_end)
  end)

  it("invalidates the pool's cache", function()
    local function cached() return pool:fetchval(GET, 1, dqlite.options { max_age = 60 }) end
    assert.equal(0, cached())
    assert(run(increment))
    assert.equal(1, cached())
  end)

  it("is ambiguous if its commit is lost, unless it runs in `once`", function()
    local front = proxy.start(node.address)
    open(front.address, { translate = function() return front.address end })
    assert(pool:once("creates the table", function() end, OPTIMISTIC))
    local send = pool.optimistic.send
    function pool.optimistic.send(self, attempt)
      if attempt.flags == 0 then front:lose_answer() end
      return send(self, attempt)
    end
    assert.is_true(select(2, run(increment)).ambiguous)
    eventually("it is applied", function() return other:fetchval(GET, 1) == 1 end)
    assert(pool:once("a", function(tx) increment(tx) end, OPTIMISTIC))
    assert.equal(2, other:fetchval(GET, 1))
  end)

  it("holds the write lock if nothing else can keep its caller's lock from expiring", function()
    assert(pool:lock("a", function(lock) return lock:transaction(increment, OPTIMISTIC) end))
    local has_coroutine = live.is_concurrent and live.loop ~= "blocking"
    assert.equal(has_coroutine and 0 or 1, pool:stats().optimistic_fallbacks)
  end)

  concurrently("delays pool:close, which admits no other", function()
    local is_inside
    local task = dqlite.spawn(run, function(tx)
      is_inside = increment(tx)
      await("the pool closes", function() return not pool:is_open() end)
      live.fails("pool", dqlite.spawn(pool.transaction, pool, increment, OPTIMISTIC):wait())
    end)
    await("the function runs", function() return is_inside end)
    pool:close(live.FOREVER)
    assert.equal(1, other:fetchval(GET, 1))
    assert(task:wait())
  end)

  if rawget(coroutine, "close") and live.loop == "blocking" then
    it("ends with its coroutine", function()
      local thread = coroutine.create(run)
      assert(coroutine.resume(thread, function(tx) coroutine.yield(increment(tx)) end))
      rawget(coroutine, "close")(thread)
      assert.is_true(pool.lock_holders:is_empty())
      assert.equal(0, other:fetchval(GET, 1))
    end)
  end
end)

describe("an optimistic transaction in a cluster", function()
  after_each(function()
    pool:close(0)
    cluster.stop_all()
  end)

  it("needs a majority in a linearizable pool, even if it only reads", function()
    local three = cluster.start { latency = cluster.STEADY }
    open(three:addresses(), { consistency = "linearizable" })
    assert(pool:script(SCHEMA))
    local function read(tx) return tx:fetchval(GET, 1) end
    assert.equal(0, run(read))
    assert_counts(1, 0, 0)
    local followers = three:followers()
    assert(pool:fetchval(GET, 1, dqlite.options { consistency = "leader" })) -- renews the lease
    for _, follower in ipairs(followers) do follower:freeze() end
    assert.is_nil((run(read, { mode = "optimistic", timeout = 0.3 })))
  end)

  it("tries nothing on an unguarded node", function()
    open(cluster.start_one().address, { min_size = 0 })
    assert(run(function(tx) tx:fetchval "SELECT 1" end))
    assert_counts(1, 0, 1)
  end)
end)
