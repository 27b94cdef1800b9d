-- What lets a manual transaction commit after a failed statement, and what does not.
-- spec/live/pool/careless_callers_spec.lua generates the combinations.
local dqlite = require "dqlite"
local live = require "spec.support.live"

local FAILS, ENDS = "INSERT INTO t VALUES (NULL)", "INSERT OR ROLLBACK INTO t VALUES (NULL)"

local function put(value)
  return ("INSERT INTO t VALUES (%d)"):format(value)
end

live.each("a manual transaction with a failed statement", function(server)
  local conn, other

  before_each(function()
    conn, other = server:connect(), server:connect { busy_timeout = 0 }
    assert(conn:execute "CREATE TABLE t (a NOT NULL)")
  end)

  -- Ignores the results of all statements but the last.
  local function run(...)
    local result, err
    for _, text in ipairs { ... } do result, err = conn:execute(text) end
    return result, err
  end

  local function assert_undone(...)
    local err = live.fails("constraint", ...)
    assert.matches("NOT NULL.*rolled back instead of committed", err.message)
    live.left(conn, other, {})
  end

  it("commits after a ROLLBACK TO that undoes that very statement", function()
    assert(run("BEGIN", put(1), "SAVEPOINT a", "SAVEPOINT b", FAILS, "RELEASE b", "SAVEPOINT c",
      'ROLLBACK TO "A"', put(2), "COMMIT"))
    live.left(conn, other, { 1, 2 })
  end)

  it("does not commit after a ROLLBACK TO a later savepoint", function()
    assert_undone(run("BEGIN", put(1), FAILS, "SAVEPOINT a", FAILS, "ROLLBACK TO a", "COMMIT"))
    assert_undone(run("BEGIN", put(1), "SAVEPOINT a", FAILS, "SAVEPOINT a", "ROLLBACK TO a", "END"))
    assert_undone(run("BEGIN", put(1), "SAVEPOINT a", FAILS, "RELEASE a", "SAVEPOINT a",
      "ROLLBACK TO a", "COMMIT"))
  end)

  it("is not committed by the RELEASE of the savepoint that has opened it", function()
    assert(run("SAVEPOINT a", put(1), "SAVEPOINT a", FAILS, "RELEASE a"))
    assert_undone(run "RELEASE SAVEPOINT 'A';")
    assert(run("SAVEPOINT a", put(1), "RELEASE a", FAILS, put(2)))
    live.left(conn, other, { 1, 2 })
  end)

  it("is not ended by the RELEASE of a savepoint that could not be opened", function()
    live.fails("sql", run("SAVEPOINT a", ENDS, "SAVEPOINT a", "RELEASE a", put(1)))
    live.fails("sql", run "RELEASE a")
    live.left(conn, other, {})
  end)

  it("sends no further write after the server has rolled it back", function()
    assert.matches("Run ROLLBACK", live.fails("sql", run("BEGIN", put(1), ENDS, put(2))).message)
    assert.is_true(conn:in_transaction())
    live.fails("sql", conn:transaction(function() conn:execute(put(3)) end))
    live.fails("sql", conn:commit())
    live.left(conn, other, {})
    assert(run("BEGIN", ENDS, put(1), "ROLLBACK"))
    assert(run(put(2)))
    assert(run("BEGIN", FAILS, "COMMIT", "ROLLBACK"))
    live.fails("sql", conn:rollback())
    assert(run("BEGIN", ENDS, "BEGIN", put(3), "COMMIT"))
    run("BEGIN", ENDS)
    assert(conn:script("BEGIN;" .. put(4) .. "; COMMIT"))
    live.left(conn, other, { 2, 3, 4 })
  end)

  it("is not continued after the script that has begun it has failed", function()
    live.fails("constraint", conn:script("BEGIN;" .. FAILS))
    live.fails("sql", run(put(1)))
    live.fails("sql", run "COMMIT")
    live.fails("constraint", conn:script("BEGIN;" .. FAILS .. "; COMMIT"))
    live.left(conn, other, {})
    local pool = assert(dqlite.create_pool(server.address, server:options { max_size = 1 }))
    finally(function() pool:close() end)
    live.fails("constraint", pool:script("BEGIN;" .. FAILS))
    assert(pool:execute(put(1)))
  end)

  it("commits if a strict connection has raised every error", function()
    local db = conn:strict()
    for _, fail in ipairs {
      function() db:execute(FAILS) end,
      function() db:pipeline { { FAILS }, { FAILS } } end,
      function() db:script(FAILS) end,
      function() db:prepare(FAILS):execute() end,
      function() db:rows "SELECT missing" end,
    } do
      assert(run("BEGIN", "DELETE FROM t", put(1)))
      assert.is_false(pcall(fail))
      assert(conn:commit())
      live.left(conn, other, { 1 })
    end
    assert(run "DELETE FROM t")
    assert(run("BEGIN", put(1)))
    pcall(db.execute, db, "SELECT missing")
    run(FAILS)
    pcall(db.execute, db, "SELECT missing")
    assert_undone(conn:commit())
  end)

  it("commits once the cause of a rejected COMMIT is removed", function()
    assert(conn:script [[CREATE TABLE parent (id INTEGER PRIMARY KEY);
      CREATE TABLE child (id REFERENCES parent DEFERRABLE INITIALLY DEFERRED)]])
    live.fails("constraint", run("BEGIN", put(1), "INSERT INTO child VALUES (1)", "COMMIT"))
    assert(run("INSERT INTO parent VALUES (1)", "COMMIT"))
    live.left(conn, other, { 1 })
  end)

  it("returns the same error for a handle's second commit, and can still be rolled back", function()
    local handle = assert(conn:begin())
    run(put(1), FAILS)
    assert_undone(handle:commit())
    assert_undone(handle:commit())
    assert.is_true(handle:rollback())
  end)
end)

