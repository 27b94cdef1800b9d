-- Calls of a pool with the option max_age (dqlite.pool.cache).
local core = require "dqlite.core"
local dqlite = require "dqlite"
local live = require "spec.support.live"

live.each("a cached read", function(server)
  local pool, other

  before_each(function()
    pool = assert(dqlite.create_pool(server.address, server:options { max_cached = 100 }))
    other = server:connect()
    assert(other:execute "CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
    assert(other:execute "INSERT INTO t VALUES (1, 'one'), (2, 'two')")
  end)
  after_each(function() pool:close() end)

  local LONG = dqlite.options { max_age = 3600 }

  local function queries() return pool:stats().queries end

  it("asks the server once", function()
    for _, name in ipairs { "fetch", "fetchall", "fetch_arrays", "fetchone", "fetchval", "fetchcol",
      "query" } do
      local expected = pool[name](pool, "SELECT b FROM t WHERE a = ?", { 1 })
      local first = pool[name](pool, "SELECT b FROM t WHERE a = ?", { 1 }, LONG)
      local before = queries()
      local second = pool[name](pool, "SELECT b FROM t WHERE a = ?", { 1 }, LONG)
      assert.same(expected, first)
      assert.equal(first, second)
      assert.equal(before, queries())
    end
  end)

  it("asks the server once for a blob", function()
    assert.equal(3, pool:fetchval("SELECT length(?)", { dqlite.blob "a\0b" }, LONG))
    local before = queries()
    assert.equal(3, pool:fetchval("SELECT length(?)", { dqlite.blob "a\0b" }, LONG))
    assert.equal(before, queries())
  end)

  it("fails on a closed pool", function()
    assert.equal(1, pool:fetchval("SELECT 1", {}, LONG))
    pool:close()
    live.fails("pool", pool:fetchval("SELECT 1", {}, LONG))
  end)

  it("depends on its parameters, whatever they are", function()
    local large = 2 ^ 53
    local values = { 1, 2, "1", "2", "", "1:1", "=1", true, false, 0.1 + 0.2, 0.3, large, large - 1,
      1e300, -1, dqlite.null, "a\0b", "a\1b", dqlite.blob "1", dqlite.int64 "1", dqlite.real(1) }
    for _ = 1, 2 do
      for _, value in ipairs(values) do
        local text = "SELECT quote(?1), typeof(?1)"
        assert.same(pool:fetchall(text, { value }), pool:fetchall(text, { value }, LONG))
        text = "SELECT quote(:a) || quote(:b)"
        for _, named in ipairs { { a = value, b = 1 }, { a = 1, b = value } } do
          assert.equal(pool:fetchval(text, named), pool:fetchval(text, named, LONG))
        end
      end
    end
    assert.is_nil(pool:fetchval("SELECT NULL", {}, LONG))
    assert.is_nil(pool:fetchone("SELECT 1 WHERE 0", {}, LONG))
  end)

  it("does not answer calls whose options ask for another form", function()
    local text = "SELECT b FROM t WHERE a = 1"
    assert(pool:query(text, {}, LONG))
    local typed = { max_age = 3600, row_types = true }
    assert.same(pool:query(text, {}, { row_types = true }), pool:query(text, {}, typed))
    assert.same(pool:query(text), pool:query(text, {}, LONG))
  end)

  it("sees each write of the same pool at once", function()
    local ways = {
      function(n) return pool:execute("UPDATE t SET b = ? WHERE a = 1", n) end,
      function(n) return pool:executemany("UPDATE t SET b = ? WHERE a = 1", { { n } }) end,
      function(n) return pool:pipeline { { "UPDATE t SET b = ? WHERE a = 1", n } } end,
      function(n) return pool:script(("UPDATE t SET b = %d WHERE a = 1"):format(n)) end,
      function(n)
        return pool:transaction(function(conn)
          return conn:execute("UPDATE t SET b = ? WHERE a = 1", n)
        end)
      end,
      function(n)
        return pool:once("id" .. n, function(conn)
          assert(conn:execute("UPDATE t SET b = ? WHERE a = 1", n))
        end)
      end,
      function(n)
        return pool:executemany("INSERT INTO t VALUES (?, 0), (?, 0)", { { n * 10, n * 10 + 1 } })
          and pool:execute("UPDATE t SET b = ? WHERE a = 1", n)
      end,
    }
    for n, write in ipairs(ways) do
      pool:fetchval("SELECT b FROM t WHERE a = 1", {}, LONG)
      assert(write(n))
      assert.equal(n, pool:fetchval("SELECT b FROM t WHERE a = 1", {}, LONG), n)
    end
  end)

  it("sees a RETURNING of the same pool at once", function()
    assert(pool:fetchval("SELECT b FROM t WHERE a = 1", {}, LONG))
    assert(pool:fetch "UPDATE t SET b = 'new' WHERE a = 1 RETURNING b")
    assert.equal("new", pool:fetchval("SELECT b FROM t WHERE a = 1", {}, LONG))
  end)

  it("is never older than max_age, whoever has written", function()
    for n = 1, 20 do
      assert(other:execute("UPDATE t SET b = ? WHERE a = 1", n))
      local written = core.now()
      local seen
      repeat
        local began = core.now()
        seen = pool:fetchval("SELECT b FROM t WHERE a = 1", {}, { max_age = 0.01 })
        assert.is_true(seen == n or began - written <= 0.01, began - written)
      until seen == n
    end
  end)

  it("does not cache errors, nor more than max_cached results", function()
    live.fails("sql", pool:fetch("SELECT nonsense", {}, LONG))
    live.fails("sql", pool:fetch("SELECT nonsense", {}, LONG))
    for n = 1, 250 do assert.equal(n, pool:fetchval("SELECT ?", { n }, LONG)) end
    local count = 0
    for _, by_name in pairs(pool.cache.texts) do
      for _, by_key in pairs(by_name) do
        for _ in pairs(by_key) do count = count + 1 end
      end
    end
    assert.equal(100, count)
    assert.equal(1, pool:fetchval("SELECT ?", { 1 }, LONG))
  end)

  it("returns the last known result without a leader if the option stale allows it", function()
    local where = server.address
    assert.equal("one", pool:fetchval("SELECT b FROM t WHERE a = 1", {}, LONG))
    local function reach() return nil, require "dqlite.error".new { kind = "no_leader",
      message = "none", fatal = true, retryable = true } end
    pool.cache:invalidate()
    pool.cache:close()
    pool.cluster.reach = reach
    assert.equal("one",
      pool:fetchval("SELECT b FROM t WHERE a = 1", {}, { max_age = 1, stale = live.FOREVER }))
    live.fails("no_leader", pool:fetchval("SELECT b FROM t WHERE a = 1", {}, { max_age = 1 }))
    pool.cluster.reach = nil
    assert.equal("one", pool:fetchval("SELECT b FROM t WHERE a = 1", {}, { max_age = 1 }), where)
  end)

  it("raises for invalid options", function()
    local aged = { max_age = 1 }
    assert.matches("max_age", live.raises(function() pool:execute("DELETE FROM t", {}, aged) end))
    assert.matches("max_age", live.raises(function() other:fetchval("SELECT 1", {}, aged) end))
    assert.matches("'stale'",
      live.raises(function() pool:fetchval("SELECT 1", {}, { stale = 1 }) end))
    aged.maxage = 1
    assert.matches("unknown option 'maxage'",
      live.raises(function() pool:fetchval("SELECT 1", {}, aged) end))
  end)
end)
