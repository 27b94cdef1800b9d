-- executemany applies all sets or none. docs/internals/server-hazards.md, "Transactions and
-- writes": never pipeline a transaction blindly.

local dqlite = require "dqlite"
local live = require "spec.support.live"
local paths = require "spec.support.paths"
local raises = require "spec.support.raises"
local request = require "dqlite.client.request"
local state_of = require "dqlite.util.class".state_of

local INSERT = "INSERT INTO t (a, b) VALUES (?, ?)"

-- Returns the sets (1, 'x'), (2, 'x'), ..., (last, 'x'), with the given one at position `k`.
local function sets(last, k, odd)
  local list = {}
  for i = 1, last do list[i] = { i, "x" } end
  if k then list[k] = odd end
  return list
end

live.each("executemany", function(server)
  local conn, other

  before_each(function()
    conn, other = server:connect(), server:connect { busy_timeout = 0 }
    assert(conn:execute "CREATE TABLE t (a INTEGER UNIQUE, b)")
  end)

  local function count()
    return assert(other:fetchval "SELECT count(*) FROM t")
  end

  -- Returns an iterator over a list, which calls a function before the k-th set.
  local function iterator(list, k, fn)
    local i = 0
    return function()
      i = i + 1
      if i == k then fn() end
      return list[i]
    end
  end

  local function assert_left(expected)
    assert.is_false(conn:in_transaction())
    assert.equal(expected, count())
    assert(other:execute "UPDATE t SET b = b")
    live.usable(conn)
  end

  describe("runs one statement for", function()
    it("a list of sets", function()
      assert.same({ rows_affected = 3 }, conn:executemany(INSERT, sets(3)))
      assert.same({ rows_affected = 2 },
        conn:executemany("UPDATE t SET b = ? WHERE a >= ?", { { "y", 3 }, { "z", 3 }, { "-", 9 } }))
      assert.same({ rows_affected = 3 },
        conn:executemany("DELETE FROM t WHERE a < ?", { { 2 }, { 9 } }))
      assert_left(0)
    end)

    it("an iterator", function()
      assert.same({ rows_affected = 1000 }, conn:executemany(INSERT, iterator(sets(1000))))
      assert.equal(500500, other:fetchval "SELECT sum(a) FROM t")
      assert_left(1000)
    end)

    it("sets by name, among others by position", function()
      assert.same({ rows_affected = 3 }, conn:executemany(
        "INSERT INTO t (a, b) VALUES (:a, $b || :a)",
        { { a = 1, b = "x" }, { b = "y", a = 2 }, { 3, "z" } }))
      assert.same({ { 1, "x1" }, { 2, "y2" }, { 3, "z3" } },
        other:fetchall "SELECT a, b FROM t ORDER BY a")
    end)

    it("sets with nils, which n counts, and with all kinds of values", function()
      local list = { { 1, nil, n = 2 }, { nil, nil, n = 2 }, { 3, dqlite.null }, { 4, 1.5 },
        { 5, dqlite.blob "\0" }, { dqlite.int64 "6", dqlite.real(6) } }
      assert.same({ rows_affected = 6 }, conn:executemany(INSERT, list))
      assert.same({ "null", "null", "null", "real", "blob", "real" },
        other:fetchcol "SELECT typeof(b) FROM t ORDER BY a IS NOT NULL, a")
    end)

    it("the sets of a prepared statement", function()
      local statement = assert(conn:prepare(INSERT))
      assert.same({ rows_affected = 2 }, statement:executemany(sets(2)))
      assert.same({ rows_affected = 1 }, statement:executemany { { 3, "x" } })
      live.fails("constraint", statement:executemany { { 4, "x" }, { 3, "x" } })
      statement:close()
      live.raises(function() statement:executemany(sets(1)) end)
      assert_left(3)
    end)

    it("no set at all", function()
      assert.same({ rows_affected = 0 }, conn:executemany(INSERT, {}))
      assert.same({ rows_affected = 0 }, conn:executemany(INSERT, function() end))
      assert(conn:transaction(function() return conn:executemany(INSERT, {}) end))
      assert_left(0)
    end)

    it("20,000 sets", function()
      assert.same({ rows_affected = 20000 }, conn:executemany(INSERT, sets(20000)))
      assert.equal(20000 * 20001 / 2, other:fetchval "SELECT sum(a) FROM t")
      assert_left(20000)
    end)

    it("sets of 100 KB, of which few are sent at a time", function()
      local most, i = 0, 0
      local value = ("b"):rep(100 * 1024 - 8)
      local answer, err = conn:executemany(INSERT, function()
        i = i + 1
        most = math.max(most, state_of(conn).channel.core:pending())
        if i <= 400 then return { i, dqlite.blob(("%08d"):format(i) .. value) } end
      end)
      assert.same({ rows_affected = 400 }, answer, err)
      assert.is_true(most < 512 * 1024, most .. " bytes waiting to be sent")
      assert.equal(400 * 100 * 1024, other:fetchval "SELECT sum(length(b)) FROM t")
      assert.equal(400, other:fetchval [[
        SELECT count(*) FROM t WHERE CAST(substr(b, 1, 8) AS TEXT) = printf('%08d', a)]])
      assert_left(400)
    end)
  end)

  describe("leaves nothing", function()
    local function fails_at(k, kind, odd, last)
      local list = sets(last or k + 3, k, odd)
      for _, given in ipairs { list, iterator(list) } do
        local err = live.fails(kind, conn:executemany(INSERT, given))
        assert.same({ k, false, false }, { err.index, err.fatal, err.ambiguous })
        assert_left(0)
      end
    end

    it("if a set violates a constraint", function()
      assert(conn:execute [[CREATE TRIGGER g BEFORE INSERT ON t WHEN NEW.b = 'bad'
        BEGIN SELECT RAISE(ABORT, 'bad'); END]])
      for _, k in ipairs { 1, 2, 64, 257, 600 } do fails_at(k, "constraint", { k, "bad" }) end
      fails_at(999, "constraint", { 1, "x" }, 999)
    end)

    it("if a set cannot be sent", function()
      for _, k in ipairs { 1, 2, 300 } do
        fails_at(k, "value", { k, "a\0b" })
        fails_at(k, "value", { k })
        fails_at(k, "value", { k, "x", "y" })
        fails_at(k, "value", { a = k })
      end
    end)

    it("if a set is malformed, which raises", function()
      for odd, why in pairs { [{ 3, print }] = "a function is not an SQL value",
        [{ nil, "x" }] = "", text = "not a string", [7] = "not a number",
        [false] = "not a boolean" } do
        for _, k in ipairs { 1, 3, 300 } do
          local list = sets(k + 3, k, odd)
          raises(("set %d: .*%s"):format(k, why), function() conn:executemany(INSERT, list) end)
          assert_left(0)
        end
      end
    end)

    it("if an iterator or a list raises; the error is passed on unchanged", function()
      for _, reason in ipairs { {}, "a text", 42 } do
        for _, k in ipairs { 1, 2, 300 } do
          local list = setmetatable(sets(k - 1), { __index = function() error(reason, 0) end })
          for _, given in ipairs { list, iterator(list) } do
            local ok, raised = pcall(conn.executemany, conn, INSERT, given)
            assert.is_false(ok)
            assert.equal(reason, raised)
            assert_left(0)
          end
        end
      end
    end)

    it("if an iterator uses the connection, which raises, unless it catches that", function()
      local uses = {
        function() conn:execute "COMMIT" end,
        function() conn:prepare "SELECT 1" end,
        function() conn:transaction(function() end) end,
        function() conn:begin() end,
        function() conn:commit() end,
        function() conn:ping() end,
        function() conn:features() end,
      }
      paths.each(function(path)
        local text = path.rows and "SELECT 1" or "DELETE FROM t"
        local target = path.prepared and assert(conn:prepare(text)) or conn
        uses[#uses + 1] = function() target[path.method](target, paths.arguments(path, text)) end
      end)
      for _, use in ipairs(uses) do
        assert.is_false(pcall(conn.executemany, conn, INSERT, iterator(sets(9), 5, use)))
        assert_left(0)
        assert(conn:executemany(INSERT, iterator(sets(9), 5, function()
          raises("in use by executemany", use)
        end)))
        assert.equal(9, conn:execute("DELETE FROM t").rows_affected)
      end
    end)

    it("if an iterator closes the connection", function()
      local err = live.fails("closed",
        conn:executemany(INSERT, iterator(sets(9), 3, function() conn:close() end)))
      assert.is_false(err.ambiguous)
      assert.is_false(conn:is_open())
      assert.equal(0, count())
    end)

    it("visible while it runs", function()
      local i = 0
      assert(conn:executemany(INSERT, function()
        i = i + 1
        if i % 100 == 0 then assert.equal(0, count()) end
        return i <= 1000 and { i, "x" } or nil
      end))
      assert_left(1000)
    end)

    it("if its COMMIT fails on a deferred foreign key", function()
      assert(conn:script [[CREATE TABLE parent (id INTEGER PRIMARY KEY);
        CREATE TABLE child (parent REFERENCES parent DEFERRABLE INITIALLY DEFERRED)]])
      local err = live.fails("constraint", conn:executemany("INSERT INTO child VALUES (?)",
        { { 1 }, { 2 } }))
      assert.equal(787, err.code)
      assert.equal(0, other:fetchval "SELECT count(*) FROM child")
      assert_left(0)
    end)

    it("if another connection writes until busy_timeout is over", function()
      assert(other:execute "BEGIN IMMEDIATE")
      local opts, pauses = live.counting_pauses()
      live.fails("busy", server:connect(opts):executemany(INSERT, function() error "called" end))
      assert.equal(live.PAUSES, pauses())
      assert(other:execute "ROLLBACK")
      assert_left(0)
    end)
  end)

  describe("in a transaction", function()
    it("is part of it", function()
      assert.is_nil((conn:transaction(function()
        assert(conn:executemany(INSERT, sets(5)))
        return nil, "no"
      end)))
      assert_left(0)
      assert(conn:transaction(function() return conn:executemany(INSERT, sets(5)) end))
      assert_left(5)
    end)

    it("fails alone: earlier writes stay", function()
      for _, finish in ipairs { "commit", "COMMIT" } do
        assert(conn:execute "DELETE FROM t")
        assert(conn:begin { on_error = "commit" })
        assert(conn:execute "INSERT INTO t VALUES (7, 'before')")
        assert.equal(7, live.fails("constraint", conn:executemany(INSERT, sets(9))).index)
        live.fails("value", conn:executemany(INSERT, sets(2, 2, {})))
        raises("set 2", function() conn:executemany(INSERT, sets(2, 2, 2)) end)
        live.fails("sql", conn:execute "SELECT nobody") -- may have ended the transaction
        assert(conn:executemany(INSERT, sets(3)))
        assert.equal(0, count())
        assert(conn:execute "INSERT INTO t VALUES (8, 'behind')")
        assert(finish == "commit" and conn:commit() or conn:execute "COMMIT")
        assert_left(5)
      end
    end)

    it("lets it fail, unless the error is handled", function()
      live.fails("constraint", conn:transaction(function()
        conn:executemany(INSERT, { { 1, "x" }, { 1, "x" } })
        return true
      end))
      assert_left(0)
      assert(conn:transaction(function()
        conn:executemany(INSERT, { { 1, "x" }, { 1, "x" } })
        return conn:executemany(INSERT, sets(3))
      end, { on_error = "commit" }))
      assert_left(3)
    end)

    it("fails at once if the transaction is stale", function()
      local opts, pauses = live.counting_pauses()
      conn = server:connect(opts)
      assert(conn:execute "BEGIN")
      assert(conn:fetch "SELECT a FROM t")
      assert(other:execute "INSERT INTO t VALUES (1, 'other')")
      local err = live.fails("busy", conn:executemany(INSERT, { { 2, "x" }, { 3, "x" } }))
      assert.same({ 517, 0 }, { err.code, pauses() })
      assert(conn:rollback())
      assert_left(1)
    end)
  end)

  it("reports an invalid statement", function()
    live.fails("sql", conn:executemany("INSERT INTO nowhere VALUES (?)", { { 1 }, { 2 } }))
    live.fails("sql", conn:executemany("INSERT INTO t VALUES (?", { { 1 }, { 2 } }))
    assert_left(0)
  end)

  -- Otherwise the statements that follow the failure would be committed one by one.
  describe("leaves nothing even if the failure ends the transaction:", function()
    local TRIGGER = [[TRIGGER g BEFORE INSERT ON t WHEN NEW.a = 5
      BEGIN SELECT RAISE(ROLLBACK, 'five'); END]]

    -- What each case creates. `statement` replaces INSERT, `fifth` is the set that fails.
    local CASES = {
      ["a trigger with RAISE(ROLLBACK)"] = { "CREATE " .. TRIGGER },
      ["a trigger in mixed case"] = { (("CREATE " .. TRIGGER):gsub("ROLLBACK", "RollBack")) },
      ["a temporary trigger"] = { "CREATE TEMP " .. TRIGGER },
      ["a trigger, though LIKE minds the case"] =
        { "CREATE " .. TRIGGER, "PRAGMA case_sensitive_like = ON" },
      ["a trigger of a trigger"] = {
        "CREATE TABLE log (a)",
        "CREATE " .. TRIGGER:gsub("ON t", "ON log"),
        "CREATE TRIGGER l AFTER INSERT ON t BEGIN INSERT INTO log VALUES (NEW.a); END",
      },
      ["a trigger with INSERT OR ROLLBACK"] = {
        "CREATE TABLE once (a UNIQUE)",
        "INSERT INTO once VALUES (5)",
        "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT OR ROLLBACK INTO once VALUES (NEW.a); END",
      },
      ["REPLACE with a trigger"] =
        { "CREATE " .. TRIGGER, statement = "REPLACE INTO t VALUES (?, ?)" },
      ["a table with ON CONFLICT ROLLBACK"] = {
        "DROP TABLE t",
        "CREATE TABLE t (a, b, UNIQUE (a) ON CONFLICT ROLLBACK)",
        fifth = { 4, "x" },
      },
      ["INSERT OR ROLLBACK"] =
        { statement = "INSERT OR ROLLBACK INTO t VALUES (?, ?)", fifth = { 4, "x" } },
      ["INSERT OR ROLLBACK with a comment"] =
        { statement = "INSERT OR/**/rollback INTO t VALUES (?, ?)", fifth = { 4, "x" } },
    }

    local function run(case)
      return conn:executemany(case.statement or INSERT, sets(600, 5, case.fifth or { 5, "x" }))
    end

    for name, case in pairs(CASES) do
      it(name, function()
        for _, sql in ipairs(case) do assert(conn:execute(sql)) end
        for _ = 1, 3 do
          local err = live.fails("constraint", run(case))
          assert.equal(5, err.index)
          assert_left(0)
        end
        local err = live.fails("constraint", conn:transaction(function()
          assert(conn:execute "INSERT INTO t VALUES (1000, 'before')")
          live.fails("constraint", run(case))
          live.fails("sql", conn:execute "INSERT INTO t VALUES (1001, 'behind')")
          live.fails("sql", conn:executemany(INSERT, sets(4)))
          return true
        end))
        assert.equal(5, err.index)
        assert_left(0)
        local tx = assert(conn:begin())
        live.fails("constraint", run(case))
        live.fails("sql", conn:executemany(INSERT, sets(4)))
        assert(tx:rollback())
        assert_left(0)
      end)
    end
  end)

  it("sends no COMMIT after its deadline", function()
    local late, n = server:connect(), 0
    assert(late:execute "CREATE TABLE late (x)")
    local err = live.fails("timeout", late:executemany("INSERT INTO late VALUES (?)", function()
      n = n + 1
      if n == 1 then return { ("x"):rep(70000) } end -- it fills one statement
      live.advance_clock(live.FOREVER)
    end))
    assert.same({ true, false }, { err.retryable, err.ambiguous })
    assert.equal(0, server:connect():execute "DELETE FROM late".rows_affected)
  end)
end)

live.each("executemany of wide rows", function(server)
  local COLUMNS, ROWS = 20, 300
  local WIDE = "INSERT INTO wide VALUES (?" .. (", ?"):rep(COLUMNS - 1) .. ")"
  local run = request.run
  local conn, list, inserts, texts

  before_each(function()
    conn, list, inserts, texts = server:connect(), {}, 0, {}
    function request.run(state, name, text, ...)
      if tostring(text):find "^INSERT" then inserts, texts[text] = inserts + 1, true end
      return run(state, name, text, ...)
    end
    local columns = { "id INTEGER PRIMARY KEY" }
    for j = 2, COLUMNS do columns[j] = ("c%d TEXT NOT NULL"):format(j) end
    assert(conn:execute(("CREATE TABLE wide (%s) STRICT"):format(table.concat(columns, ", "))))
    for i = 1, ROWS do
      list[i] = {}
      for j = 1, COLUMNS do list[i][j] = i * j end
    end
  end)
  after_each(function() request.run = run end)

  it("uses more than 255 parameters where the node is known to accept them", function()
    assert.same({ rows_affected = ROWS }, conn:executemany(WIDE, list))
    local count = inserts
    assert.equal(live.is_guarded(conn) and conn:features().statement_tail and 6 or 25, count)
    assert.equal(ROWS, conn:fetchval "SELECT count(*) FROM wide WHERE c20 = id * 20")
  end)

  it("fills each statement, even if a long text leaves room for few rows", function()
    local long = WIDE .. (" ON CONFLICT (id) DO UPDATE SET c2 = '%s'"):format(("x"):rep(2560))
    assert.same({ rows_affected = ROWS }, conn:executemany(long, list))
    local count = inserts -- `features` may send an INSERT of its own
    local max_rows = live.is_guarded(conn) and conn:features().statement_tail and 23 or 12
    assert.equal(math.ceil(ROWS / max_rows), count)
  end)

  local function count_texts()
    local count = 0
    for _ in pairs(texts) do count = count + 1 end
    return count
  end

  it("uses few distinct statements for rows of varying length", function()
    local i = 0
    assert.same({ rows_affected = 600 }, conn:executemany(WIDE, function()
      i = i + 1
      list[1][1], list[1][2] = i, ("x"):rep(math.floor(800 * 1.006 ^ i))
      return i <= 600 and list[1] or nil
    end))
    assert.is_true(count_texts() <= 8, count_texts())
  end)

  it("uses few distinct statements for lists of varying length", function()
    for i = ROWS, ROWS - 30, -1 do
      assert.same({ rows_affected = i }, conn:executemany(WIDE, list))
      assert.equal(i, conn:execute "DELETE FROM wide".rows_affected)
      list[i] = nil
    end
    assert.is_true(count_texts() <= 11 + 5, count_texts()) -- below 12 rows, and multiples of that
  end)

  it("names the first set that fails", function()
    for _, wrong in ipairs { dqlite.null, dqlite.blob "not a text" } do
      for _, i in ipairs { 1, 2, 60, 61, 64, 65, 66, 150, ROWS - 1 } do
        list[i][2], list[i + 1][2] = wrong, wrong
        assert.equal(i, live.fails("constraint", conn:executemany(WIDE, list)).index)
        list[i][2], list[i + 1][2] = "", ""
      end
    end
    assert.equal(0, conn:fetchval "SELECT count(*) FROM wide")
  end)

  it("takes large values among small ones", function()
    for i = 50, ROWS, 50 do
      for j = 2, COLUMNS do list[i][j] = ("x"):rep(20000) end
    end
    assert.same({ rows_affected = ROWS }, conn:executemany(WIDE, list))
    assert.equal(6, conn:fetchval "SELECT count(*) FROM wide WHERE length(c20) = 20000")
  end)
end)
