-- Statements that the node interrupts while an extension is running SQL and ignoring its errors.
-- spec/support/tiny.c describes `tally` and `tallies`.
-- Tags: #quick #luv
local TINY = require "spec.support.extension"
local dqlite = require "dqlite"
local nodes = require "spec.support.nodes"
local patient = require "spec.support.patient"
local random = require "spec.support.random"
local scale = require "spec.support.scale"
local sqlite = require "dqlite.cluster.restore_source"
local sqlite_rules = require "spec.support.sqlite_rules"

local SEED = tonumber(os.getenv "SEED" or 1)
local TIMEOUT_SECONDS = 0.005

-- Returns a query with this many rows, which is endless for -1.
local function series(rows)
  return ("WITH RECURSIVE n AS (SELECT 1 UNION ALL SELECT 1 FROM n LIMIT %s) SELECT 1 FROM n")
    :format(rows)
end

-- A table's query is short until `sizes` is updated, so that creating it cannot time out.
local function add_table(run, name, rows)
  for _, sql in ipairs {
    "CREATE TABLE IF NOT EXISTS sizes (name, n)",
    "INSERT INTO sizes VALUES ('$name', 0)",
    "CREATE TABLE $name_data (a)",
    ("CREATE VIRTUAL TABLE $name USING tallies (%s)")
      :format(series "(SELECT n FROM sizes WHERE name = '$name')"),
    "UPDATE sizes SET n = $rows WHERE name = '$name'",
  } do
    assert(run((sql:gsub("%$(%l+)", { name = name, rows = rows }))))
  end
end

