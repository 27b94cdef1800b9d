-- The option `on_event`, and the counters of a pool.
local dqlite = require "dqlite"
local live = require "spec.support.live"
local stderr = require "spec.support.stderr"

live.each("events", function(server)
  local seen, pool

  before_each(function() seen = {} end)
  after_each(function()
    if pool then pool:close(0) end
    pool = nil
  end)

  local function note(event)
    seen[#seen + 1] = event
  end

  local function names()
    local list = {}
    for i, event in ipairs(seen) do list[i] = event.name end
    return table.concat(list, " ")
  end

  local function find(name)
    for _, event in ipairs(seen) do
      if event.name == name then return event end
    end
  end

  it("report a connection from its beginning to its end", function()
    local conn = server:connect { on_event = note, slow_query = live.FOREVER }
    assert.equal(1, conn:fetchval("SELECT ?", 1))
    conn:close()
    assert.equal("leader_change connect query_start query_end close", names())
    local connected = find "connect"
    assert.equal(server.address, connected.address)
    assert.is_true(connected.seconds > 0)
    assert.equal("SELECT ?", find "query_start".sql)
    local ended = find "query_end"
    assert.same({ "SELECT ?", server.address }, { ended.sql, ended.address })
    assert.is_nil(ended.error)
    assert.is_true(ended.seconds > 0)
    assert.is_nil(find "close".error)
  end)

  it("report slow calls and errors", function()
    local conn = server:connect { on_event = note, slow_query = 1e-9 }
    live.fails("sql", conn:execute "INSERT INTO missing VALUES (1)")
    assert.equal("sql", find "query_end".error.kind)
    assert.equal("INSERT INTO missing VALUES (1)", find "slow_query".sql)
  end)

  it("report mistakes as text", function()
    local conn = server:connect { on_event = note }
    for _, mistake in ipairs {
      function() conn:fetch("SELECT ?", print) end,
      function() conn:fetch("SELECT ?", { 1 }, dqlite.options { max_age = 1 }) end,
      function() conn:executemany("DELETE FROM t WHERE a = ?", function() error {} end) end,
    } do
      seen = {}
      assert.is_false(pcall(mistake))
      assert.equal("string", type(find "query_end".error))
    end
    live.usable(conn)
  end)

  it("report every kind of call once", function()
    local conn = server:connect()
    conn:execute "CREATE TABLE t (a)"
    conn:close()
    local calls = {
      function(c) return c:execute "INSERT INTO t VALUES (1)" end,
      function(c) return c:executemany("INSERT INTO t VALUES (?)", { { 1 }, { 2 } }) end,
      function(c) return c:rows "SELECT a FROM t"() end,
      function(c) return c:prepare "SELECT 1" end,
      function(c) return c:ping() end,
      function(c) return c:features() end,
    }
    for _, fn in ipairs(calls) do
      seen = {}
      conn = server:connect { on_event = note, slow_query = live.FOREVER }
      seen = {}
      assert(fn(conn))
      assert.equal("query_start query_end", names())
      conn:close()
    end
  end)

  it("report each statement of a pipeline, with its own error", function()
    local conn = server:connect { on_event = note, slow_query = 1e-9 }
    seen = {}
    live.fails("sql", conn:pipeline { { "SELECT 2" }, { "SELECT missing" } })
    assert.equal("query_start query_start query_end slow_query query_end", names())
    assert.same({ "SELECT 2" }, { seen[3].sql, seen[3].error })
    assert.same({ "SELECT missing", "sql" }, { seen[5].sql, seen[5].error.kind })
  end)

  it("never contain parameters, and limit the length of the text", function()
    local conn = server:connect { on_event = note }
    assert(conn:fetchval("SELECT ?", "secret"))
    assert(conn:fetchval("SELECT 1 -- \27[31m" .. ("x"):rep(5000)))
    for _, event in ipairs(seen) do
      for _, value in pairs(event) do
        assert.is_nil(tostring(value):find("secret", 1, true))
        assert.is_nil(tostring(value):find("\27", 1, true))
        assert.is_true(#tostring(value) < 1000)
      end
    end
  end)

  it("may have a handler that raises or tries to wait, without harm", function()
    local text = stderr.of(function()
      local conn = server:connect { on_event = function() error "mine" end }
      assert.equal(1, conn:fetchval "SELECT 1")
      local other = server:connect { on_event = function() coroutine.yield() end }
      assert.equal(2, other:fetchval "SELECT 2")
      conn:close()
      other:close()
    end)
    assert.matches("the on_event function failed: .*mine", text)
    assert.matches("the on_event function cannot wait", text, 1, true)
  end)

  it("may have a handler that tries to use the same connection, without harm", function()
    local conn, calls = nil, 0
    local text = stderr.of(function()
      conn = server:connect { slow_query = live.FOREVER, on_event = function()
        if not conn then return end
        calls = calls + 1
        conn:fetchval "SELECT 1"
      end }
      assert.equal(2, conn:fetchval "SELECT 2")
    end)
    assert.equal(2, calls)
    assert.matches("on_event function failed: .*in use by another", text)
    assert.is_true(conn:is_open())
  end)

  it("are counted by a pool", function()
    pool = assert(dqlite.create_pool(server.address, server:options { max_size = 2 }))
    assert(pool:execute "CREATE TABLE t (a)")
    for i = 1, 9 do assert(pool:execute("INSERT INTO t VALUES (?)", i)) end
    live.fails("sql", pool:execute "INSERT INTO missing VALUES (1)")
    local stats = pool:stats()
    assert.same({ 11, 11, 1, 1, 0 },
      { stats.acquires, stats.queries, stats.query_errors, stats.connects, stats.closes })
    assert.equal(11, stats.latency.count)
    assert.is_true(stats.latency.sum > 0)
    local before, le = 0, 0
    for _, bucket in ipairs(stats.latency.buckets) do
      assert.is_true(bucket.count >= before and bucket.le > le)
      before, le = bucket.count, bucket.le
    end
    assert.equal(11, before)
    pool:close()
    assert.equal(1, pool:stats().closes)
  end)

  it("are reported by a pool, too", function()
    pool = assert(dqlite.create_pool(server.address, server:options {
      max_size = 1,
      slow_query = live.FOREVER,
      on_event = note,
    }))
    assert.is_true(pool:ping())
    local conn = assert(pool:acquire())
    live.fails("pool", pool:acquire { timeout = 0.01 })
    conn:release()
    pool:close()
    assert.matches("connect query_start query_end pool_wait close$", names())
    assert.is_false(find "pool_wait".served)
  end)
end)
