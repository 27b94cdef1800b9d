-- Calls of a pool with the option max_age (dqlite.pool.cache).
-- Tags: #quick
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
    for _, name in ipairs { "fetch", "fetchall", "fetchone", "fetchval", "fetchcol", "query" } do
      local expected = pool[name](pool, "SELECT b FROM t WHERE a = ?", { 1 })
      local first = pool[name](pool, "SELECT b FROM t WHERE a = ?", { 1 }, LONG)
      local before = queries()
      local second = pool[name](pool, "SELECT b FROM t WHERE a = ?", { 1 }, LONG)
      assert.same(expected, first)
      assert.same(first, second)
      assert.equal(before, queries())
    end
  end)

  local METHODS = { "fetch", "fetchall", "fetchone", "fetchcol", "query" }

  local function spoil(result)
    for key, value in pairs(result) do
      if type(value) == "table" then spoil(value) end
      result[key] = "spoiled"
    end
    result[#result + 1], result.added = "added", true
    setmetatable(result, nil)
  end

  it("is the caller's own, whatever its shape", function()
    local array = {}
    for _, text in ipairs { "SELECT nullif(a, 1) AS a, b, x'00' AS c, nullif(a, 2) AS d FROM t",
      "SELECT NULL FROM t", "SELECT a FROM t WHERE a = 1", "SELECT 1 WHERE 0" } do
      for _, given in ipairs { {}, { stale = 60 }, { timeout = 600 }, { null = false },
        { array_mt = array, blobs = "wrap", row_types = true } } do
        local plain, cached = dqlite.options(given), dqlite.options(given)
        plain.stale, cached.max_age = nil, 3600
        for _, name in ipairs(METHODS) do
          local expected = pool[name](pool, text, plain)
          for _ = 1, 3 do
            local result = pool[name](pool, text, cached)
            assert.same(expected, result, name)
            assert.equal(getmetatable(expected), getmetatable(result))
            spoil(result or {})
          end
        end
      end
    end
  end)

  it("keeps the identity of the options `null` and `array_mt`", function()
    local null = {}
    local opts = dqlite.options { max_age = 3600, null = null, array_mt = { __metatable = "mine" } }
    for _ = 1, 2 do
      assert.equal(null, pool:fetchval("SELECT NULL", opts))
      assert.equal(null, pool:fetchcol("SELECT NULL", opts)[1])
      assert.equal(null, pool:fetchone("SELECT NULL AS a", opts).a)
      assert.equal(null, pool:fetch("SELECT NULL AS a", opts)[1].a)
      assert.equal(null, pool:query("SELECT NULL", opts)[1][1])
      assert.equal("mine", getmetatable(pool:fetchall("SELECT NULL", opts)))
    end
  end)

  it("may have very many columns", function()
    local columns = {}
    for i = 1, 500 do columns[i] = i end
    local text = "SELECT " .. table.concat(columns, ", ")
    assert.same(assert(pool:fetch(text)), pool:fetch(text, LONG))
  end)

  it("is not shared by concurrent callers, nor with a watch", function()
    if not live.is_concurrent then return pending "needs a concurrent loop" end
    local text, tasks = "SELECT b FROM t WHERE a = 1", {}
    local function check(rows)
      assert.same({ { b = "one" } }, rows)
      spoil(rows)
      return true
    end
    for i = 1, 40 do
      tasks[i] = dqlite.spawn(function() return check(pool:fetch(text, LONG)) end)
    end
    for _, task in ipairs(tasks) do assert(task:wait()) end
    for _ = 1, 2 do check(pool:watch(text)()) end
    check(pool:fetch(text, LONG))
  end)

  it("asks the server once for a blob", function()
    assert.equal(3, pool:fetchval("SELECT length(?)", { dqlite.blob "a\0b" }, LONG))
    local before = queries()
    assert.equal(3, pool:fetchval("SELECT length(?)", { dqlite.blob "a\0b" }, LONG))
    assert.equal(before, queries())
  end)

  it("asks the server once with any option and any type of value", function()
    local text = "SELECT typeof(?1) AS kind, ?1 AS value, NULL AS absent, x'00' AS bytes"
    local values = { 1, 0.5, "1", true, dqlite.null, dqlite.blob "1", dqlite.real(1),
      dqlite.int64(1), dqlite.real(1e300), dqlite.int64 "9223372036854775807",
      rawget(_G, "jit") and require "ffi".new("int64_t", 1) }
    local examples = { timeout = { 600 }, busy_timeout = { 0 }, null = { false, { 1 }, { 2 } },
      int64 = { "number", "string-all" }, blobs = { "wrap" }, dates = { "raw" },
      array_mt = { {}, {} }, max_rows = { 5 }, max_result_bytes = { 4096 }, row_types = { true },
      idempotent = { true }, consistency = { "leader" },
      max_age = {}, stale = {}, arrays = {}, reuse = {} }
    for name in pairs(require "dqlite.config.options".ANY_CALL) do
      for _, option in ipairs(examples[name]) do
        for _, value in ipairs(values) do
          local expected = assert(pool:fetch(text, { value }, dqlite.options { [name] = option }))
          local opts = dqlite.options { max_age = 3600, stale = 3600, [name] = option }
          local first, before = pool:fetch(text, { value }, opts), queries()
          assert.same(expected, first)
          assert.equal(getmetatable(expected), getmetatable(first))
          assert.same(first, pool:fetch(text, { value }, opts), name)
          assert.equal(before, queries())
        end
      end
    end
  end)

  it("applies its limits and checks its options even if a result is cached", function()
    local text = "SELECT * FROM t"
    assert(pool:fetch(text, LONG))
    live.fails("policy", pool:fetch(text, {}, dqlite.options { max_age = 3600, max_rows = 1 }))
    live.fails("policy",
      pool:fetch(text, {}, dqlite.options { max_age = 3600, stale = 3600, max_rows = 1 }))
    for _, name in ipairs { "arrays", "reuse" } do
      local opts = dqlite.options { max_age = 3600, [name] = true }
      assert.error_matches(function() pool:fetch(text, {}, opts) end, "applies only to rows")
    end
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
    local typed = dqlite.options { max_age = 3600, row_types = true }
    assert.same(pool:query(text, {},
      dqlite.options { row_types = true }), pool:query(text, {}, typed))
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
        seen = pool:fetchval("SELECT b FROM t WHERE a = 1", dqlite.options { max_age = 0.01 })
        assert.is_true(seen == n or began - written <= 0.01, began - written)
      until seen == n
    end
  end)

  local MINUTE = dqlite.options { max_age = 60 }

  local function runs_in_three_periods(text)
    local before = queries()
    for _ = 1, 3 do
      for _ = 1, 2 do assert(pool:fetchall(text, {}, MINUTE)) end
      live.advance_clock(61)
    end
    return queries() - before
  end

  it("runs again after max_age only if its result can change without a commit", function()
    assert(other:script [[CREATE VIEW "The Clock" AS SELECT julianday() AS now;
      CREATE VIEW nested AS SELECT now FROM [the clock];
      CREATE VIEW plain AS SELECT a AS date, upper(b) AS random FROM t]])
    for text, runs in pairs {
      ["SELECT unixepoch()"] = 3,
      ['SELECT "DATE" /**/ (b) FROM t'] = 3,
      ["VALUES (CURRENT_TIMESTAMP)"] = 3,
      ["SELECT a FROM t ORDER BY random()"] = 3,
      ["SELECT hex(randomblob(4))"] = 3,
      ["SELECT now FROM main.'NESTED'"] = 3,
      ["PRAGMA data_version"] = 3,
      ["SELECT date, random FROM plain"] = 1,
      ["SELECT count(*), 'random()' FROM t -- time()"] = 1,
    } do
      assert.equal(runs, runs_in_three_periods(text), text)
    end
    assert(other:script "DROP VIEW plain; CREATE VIEW plain (date, random) AS SELECT date(), 1")
    assert.equal(3, runs_in_three_periods "SELECT date, random FROM plain")
  end)

  it("runs again if the views or functions cannot be examined", function()
    assert(other:execute "CREATE TABLE pragma_function_list (name, type, flags)")
    assert.equal(3, runs_in_three_periods "SELECT random() % 9")
    assert(other:execute "DROP TABLE pragma_function_list")
    for _, hook in ipairs { "init", "setup" } do
      pool:close()
      pool = assert(dqlite.create_pool(server.address, server:options { [hook] = function(conn)
        return conn:execute "CREATE TEMP VIEW IF NOT EXISTS v AS SELECT hex(randomblob(16))"
      end }))
      local first = assert(pool:fetchval("SELECT * FROM v", {}, MINUTE))
      live.advance_clock(61)
      assert.not_equal(first, assert(pool:fetchval("SELECT * FROM v", {}, MINUTE)))
    end
  end)

  it("shares one run among concurrent callers", function()
    if not live.is_concurrent then return pending "needs a concurrent loop" end
    local text, before = "SELECT hex(randomblob(16))", queries()
    for period = 1, 3 do
      local tasks, began = {}, core.now()
      for i = 1, 20 do
        tasks[i] = dqlite.spawn(function() return pool:fetchval(text, {}, MINUTE) end)
      end
      for _, task in ipairs(tasks) do assert(task:wait()) end
      local runs = queries() - before -- a pause of the machine permits one more each second
      assert.is_true(runs >= 1 and runs <= 1 + core.now() - began, period)
      before = queries()
      live.advance_clock(61)
    end
  end)

  it("does not fail because the caller whose run it shares times out", function()
    if not live.is_concurrent then return pending "needs a concurrent loop" end
    assert(pool:fetchval("SELECT 1", MINUTE))
    local held, tasks = {}, {}
    for i = 1, pool:stats().max_size do held[i] = assert(pool:acquire()) end
    for i, timeout in ipairs { 0.05, 0.01, 3600 } do
      local opts = dqlite.options { max_age = 3600, timeout = timeout }
      tasks[i] = dqlite.spawn(function() return pool:fetchval("SELECT 2", opts) end)
    end
    for i = 1, 2 do assert.is_nil((tasks[i]:wait())) end
    for _, conn in ipairs(held) do conn:release() end
    assert.equal(2, tasks[3]:wait())
  end)

  it("counts `stale` from the last run if the query reads the clock", function()
    local opts = dqlite.options { max_age = 60, stale = 600 }
    assert(pool:fetchval("SELECT 1", {}, opts))
    assert(pool:fetchval("SELECT date()", {}, opts))
    live.advance_clock(601)
    assert(pool:fetchval("SELECT time()", {}, opts))
    live.advance_clock(61)
    pool.cache.dedicated:close()
    finally(function() pool.cluster.reach = nil end)
    function pool.cluster.reach()
      return nil, require "dqlite.error".new { kind = "no_leader", message = "none", fatal = true }
    end
    assert.equal(1, pool:fetchval("SELECT 1", {}, opts))
    assert(pool:fetchval("SELECT time()", {}, opts))
    live.fails("no_leader", pool:fetchval("SELECT date()", {}, opts))
    pool:close()
    if live.is_concurrent then dqlite.sleep(1) end -- the probe must end before the clock is reset
  end)

  it("is not run again for a dictionary, which tracks expiry itself", function()
    local dict = pool:dict("d", { max_age = 60 })
    assert(dict:set("a", 1, 3600))
    local before = queries()
    for _ = 1, 3 do
      assert.equal(1, dict:get "a")
      live.advance_clock(61)
    end
    assert.equal(before + 1, queries())
  end)

  it("is not run again for an idle watch", function()
    if not live.is_concurrent then return pending "needs a concurrent loop" end
    local next_rows = pool:watch("SELECT a FROM t", {}, { interval = 0.01 })
    assert(next_rows())
    local task = dqlite.spawn(next_rows)
    while not pool.cache.version.catalog do dqlite.sleep(0.01) end
    local before, began = queries(), core.now()
    while pool.cache.checked_at < began + 0.05 do dqlite.sleep(0.01) end
    assert.equal(before, queries())
    pool:close()
    assert.is_nil(task:wait())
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
    local where, stale = server.address, dqlite.options { max_age = 1, stale = live.FOREVER }
    assert(pool:fetchone("SELECT a FROM t", LONG))
    assert.equal("one", pool:fetchval("SELECT b FROM t WHERE a = 1", {}, LONG))
    local function reach() return nil, require "dqlite.error".new { kind = "no_leader",
      message = "none", fatal = true, retryable = true } end
    pool.cache:invalidate()
    pool.cache.dedicated:close()
    pool.cluster.reach = reach
    assert.equal("one", pool:fetchval("SELECT b FROM t WHERE a = 1", stale))
    spoil(pool:fetchone("SELECT a FROM t", stale))
    assert.same({ a = 1 }, pool:fetchone("SELECT a FROM t", stale))
    live.fails("no_leader", pool:fetchval("SELECT b FROM t WHERE a = 1",
      dqlite.options { max_age = 1 }))
    pool.cluster.reach = nil
    assert.equal("one", pool:fetchval("SELECT b FROM t WHERE a = 1",
      dqlite.options { max_age = 1 }), where)
  end)

  it("raises for a write, without running it", function()
    assert.matches("writes nothing",
      live.raises(function() pool:fetchval("DELETE FROM t RETURNING a", {}, LONG) end))
    assert.matches("fetch calls", live.raises(function() pool:execute("SELECT 1", {}, LONG) end))
    assert.equal(2, pool:fetchval "SELECT count(*) FROM t")
  end)

  it("returns the error of an invalid statement", function()
    assert.matches("syntax error", live.fails("sql", pool:fetch("SELEC 1", {}, LONG)).message)
    live.fails("value", pool:fetch("", {}, LONG))
  end)

  it("does not serve a result for keys that only resemble those of its parameters", function()
    local text, cached = "SELECT :a || :b", dqlite.options { max_age = 3600 }
    assert.equal("xy", pool:fetchval(text, { a = "", b = "xy" }, cached))
    live.fails("value", pool:fetchval(text, { ["a=0:\1b"] = "xy" }, cached))
  end)

  it("raises for invalid options", function()
    local aged = dqlite.options { max_age = 1 }
    assert.matches("max_age", live.raises(function() pool:execute("DELETE FROM t", {}, aged) end))
    assert.matches("max_age", live.raises(function() other:fetchval("SELECT 1", {}, aged) end))
    assert.matches("'stale'",
      live.raises(function() pool:fetchval("SELECT 1", dqlite.options { stale = 1 }) end))
    assert.matches("unknown option 'maxage'",
      live.raises(function() dqlite.options { max_age = 1, maxage = 1 } end))
  end)
end)