describe("an interrupted statement", function()
  local node, conn, pool

  local function execute(sql) return conn:execute(sql) end

  local function start(timeout)
    node = assert(nodes.start { extensions = { TINY }, statement_timeout = timeout })
    conn = sqlite_rules(assert(dqlite.connect(node.address, patient())))
    pool = assert(dqlite.create_pool(node.address, patient()))
    assert(execute "CREATE TABLE t (id, a)")
  end

  local function times_out(result, err)
    assert.is_nil(result)
    assert.matches("statement_timeout", err.message)
    assert.is_false(err.ambiguous)
  end

  local function assert_no_rows()
    assert(pool:execute "DELETE FROM t WHERE 0") -- the database is not locked
    assert.same({}, pool:fetchcol "SELECT a FROM t UNION ALL SELECT a FROM v_data")
  end

  setup(nodes.open)
  teardown(nodes.close)
  after_each(function()
    conn:close()
    pool:close()
    nodes.stop_all()
  end)

  describe("fails", function()
    local ENDLESS = { series(-1) }

    before_each(function()
      start(TIMEOUT_SECONDS)
      add_table(execute, "v", 3)
      assert.equal(3, conn:fetchval "SELECT current FROM v")
    end)

    it("in a function, whether it reads or writes", function()
      for _, sql in ipairs { "SELECT tally(?)", "INSERT INTO t VALUES (1, tally(?))",
        "INSERT INTO t VALUES (1, tally(?)) RETURNING a", "CREATE TABLE u AS SELECT tally(?)" } do
        for _ = 1, 3 do times_out(conn:execute(sql, ENDLESS)) end -- prepared, too
        times_out(conn:atomic { { "INSERT INTO t VALUES (1, 1)" }, { sql, params = ENDLESS } })
      end
      assert_no_rows()
    end)

    it("in the node's own `trim`, which the progress handler cannot reach", function()
      times_out(conn:fetchval("SELECT tally(?)",
        { "SELECT ltrim(printf('%.9999999c', 'a'), printf('%.99999c', 'b') || 'a')" }))
    end)

    it("and ends the transaction in which a function may have stored its result", function()
      local store = { ("INSERT INTO t VALUES (1, tally('%s'))"):format(series(-1)) }
      for _, rest in ipairs { "", (", (SELECT count(*) FROM (%s))"):format(series(-1)) } do
        assert(execute "BEGIN IMMEDIATE")
        times_out(conn:fetch("SELECT run(?)" .. rest, store))
        -- A second failure must not count as the client's ROLLBACK.
        times_out(conn:fetch("SELECT tally(?)", ENDLESS))
        assert.is_nil(execute "INSERT INTO t VALUES (2, 2)")
        assert.is_nil(execute "COMMIT")
        assert_no_rows()
      end
    end)

    it("but keeps the transaction if nothing has ignored the interruption", function()
      assert(conn:script "BEGIN; INSERT INTO t VALUES (1, 1)")
      times_out(conn:fetch(("SELECT count(*) FROM (%s)"):format(series(-1))))
      assert(execute "COMMIT")
      assert.equal(1, pool:fetchval "SELECT a FROM t")
    end)

    for name, sql in pairs {
      reads = "UPDATE sizes SET n = -1",
      writes = ("CREATE TRIGGER g AFTER INSERT ON v_data BEGIN SELECT count(*) FROM (%s); END")
        :format(series(-1)),
    } do
      it("if a virtual table " .. name .. " during the commit", function()
        local INSERT = "INSERT INTO v VALUES (0, 0)"
        for _, commit in ipairs {
          function() return execute(INSERT) end,
          function() return conn:transaction(function() return execute(INSERT) end) end,
          function() return conn:atomic { { INSERT }, { "INSERT INTO t VALUES (1, 1)" } } end,
        } do
          assert(conn:script("DROP TRIGGER IF EXISTS g; UPDATE sizes SET n = 3; SELECT * FROM v;"
            .. sql))
          times_out(commit())
          assert_no_rows()
        end
      end)
    end

    it("if it is a SAVEPOINT, and takes its transaction along", function()
      add_table(execute, "eager", 3)
      assert(conn:script [[BEGIN; SELECT * FROM eager; UPDATE sizes SET n = -1;
        INSERT INTO eager VALUES (0, 0)]])
      times_out(execute "SAVEPOINT s")
      assert.is_nil(execute "INSERT INTO t VALUES (1, 1)")
      assert.same({}, pool:fetchcol "SELECT a FROM eager_data")
    end)

    it("unless it has already committed", function()
      assert(execute("CREATE VIEW after_commit AS " .. series(-1)))
      assert(execute "INSERT INTO v VALUES (0, 0)")
      assert(conn:script "BEGIN; INSERT INTO v VALUES (0, 0); COMMIT; DELETE FROM t")
      assert.same({ 3, 3 }, pool:fetchcol "SELECT a FROM v_data")
    end)

    it("after an earlier statement of its request has committed", function()
      local raw = assert(require "dqlite.session".connect(node.address, patient()))
      finally(function() raw:close() end)
      assert(raw:request("OPEN", { database = "default" }))
      times_out(raw:request("EXEC_SQL",
        { sql = ("DELETE FROM t; SELECT 1 WHERE tally('%s') < 0"):format(series(-1)) }))
    end)

    it("while a virtual table connects, which then forgets what it has read", function()
      for _, call in ipairs { { "fetch", "SELECT * FROM v" }, { "prepare", "SELECT * FROM v" },
        { "fetch", "SELECT run('SELECT connected FROM v', 'COMMIT')" } } do
        assert(conn:script "UPDATE sizes SET n = -1; PRAGMA writable_schema = RESET; BEGIN")
        times_out(conn[call[1]](conn, call[2]))
        assert.is_nil(execute "INSERT INTO t VALUES (1, 1)")
        execute "ROLLBACK"
        assert(execute "UPDATE sizes SET n = 5")
        assert.equal(5, conn:fetchval "SELECT connected FROM v")
      end
    end)
  end)

  it("leaves its connection able to share commits", function()
    start(0)
    assert(pool:atomic { { "INSERT INTO t VALUES (1, tally(?))", series(60000) } })
    assert(pool:atomic { { "INSERT INTO t VALUES (2, 2)" } })
    assert.equal(1, pool:stats().atomic_fallbacks)
  end)

  it("leaves no partial result in a virtual table if it also fails for another reason", function()
    start(0)
    add_table(execute, "v", 60000)
    assert.is_nil(pool:atomic { { "INSERT INTO t SELECT 1, missing FROM v" } })
    assert.equal(60000, pool:fetchval "SELECT connected FROM v")
  end)

  it("can be retried if its node is stopping", function()
    start(0)
    local task = dqlite.spawn(conn.fetchval, conn, "SELECT tally(?)", { series(-1) })
    dqlite.sleep(0.1)
    node:stop()
    local result, err = task:wait()
    assert.is_nil(result)
    assert.is_true(err.retryable)
  end)

  describe("gives none of forty callers another result than plain SQLite", function()
    -- On both sides of the limits of a group, and of the timeout
    local SIZES = { 10, 2000, 6000, 60000 }

    local function random_value(generator)
      local rows = generator:pick(SIZES)
      return generator:pick {
        ("tally('%s')"):format(series(generator:upto(rows))),
        ("(SELECT current FROM v%d)"):format(rows),
        ("(SELECT connected FROM v%d)"):format(rows),
      }
    end

    local WRITES = {
      function(sql) return pool:execute(sql) end,
      function(sql) return pool:fetch(sql .. " RETURNING a") end,
      function(sql) return pool:atomic { { sql }, { "SELECT 1" } } end,
      function(sql) return pool:transaction(function(tx) return tx:execute(sql) end) end,
      function(sql) -- the count makes it run in a trial first
        return pool:transaction(function(tx)
          local result, err = tx:execute(sql)
          return result and result.rows_affected, err
        end, { mode = "optimistic" })
      end,
    }

    -- Makes a call, and repeats it in the oracle if it has succeeded.
    local function call(generator, oracle, id)
      local value = random_value(generator)
      if generator:chance(0.2) then
        local result, err = pool:fetchval("SELECT " .. value)
        if result then assert.equal(oracle("SELECT " .. value)[1][1], result, value) end
        return result, err
      end
      local sql, write = ("INSERT INTO t VALUES (%d, %s)"):format(id, value), generator:pick(WRITES)
      if generator:chance(0.2) then
        sql, write = ("INSERT INTO v%d VALUES (0, 0)"):format(generator:pick(SIZES)), WRITES[1]
      end
      local result, err = write(sql)
      return result and oracle(sql), err
    end

    local function run_callers(oracle, check)
      local tasks = {}
      for caller = 1, 40 do
        tasks[caller] = dqlite.spawn(function()
          local generator = random(SEED * 40 + caller)
          for i = 1, scale.count(4) do
            local result, err = call(generator, oracle, i * 40 + caller)
            if not result then check(result, err) end
          end
        end)
      end
      for _, task in ipairs(tasks) do task:wait() end
    end

    for name, timeout in pairs { with = TIMEOUT_SECONDS, without = 0 } do
      it(name .. " statement_timeout", function()
        start(timeout)
        local file = assert(sqlite.open(":memory:", { TINY }))
        finally(function() file:close() end)
        local function oracle(sql) return assert(file:select(sql)) end
        oracle "CREATE TABLE t (id, a)"
        oracle "COMMIT"
        local contents = "SELECT id, a FROM t"
        for _, rows in ipairs(SIZES) do
          add_table(execute, "v" .. rows, rows)
          add_table(oracle, "v" .. rows, rows)
          contents = contents .. (" UNION ALL SELECT -%d, a FROM v%d_data"):format(rows, rows)
        end
        oracle "PRAGMA writable_schema = RESET" -- connects the tables again, as the pool will
        run_callers(oracle, timeout > 0 and times_out or assert)
        node:stop()
        node = assert(nodes.start { dir = node.dir, address = node.address }) -- without a timeout
        contents = ("SELECT group_concat(id || '=' || a) FROM (%s ORDER BY 1, 2)"):format(contents)
        assert.equal(oracle(contents)[1][1], assert(pool:fetchval(contents)))
      end)
    end
  end)
end)
