-- dqlite.options, and request data that tries to become another parameter or an option.
local coroutines = require "dqlite.util.coroutine"
local dqlite = require "dqlite"
local live = require "spec.support.live"

local unpack = table.unpack or rawget(_G, "unpack")

local ONE, TWO, THREE = "SELECT ? AS v", "SELECT ? || ? AS v", "SELECT ? || ? || ? AS v"
local NAMED = "SELECT :a || :b AS v"
local OPTIONS = dqlite.options { null = "none" }

local function raises(text, fn, ...)
  local ok, err = coroutines.pcall(fn, ...)
  assert.is_false(ok)
  assert.matches(text, tostring(err), 1, true)
end

live.each("the options of a call", function(server)
  local conn, pool

  before_each(function()
    conn = server:connect()
    pool = assert(dqlite.create_pool(server.address, server:options { max_size = 1 }))
  end)
  after_each(function() pool:close() end)

  -- Runs the call in several coroutines at once, so that the last one finds no free connection.
  local function saturated(...)
    local args, tasks, last = { n = select("#", ...), ... }, {}, nil
    for i = 1, 4 do
      tasks[i] = dqlite.spawn(function()
        if i < 4 then return assert.is_nil(pool:fetchval "SELECT NULL") end
        return { coroutines.pcall(pool.fetchone, pool, unpack(args, 1, args.n)) }
      end)
    end
    for _, task in ipairs(tasks) do last = task:wait() end
    if not last[1] then error(last[2], 0) end
    return last[2], last[3]
  end

  for name, route in pairs {
    connection = function(...) return conn:fetchone(...) end,
    prepared = function(text, ...) return assert(conn:prepare(text)):fetchone(...) end,
    rows = function(...) return conn:rows(...)() end,
    pool = function(...) return pool:fetchone(...) end,
    strict = function(...) return pool:strict():fetchone(...) end,
    saturated = live.is_concurrent and saturated or nil,
  } do
    local function value(...)
      local row, err = route(...)
      return (row or error(tostring(err))).v
    end

    it("follow any form of parameters: " .. name, function()
      assert.equal("none", value("SELECT NULL AS v", OPTIONS))
      assert.equal("none", value(ONE, nil, OPTIONS))
      assert.equal("none", value(THREE, { n = 3 }, OPTIONS))
      for _, text in ipairs { TWO, NAMED } do
        assert.equal("none", value(text, { "a", dqlite.null }, OPTIONS))
        assert.equal("a0", value(text, { "a", false }, OPTIONS))
        assert.equal("ab", value(text, { "a", "b" }, OPTIONS))
      end
      assert.equal("ab", value(NAMED, { a = "a", b = "b" }, OPTIONS))
      assert.is_nil(value(ONE, nil))
    end)

    it("may follow a nil that stands for omitted parameters: " .. name, function()
      assert.equal(1, value("SELECT 1 AS v", nil))
      assert.equal(1, value("SELECT 1 AS v", nil, nil))
      assert.equal("none", value("SELECT NULL AS v", nil, OPTIONS))
      raises("1 value was given", value, "SELECT 1 AS v", false, OPTIONS)
      raises("dqlite.options", value, "SELECT 1 AS v", nil, { null = "none" })
    end)

    it("are never taken for parameters: " .. name, function()
      raises("no value for ':null'", value, "SELECT :null AS v", OPTIONS)
      raises("1 value was given", value, TWO, "a", OPTIONS)
      raises("must be the last argument", value, ONE, OPTIONS, 1)
    end)

    it("cannot come from request data: " .. name, function()
      for _, text in ipairs { TWO, NAMED } do
        raises("dqlite.options", value, text, { "a", "b" }, nil)
        raises("dqlite.options", value, text, { "a", "b" }, { max_age = 1 })
        raises("dqlite.options", value, text, { "a", "b" }, { __metatable = "dqlite.options" })
        raises("dqlite.options", value, text, { "a", "b" }, nil, OPTIONS)
        raises("dqlite.options", value, text, "a", { max_age = 1 })
        raises("not an SQL value", value, text, { { "a", "b" }, "c" })
        assert.has_error(function() value(text, { "a", nil }) end)
      end
      assert.equal("none", value(TWO, { "a", nil, n = 2 }, OPTIONS))
      raises("without its prefix", value, NAMED, { a = "a", b = "b", [":b"] = "c" })
      raises("only dqlite.options", value, THREE, { "a", "b", "c" }, nil, nil)
      raises("only dqlite.options", value, THREE, { "a", "b", "c" }, { max_age = 1 }, nil)
    end)

    it("are never a plain table, but may be nil where that is no value: " .. name, function()
      raises("only dqlite.options", value, ONE, { dqlite.null }, { null = "none" })
      raises("only dqlite.options", value, ONE, 1, { null = "none" })
      raises("only dqlite.options", value, THREE, { "a", "b", "c" }, { null = "none" })
      assert.equal("abc", value(THREE, { "a", "b", "c" }, nil))
    end)

    it("never follow parameters that are passed one by one: " .. name, function()
      local advice = "write (sql, { a, b }) instead of (sql, a, b)"
      assert(conn:execute "CREATE TABLE t (a, b)")
      for _ = 1, 2 do -- the second time, the statement is cached
        for _, text in ipairs { TWO, NAMED } do
          raises(advice, value, text, "a", "b")
          raises(advice, value, text, "a", nil)
          raises(advice, value, text, nil, nil)
          raises(advice, value, text, "a", "b", OPTIONS)
          assert.equal("ab", value(text, { "a", "b" }))
        end
        raises(advice, value, THREE, "a", nil, "c")
        raises(advice, value, ONE, "a", "b")
        assert.has_error(function() value(ONE, "a", nil) end)
        raises(advice, value, "INSERT OR FAIL INTO t VALUES (?, ?) RETURNING 1 AS v", 1, 2)
        assert.equal("a", value(ONE, "a"))
      end
    end)
  end

  it("reach the pool's cache after omitted parameters", function()
    local cached = dqlite.options { max_age = 600 }
    local text = "SELECT hex(randomblob(16))"
    assert.same(assert(pool:fetch(text, cached)), pool:fetch(text, nil, cached))
  end)

  it("say where an option of a transaction belongs", function()
    for name, value in pairs { mode = "read", on_error = "commit", retries = 1 } do
      local opts = { [name] = value }
      raises("in a plain table", dqlite.options, opts)
      assert.is_true(pool:transaction(function() return true end, opts))
    end
    for name, value in pairs { timeout = 600, retries = 1, idempotent = true } do
      local opts = { [name] = value }
      raises(name .. "' applies only to pool:transaction", conn.transaction, conn, error, opts)
      assert.is_true(pool:transaction(function() return true end, opts))
    end
    raises("unknown option 'tls.mode'", dqlite.connect, server.address, { tls = { mode = "on" } })
  end)

  it("are validated and copied when they are created", function()
    raises("unknown option 'timeuot'", dqlite.options, { timeuot = 1 })
    raises("option 'timeout' must be", dqlite.options, { timeout = -1 })
    raises("option 'max_age' must be", dqlite.options, { max_age = "1" })
    raises("must be a table", dqlite.options)
    local given = { null = 1 }
    local opts = dqlite.options(given)
    given.null = 2
    assert.equal(1, conn:fetchval("SELECT NULL", opts))
    raises("applies only to a pool", conn.fetch, conn, ONE, 1, dqlite.options { max_age = 1 })
  end)

  it("apply to statements that need a preflight, and to methods with a fixed signature", function()
    assert(pool:script("CREATE TABLE t (a, b)", OPTIONS))
    assert(pool:executemany("INSERT INTO t VALUES (?, ?)", { { 1, 2 } }, OPTIONS))
    assert(pool:execute("INSERT OR FAIL INTO t VALUES (?, ?)", { 1, dqlite.null }, OPTIONS))
    assert(conn:execute("BEGIN", OPTIONS))
    assert(conn:execute("COMMIT", OPTIONS))
    assert.same({ 2, "none" }, conn:fetchcol("SELECT b FROM t", OPTIONS))
  end)

  it("select the same cached result for both forms of parameters", function()
    local cached = dqlite.options { max_age = 3600 }
    local text = "SELECT ?, hex(randomblob(16))"
    assert.same(assert(pool:fetchone(text, "a", cached)), pool:fetchone(text, { "a" }, cached))
    assert.equal("ab", pool:watch(TWO, { "a", "b" })()[1].v)
  end)

  it("are told from request data by LuaSQL", function()
    local env = require "dqlite.luasql".dqlite()
    local luasql = assert(env:connect(server.address, server:options {}))
    raises("dqlite.options", luasql.execute, luasql, TWO, { "a", "b" }, nil)
    local cursor = assert(luasql:execute(TWO, "a", "b", dqlite.options { timeout = 60 }))
    assert.equal("ab", cursor:fetch())
    cursor:close()
    luasql:close()
  end)

  it("do not exist in lsqlite3, where only a lone table holds all parameters", function()
    local sqlite3 = require "dqlite.lsqlite3"
    sqlite3.configure(server.address, live.patient())
    local db = sqlite3.open(server.database)
    finally(function() db:close() end)
    for _, rows in ipairs { db.rows, db.nrows, db.urows } do
      raises("a table cannot be bound", rows, db, TWO, { "a", "b" }, "c")
      raises("a table cannot be bound", rows, db, NAMED, { a = "a", b = "b" }, nil)
      raises("takes no dqlite.options", rows, db, ONE, OPTIONS)
    end
    assert.equal("ab", db:urows(TWO, { "a", "b" })())
    assert.equal("ann", db:urows("SELECT @user", { "from a request", user = "ann" })())
  end)

  it("follow a pipeline, whose entries name a table of several parameters", function()
    for _, db in ipairs { conn, pool } do
      raises("params = { a, b }", db.pipeline, db, { { TWO, { "a", "b" }, nil } })
      raises("params = { a, b }", db.pipeline, db, { { NAMED, { a = "a", b = "b" } } })
      raises("not both", db.pipeline, db, { { ONE, 1, params = { 1 } } })
      raises("must be a table", db.pipeline, db, { { ONE, params = 1 } })
      live.fails("value", db:pipeline { { "SELECT 1", params = { 1 } } })
      assert.same({ { { v = "ab" } }, { { v = "none" } } },
        db:pipeline({ { TWO, params = { "a", "b" } }, { ONE, { n = 1 } } }, OPTIONS))
    end
  end)
end)
