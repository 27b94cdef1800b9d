-- Texts of several statements. docs/internals/server-hazards.md: a request has one statement, and
-- nothing after a `;` may be dropped.

local cluster = require "spec.support.cluster"
local live = require "spec.support.live"
local paths = require "spec.support.paths"

live.each("script", function(server)
  local conn, other

  before_each(function()
    conn, other = server:connect(), server:connect { busy_timeout = 0 }
    assert(conn:execute "CREATE TABLE t (a UNIQUE)")
  end)

  local function assert_left(expected)
    assert.is_false(conn:in_transaction())
    assert.same(expected, other:fetchcol "SELECT a FROM t ORDER BY rowid")
    assert(other:execute "UPDATE t SET a = a")
    live.usable(conn)
  end

  it("runs every statement and returns their number", function()
    assert.equal(4, conn:script [[
      CREATE TABLE u (b);
      INSERT INTO t VALUES (1), (2); -- and
      /* then; */ SELECT a FROM t;;
      DELETE FROM t WHERE a = 1]])
    assert_left { 2 }
    assert.equal(1, conn:script "INSERT INTO t VALUES (3)")
    assert.equal(1, conn:script ";; INSERT INTO t VALUES (4) ; -- done\n ;")
    assert_left { 2, 3, 4 }
  end)

  it("splits statements as SQLite does", function()
    assert.equal(7, conn:script [==[
      INSERT INTO t VALUES ('a;b');
      INSERT INTO t SELECT "c;d' ;" FROM (SELECT 'c;d'' ;' AS "c;d' ;");
      CREATE TABLE [x;y] (a);
      CREATE TABLE `z;` (a);
      CREATE TRIGGER g AFTER INSERT ON [x;y] BEGIN
        INSERT INTO t VALUES (CASE NEW.a WHEN 1 THEN 'one;' ELSE 'more' END); -- ;
        INSERT INTO `z;` VALUES (1);
      END;
      /* ; */ INSERT INTO [x;y] VALUES (1) /* ; */;
      INSERT INTO t SELECT 'it''s;' -- ;]==])
    assert_left { "a;b", "c;d' ;", "one;", "it's;" }
  end)

  it("may be long", function()
    local list = {}
    for i = 1, 2000 do list[i] = ("INSERT INTO t VALUES (%d); -- %s"):format(i, ("x"):rep(100)) end
    assert.equal(2002, conn:script("BEGIN;" .. table.concat(list, "\n") .. "\nCOMMIT"))
    assert.equal(2000 * 2001 / 2, other:fetchval "SELECT sum(a) FROM t")
  end)

  it("stops at the first failure, and the error has its position", function()
    local err = live.fails("constraint", conn:script [[
      INSERT INTO t VALUES (1);
      INSERT INTO t VALUES (2);
      INSERT INTO t VALUES (1);
      INSERT INTO t VALUES (3)]])
    assert.equal(3, err.index)
    assert.equal("INSERT INTO t VALUES (1)", err.sql)
    assert_left { 1, 2 }
    err = live.fails("sql", conn:script "SELECT 1; nonsense; DELETE FROM t")
    assert.equal(2, err.index)
    assert.equal("nonsense", err.sql)
    assert_left { 1, 2 }
  end)

  describe("rolls back a transaction", function()
    it("that it has begun", function()
      for _, sql in ipairs {
        "BEGIN; INSERT INTO t VALUES (1); SELECT nobody; COMMIT",
        "BEGIN IMMEDIATE; INSERT INTO t VALUES (1); INSERT INTO t VALUES (1)",
        "SAVEPOINT a; INSERT INTO t VALUES (1); SAVEPOINT b; SELECT nobody",
        "BEGIN; SAVEPOINT a; RELEASE a; INSERT INTO t VALUES (1); SELECT nobody",
        "BEGIN; INSERT INTO t VALUES (1); COMMIT; BEGIN; DELETE FROM t; SELECT nobody",
      } do
        assert(conn:execute "DELETE FROM t")
        assert.is_nil((conn:script(sql)))
        if not (sql:find "COMMIT" or sql:find "RELEASE") then assert(conn:rollback()) end
        assert_left(sql:match "COMMIT; BEGIN" and { 1 } or {})
      end
    end)

    it("that a failure has ended already", function()
      local err = live.fails("constraint", conn:script [[
        BEGIN; INSERT INTO t VALUES (1); INSERT OR ROLLBACK INTO t VALUES (1);
        INSERT INTO t VALUES (2); COMMIT]])
      assert.equal(3, err.index)
      assert_left {}
    end)

    it("whose COMMIT failed", function()
      assert(conn:script [[CREATE TABLE p (id INTEGER PRIMARY KEY);
        CREATE TABLE c (p REFERENCES p DEFERRABLE INITIALLY DEFERRED)]])
      local err = live.fails("constraint", conn:script [[
        BEGIN; INSERT INTO t VALUES (1); INSERT INTO c VALUES (1); COMMIT]])
      assert.equal(787, err.code)
      assert_left {}
    end)

    it("but not one that was open before", function()
      assert(conn:begin { on_error = "commit" })
      assert(conn:execute "INSERT INTO t VALUES (1)")
      live.fails("sql", conn:script "INSERT INTO t VALUES (2); SELECT nobody")
      assert.is_true(conn:in_transaction())
      assert(conn:execute "COMMIT")
      assert_left { 1, 2 }
    end)

    it("nor one that it left open on purpose", function()
      assert(conn:script "BEGIN; INSERT INTO t VALUES (1)")
      assert.is_true(conn:in_transaction())
      assert.equal(0, other:fetchval "SELECT count(*) FROM t")
      assert(conn:script "INSERT INTO t VALUES (2); COMMIT")
      assert_left { 1, 2 }
    end)
  end)

  describe("in transaction()", function()
    it("is part of it, and lets it fail", function()
      assert(conn:transaction(function()
        return conn:script "INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)"
      end))
      live.fails("sql", conn:transaction(function()
        conn:script "INSERT INTO t VALUES (3); SELECT nobody"
        return true
      end))
      assert_left { 1, 2 }
    end)

    it("may use its own savepoints", function()
      assert(conn:transaction(function()
        return conn:script [[SAVEPOINT a; INSERT INTO t VALUES (1); ROLLBACK TO a;
          INSERT INTO t VALUES (2); RELEASE a]]
      end))
      assert_left { 2 }
    end)

    it("raises for transaction control before anything is run", function()
      assert(conn:transaction(function()
        for _, word in ipairs { "COMMIT", "ROLLBACK", "BEGIN", "END" } do
          local sql = "INSERT INTO t VALUES (1); " .. word
          assert.matches("transaction%(%)", live.raises(function() conn:script(sql) end))
        end
        assert.equal(0, conn:fetchval "SELECT count(*) FROM t")
        return true
      end))
      assert_left {}
    end)
  end)

  describe("runs nothing", function()
    local function refused(kind, index, sql)
      local err = live.fails(kind, conn:script(sql))
      assert.equal(index, err.index)
      assert_left {}
    end

    it("if a statement is one that no server may get", function()
      refused("unsupported", 2, "INSERT INTO t VALUES (1); PRAGMA journal_mode = DELETE")
      refused("unsupported", 3, "INSERT INTO t VALUES (1); SELECT 1; ATTACH 'x' AS y;")
    end)

    it("if a statement has parameters", function()
      refused("value", 2, "INSERT INTO t VALUES (1); INSERT INTO t VALUES (?)")
      refused("value", 1, "INSERT INTO t VALUES (:a)")
    end)

    it("if the text contains a NUL", function()
      assert.is_nil((conn:script "INSERT INTO t VALUES (1); SELECT '\0'"))
      assert_left {}
    end)

    it("if the text is empty", function()
      for _, sql in ipairs { "", "  ", ";;", "-- nothing", "/* nothing" } do
        live.fails("value", conn:script(sql))
      end
      assert_left {}
    end)

    it("if there is no text, which raises", function()
      live.raises(function() conn:script() end)
      live.raises(function() conn:script { "SELECT 1" } end)
      live.raises(function() conn:script("SELECT 1", { tymeout = 1 }) end)
      assert_left {}
    end)
  end)

  it("waits up to busy_timeout for the lock", function()
    assert(other:execute "BEGIN IMMEDIATE")
    local opts, pauses = live.counting_pauses()
    local err = live.fails("busy",
      server:connect(opts):script "SELECT 1; INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)")
    assert.same({ 2, live.PAUSES }, { err.index, pauses() })
    assert(other:execute "ROLLBACK")
    assert_left {}
  end)

  it("accepts several statements, which every other call refuses", function()
    local two = "INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)"
    paths.each(function(path)
      if path.method == "script" then return end
      for _, text in ipairs { two, "SELECT 1; SELECT 2" } do
        assert.matches("script", live.fails("value", path.run(conn, text)).message)
      end
    end)
    assert_left {}
  end)
end)

describe("a text of 50,000 statements, which would crash a server", function()
  after_each(cluster.stop_all)

  it("is refused by all calls except script, which sends them one by one", function()
    local node = cluster.start_one()
    local conn = node:connect()
    local many = ("SELECT 1;"):rep(50000)
    live.fails("value", conn:execute(many))
    live.fails("value", conn:fetch(many))
    live.fails("value", conn:pipeline { { many } })
    assert.equal(10000, conn:script(many:sub(1, #many / 5), { timeout = live.FOREVER }))
    conn:close()
    node:assert_lives()
  end)
end)