live.each("pool:with", function(server)
  local pool

  before_each(function()
    pool = assert(dqlite.create_pool(server.address, server:options { max_size = 1 }))
    assert(pool:execute "CREATE TABLE t (a NOT NULL)")
  end)
  after_each(function() pool:close() end)

  local function with(texts, ...)
    local first, second = ...
    return pool:with(function(conn)
      for _, text in ipairs(texts) do conn:execute(text) end
      return first, second
    end)
  end

  it("fails if its function leaves writes uncommitted", function()
    assert.error_matches(function() with({ "BEGIN", put(1) }, 1) end, "leaves a transaction open")
    live.fails("sql", with({ "BEGIN", put(1), ENDS, put(2) }, 1))
    assert.same({}, pool:fetchcol "SELECT a FROM t")
  end)

  it("fails if its function ignores that a commit was refused", function()
    live.fails("constraint", with({ "BEGIN", put(1), FAILS, "COMMIT", "SELECT 1" }, 1))
    assert.equal(1, with({ "BEGIN", put(1), FAILS, "COMMIT", "ROLLBACK" }, 1))
    assert.equal(1, with({ "BEGIN", put(1), FAILS, "COMMIT", "BEGIN", put(2), "COMMIT" }, 1))
    assert.equal(1, pool:with(function(conn)
      local handle = conn:begin()
      conn:execute(FAILS)
      return (handle:commit() or handle:rollback()) and 1
    end))
    assert.same({ 2 }, pool:fetchcol "SELECT a FROM t")
  end)

  it("passes on the results if nothing is lost, or if they report a failure", function()
    assert.equal(1, with({ put(1), "BEGIN IMMEDIATE", "SELECT 1" }, 1))
    assert.equal(1, with({ "BEGIN", put(2), "ROLLBACK" }, 1))
    assert.same({ nil, "no" }, { with({ "BEGIN", put(3) }, nil, "no") })
    assert.same({ 1 }, pool:fetchcol "SELECT a FROM t")
  end)
end)
