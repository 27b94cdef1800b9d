-- pool:strict and conn:strict: the calls of both, which raise their errors as a text with a line.
local dqlite = require "dqlite"
local live = require "spec.support.live"
local watchdog = require "spec.support.watchdog"

live.each("a strict object", function(server)
  local pool, db

  before_each(function()
    pool = assert(dqlite.create_pool(server.address, server:options()))
    db = pool:strict()
    db:execute "CREATE TABLE t (a UNIQUE)"
    db:execute "INSERT INTO t VALUES (1), (2)"
  end)
  after_each(function() pool:close(0) end)

  local function line() return debug.getinfo(2, "l").currentline end

  -- Asserts that the function raises a text with this line, and that its error has this kind.
  local function raises(number, kind, fn, ...)
    local ok, raised = pcall(fn, ...)
    assert.is_false(ok)
    assert.matches(("^%%S+strict_spec.lua:%d: %s: "):format(number, kind), raised)
    assert.equal(kind, dqlite.error_behind(raised).kind)
  end

  it("returns what a pool and a connection return", function()
    assert.same({ { a = 1 }, { a = 2 } }, db:fetch "SELECT a FROM t")
    assert.is_nil(db:fetchone "SELECT a FROM t WHERE a = 3")
    assert.equal(1, db:execute("DELETE FROM t WHERE a = ?", 2).rows_affected)
    assert.is_true(db:transaction(function() end))
    assert.same({ "x", 1 }, { db:transaction(function(conn)
      return "x", conn:fetchval "SELECT a FROM t"
    end) })
    local conn, found = db:acquire(), {}
    for row in conn:rows "SELECT a FROM t" do found[#found + 1] = row.a end
    assert.same({ 1 }, found)
    assert.equal(5, conn:prepare("SELECT ?"):fetchval(5))
    local tx = conn:begin()
    conn:execute "DELETE FROM t"
    tx:rollback()
    conn:release()
    assert.equal(1, db:with(function(each) return each:fetchval "SELECT a FROM t" end))
    assert.same({ value = 1, repeated = false }, db:once("id", function(each)
      return each:fetchval "SELECT a FROM t"
    end))
  end)

  it("raises errors with the line of the call", function()
    raises(line(), "sql", function() db:execute "INSERT INTO missing VALUES (1)" end)
    raises(line(), "constraint", function() db:execute "INSERT INTO t VALUES (1)" end)
    local conn = db:acquire()
    raises(line(), "sql", function() conn:rows "SELECT a FROM missing" end)
    local late = [[WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 9000)
      SELECT abs(-9223372036854775807 - (i = 9000)) AS a FROM n]]
    local count = 0
    raises(line() + 1, "sql", function()
      for _ in conn:rows(late) do count = count + 1 end
    end)
    assert.is_true(count > 0)
    conn:release()
  end)

  it("raises those of a transaction with the line inside of it, and rolls back", function()
    local number = line() + 3
    raises(number, "constraint", db.transaction, db, function(conn)
      conn:execute "DELETE FROM t WHERE a = 1"
      conn:execute "INSERT INTO t VALUES (2)"
    end)
    assert.equal(2, db:fetchval "SELECT count(*) FROM t")
  end)

  it("leaves what the program raises as it is", function()
    local own = {}
    for _, call in ipairs { "transaction", "with" } do
      assert.equal(own, select(2, pcall(db[call], db, function() error(own) end)))
    end
    assert.is_nil(dqlite.error_behind(own))
    assert.is_nil(dqlite.error_behind "own")
    assert.is_nil(dqlite.error_behind(nil))
  end)

  it("can be migrated, and raises if a migration fails", function()
    local list = { "CREATE TABLE u (a)",
      { name = "b", function(conn) conn:execute "DROP TABLE u" end } }
    assert.equal(2, dqlite.migrate(db, list, { baseline = "none" }))
    list[3] = "DROP TABLE missing"
    raises(line(), "sql", function() dqlite.migrate(db, list) end)
    list[3] = { name = "c", function(conn) return #conn:fetch "SELECT a FROM missing" end }
    raises(line(), "sql", function() dqlite.migrate(db, list) end)
    list[3] = { name = "c", function() return false, "no" end }
    assert.same({ false, "no" }, { pcall(dqlite.migrate, db, list) })
    assert.equal(2, db:fetchval "PRAGMA user_version")
  end)

  it("can store sessions and certificates, whose errors are still returned", function()
    local sessions = require "resty.dqlite.session".new { pool = db }
    local certificates = assert(require "resty.dqlite.acme".new { pool = db })
    assert.is_true((sessions:set("name", "key", "data", 600, 0, "old", 1)))
    assert.is_nil(certificates:set("key", "data"))
    db:close(0)
    assert.matches("closed", (select(2, sessions:get("name", "key"))))
    assert.matches("closed", certificates:set("key", "data"))
  end)

  it("raises if a lock times out, unless it was asked whether the lock is free", function()
    local held, BRIEFLY = db:lock "a", { timeout = 0.001 }
    raises(line(), "timeout", function() db:lock("a", BRIEFLY) end)
    raises(line(), "timeout", function() db:lock("a", error, BRIEFLY) end)
    raises(line(), "timeout", function() db:lock("a", BRIEFLY, error) end)
    assert.same({ nil, "timeout" }, { db:lock("a", error, { timeout = 0 }) })
    held:unlock()
    assert.same({ nil, "timeout" }, { db:lock("a", function() return nil, "timeout" end) })
  end)

  it("raises if a lock is lost", function()
    local held = db:lock "a"
    assert.same({ nil, "lost" }, { held:transaction(function() return nil, "lost" end) })
    for _, text in ipairs { "DELETE FROM dqlite_dict", "DROP TABLE dqlite_dict" } do
      db:execute(text)
      raises(line(), "lost", function() held:renew() end)
      raises(line(), "lost", function() held:transaction(error) end)
    end
  end)

  it("can be used with dqlite.retry", function()
    local tries = 0
    assert.equal(3, dqlite.retry(function()
      tries = tries + 1
      if tries < 3 then
        db:transaction(function()
          return nil, require "dqlite.error".new { kind = "busy", message = "", retryable = true }
        end, { retries = 0 })
      end
      return tries
    end, { timeout = watchdog.SECONDS }))
  end)
end)
