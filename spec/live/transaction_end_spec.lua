-- Transactions that the server ends by itself, or refuses to end
-- (docs/internals/server-hazards.md, "Transactions and writes"). The statements after that must
-- not be committed one by one.

local live = require "spec.support.live"
local paths = require "spec.support.paths".all

live.each("a transaction", function(server)
  local conn, other

  before_each(function()
    conn, other = server:connect(), server:connect { busy_timeout = 0 }
    assert(conn:execute "CREATE TABLE t (a INTEGER UNIQUE)")
    assert(conn:execute "INSERT INTO t VALUES (100), (101)")
  end)

  local function insert(value)
    return conn:execute("INSERT INTO t VALUES (?)", value)
  end

  -- Checks the rows of t, except the first two, as other connections see them, and that no lock is
  -- left.
  local function assert_left(expected)
    assert.is_false(conn:in_transaction())
    assert.same(expected, other:fetchcol "SELECT a FROM t WHERE a < 100 ORDER BY a")
    assert(other:execute "UPDATE t SET a = a")
    assert(insert(99)) -- in autocommit again
    assert(conn:execute "DELETE FROM t WHERE a = 99")
  end

  local function foreign_key()
    assert(conn:execute "CREATE TABLE parent (id INTEGER PRIMARY KEY)")
    assert(conn:execute [[CREATE TABLE child (
      parent INTEGER REFERENCES parent DEFERRABLE INITIALLY DEFERRED)]])
  end

  local function orphan()
    assert(insert(1))
    return assert(conn:execute "INSERT INTO child VALUES (7)")
  end

  describe("whose COMMIT fails on a deferred foreign key", function()
    before_each(foreign_key)

    it("is rolled back by transaction()", function()
      local err = live.fails("constraint", conn:transaction(orphan))
      assert.equal(787, err.code)
      assert.is_false(err.ambiguous)
      assert_left {}
    end)

    it("is rolled back by transaction(), also with on_error = commit", function()
      live.fails("constraint", conn:transaction(orphan, { on_error = "commit" }))
      assert_left {}
    end)

    it("is rolled back if a nested transaction caused the violation", function()
      live.fails("constraint", conn:transaction(function()
        assert(conn:transaction(orphan))
        return true
      end))
      assert_left {}
    end)

    it("can be rolled back by its handle", function()
      local tx = assert(conn:begin())
      orphan()
      for _ = 1, 2 do
        assert.equal(787, live.fails("constraint", tx:commit()).code)
        assert.is_true(conn:in_transaction())
        live.fails("busy", other:execute "BEGIN IMMEDIATE")
      end
      assert(tx:rollback())
      assert_left {}
    end)

    it("can be repaired and committed with its handle", function()
      local tx = assert(conn:begin())
      orphan()
      live.fails("constraint", tx:commit())
      assert(conn:execute "INSERT INTO parent VALUES (7)")
      assert(tx:commit())
      assert.equal(1, other:fetchval "SELECT count(*) FROM child")
      assert_left { 1 }
    end)

    it("can be repaired or rolled back, with methods and with SQL", function()
      for i, verb in ipairs { "commit", "COMMIT", "rollback", "ROLLBACK" } do
        assert(conn:execute "BEGIN")
        assert(insert(i))
        assert(conn:execute("INSERT INTO child VALUES (?)", i))
        live.fails("constraint", conn:commit())
        live.fails("constraint", conn:execute "COMMIT")
        assert.is_true(conn:in_transaction())
        assert(conn:execute("INSERT INTO parent VALUES (?)", i))
        assert(verb == verb:lower() and conn[verb](conn) or conn:execute(verb))
      end
      assert_left { 1, 2 }
    end)
  end)

  -- Each of these statements fails and ends the whole transaction.
  local ENDS = {
    { "INSERT OR ROLLBACK", "INSERT OR ROLLBACK INTO t VALUES (100)" },
    { "UPDATE OR ROLLBACK", "UPDATE OR ROLLBACK t SET a = 100 WHERE a = 101" },
    { "a trigger with RAISE(ROLLBACK)", "INSERT INTO guarded VALUES (1)" },
    { "a trigger of a view", "DELETE FROM v" },
    { "ON CONFLICT ROLLBACK of a table", "INSERT INTO strict_t VALUES (1)" },
  }

  local function prepare_ends()
    assert(conn:script [[
      CREATE TABLE guarded (a);
      CREATE TRIGGER guard BEFORE INSERT ON guarded BEGIN SELECT RAISE(ROLLBACK, 'never'); END;
      CREATE VIEW v AS SELECT 1 AS a;
      CREATE TRIGGER view_guard INSTEAD OF DELETE ON v BEGIN SELECT RAISE(ROLLBACK, 'never'); END;
      CREATE TABLE strict_t (a UNIQUE ON CONFLICT ROLLBACK);
      INSERT INTO strict_t VALUES (1)]])
  end

  for _, case in ipairs(ENDS) do
    local sql = case[2]

    describe("that is ended by " .. case[1], function()
      before_each(prepare_ends)

      it("refuses further statements", function()
        local first, later
        local answer, err = conn:transaction(function()
          assert(insert(1))
          first = live.fails("constraint", conn:execute(sql))
          later = live.fails("sql", insert(2))
          live.fails("sql", insert(3))
          return true
        end)
        assert.is_nil(answer)
        assert.equal(first, err)
        assert.matches("ended the transaction", later.message)
        assert_left {}
      end)

      it("is not committed with on_error = commit either", function()
        local err = live.fails("sql", conn:transaction(function()
          assert(insert(1))
          live.fails("constraint", conn:execute(sql))
          insert(2)
          return true
        end, { on_error = "commit" }))
        assert.matches("ended the transaction", err.message)
        assert_left {}
      end)

      it("refuses further statements on every path", function()
        for _, path in ipairs(paths) do
          live.fails("constraint", conn:transaction(function()
            assert(insert(1))
            live.fails("constraint", conn:execute(sql))
            assert.is_nil((path.run(conn, "INSERT INTO t VALUES (2)")), path.name)
            assert.is_nil((path.run(conn, "INSERT INTO t VALUES (3) RETURNING a")), path.name)
            return true
          end, { mode = "deferred" }))
          assert_left {}
        end
      end)

      it("ends the outer transactions, too", function()
        local err
        local answer, outer = conn:transaction(function()
          assert(insert(1))
          err = live.fails("constraint", conn:transaction(function()
            assert(insert(2))
            conn:execute(sql)
            insert(3)
            return true
          end))
          live.fails("sql", insert(4))
          live.fails("sql", conn:transaction(function() return insert(5) end))
          return true
        end)
        assert.is_nil(answer)
        assert.is_table(err)
        assert.matches("ended the transaction", outer.message)
        assert_left {}
      end)

      it("ends an outer transaction, too, that has no further statements", function()
        local err = live.fails("sql", conn:transaction(function()
          assert(insert(1))
          live.fails("constraint", conn:transaction(function()
            conn:execute(sql)
            return true
          end))
          return true
        end))
        assert.matches("ended the transaction", err.message)
        assert_left {}
      end)

      it("refuses further statements with a handle", function()
        local tx = assert(conn:begin())
        assert(insert(1))
        live.fails("constraint", conn:execute(sql))
        live.fails("sql", insert(2))
        live.fails("sql", conn:executemany("INSERT INTO t VALUES (?)", { { 3 }, { 4 } }))
        live.fails("sql", tx:commit())
        assert_left {}
      end)

      it("can be rolled back with a handle", function()
        local tx = assert(conn:begin())
        assert(insert(1))
        live.fails("constraint", conn:execute(sql))
        assert(tx:rollback())
        assert_left {}
      end)

      it("does not affect the next transaction", function()
        for i = 1, 3 do
          live.fails("constraint", conn:transaction(function() return conn:execute(sql) end))
          assert(conn:transaction(function() return insert(i) end))
        end
        assert_left { 1, 2, 3 }
      end)
    end)
  end

  it("continues after a failure that did not end it", function()
    assert(conn:transaction(function()
      assert(insert(1))
      live.fails("constraint", conn:execute "INSERT INTO t VALUES (100)")
      live.fails("constraint", conn:execute "INSERT OR FAIL INTO t VALUES (2), (100), (3)")
      live.fails("constraint", conn:execute "INSERT OR ABORT INTO t VALUES (3), (100)")
      return insert(4)
    end, { on_error = "commit" }))
    assert_left { 1, 2, 4 }
  end)
end)
