-- dqlite.lsqlite3 when connections are lost. spec/live/lsqlite3/lsqlite3_spec.lua has the other
-- tests.
local fake = require "spec.support.fake"
local lsqlite3 = require "dqlite.lsqlite3"

describe("dqlite.lsqlite3", function()
  local INSERT = "INSERT INTO t VALUES (1)"
  local db, server

  before_each(function()
    server = fake.server()
    lsqlite3.configure(server.address, { loop = server.loop, busy_timeout = 0, timeout = 1 })
    db = lsqlite3.open "people.db"
  end)
  after_each(function()
    db:close()
    fake.verify()
  end)

  it("runs no part of a lost transaction outside of it", function()
    assert.equal(lsqlite3.OK, db:exec "BEGIN")
    server:roll_back_on("DELETE FROM t", { "close" })
    assert.equal(lsqlite3.IOERR, db:exec "DELETE FROM t")
    local applied = #server.applied
    assert.equal(lsqlite3.IOERR, db:exec(INSERT))
    assert.equal(lsqlite3.IOERR, db:exec "SAVEPOINT a")
    assert.equal(lsqlite3.IOERR, db:exec(INSERT))
    assert.equal(applied, #server.applied)
    db:exec "ROLLBACK"
    assert.equal(lsqlite3.OK, db:exec(INSERT))
    assert.equal(applied + 1, #server.applied)
  end)

  it("begins a transaction on another connection if the first one is lost", function()
    assert.equal(lsqlite3.OK, db:exec(INSERT))
    local connects = server.connects
    server:sequence("BEGIN IMMEDIATE", { "close" })
    assert.equal(lsqlite3.OK, db:exec "BEGIN")
    assert.equal(connects + 1, server.connects)
  end)

  it("returns the code of a failed step from reset and finalize, too", function()
    local failures = {
      { fake.failure(5, "database is locked"), lsqlite3.BUSY },
      { fake.failure(9, "interrupted"), lsqlite3.INTERRUPT },
      { fake.failure(13, "database or disk is full"), lsqlite3.FULL },
      { fake.failure(787, "FOREIGN KEY constraint failed"), lsqlite3.CONSTRAINT },
      { fake.failure(10250, "not leader"), lsqlite3.IOERR },
      { fake.failure(1002, "no database opened"), lsqlite3.ERROR },
      { "close", lsqlite3.IOERR },
    }
    for _, each in ipairs(failures) do
      local statement, code = db:prepare(INSERT), each[2]
      server:on(INSERT, { each[1] })
      assert.same({ code, code }, { statement:step(), statement:reset() })
      assert.same({ code, code, code }, { statement:step(), statement:finalize(), db:errcode() })
      server:on(INSERT)
    end
  end)

  it("prepares a statement although no server can check it", function()
    server:on_prepare(INSERT, { "close" })
    assert.equal(lsqlite3.DONE, db:prepare(INSERT):step())
    server:on_prepare(INSERT, { fake.failure(1, "no such table: t") })
    assert.same({ nil, 1 }, { db:prepare(INSERT) })
    assert.equal("no such table: t", db:errmsg())
  end)

  it("repeats a PRAGMA on the next connection, and runs nothing without it", function()
    local OFF = "PRAGMA foreign_keys = OFF"
    server:sequence(OFF, { "close" })
    assert.equal(lsqlite3.OK, db:exec(OFF))
    server:on("DELETE FROM t", { "close" })
    assert.equal(lsqlite3.IOERR, db:exec "DELETE FROM t")
    server:on(OFF, { "close" })
    assert.same({ lsqlite3.IOERR, true }, { db:exec(INSERT), db:last_error().retryable })
    server:on(OFF)
    assert.equal(lsqlite3.OK, db:exec(INSERT))
  end)

  it("gives up a lost connection that it had kept for later statements", function()
    server:on("DELETE FROM t", { "close" })
    assert.equal(lsqlite3.OK, db:exec "CREATE TEMP TABLE mine (a)")
    assert.equal(lsqlite3.IOERR, db:exec "DELETE FROM t")
    assert.equal(lsqlite3.OK, db:exec(INSERT))
  end)

  it("fails a PRAGMA in a lost transaction", function()
    db:exec "BEGIN"
    server:roll_back_on("DELETE FROM t", { "close" })
    db:exec "DELETE FROM t"
    assert.equal(lsqlite3.IOERR, db:exec "PRAGMA foreign_keys = OFF")
  end)

  it("refuses several statements where one is expected, also in a transaction", function()
    for _, text in ipairs { "SELECT 1", "BEGIN" } do
      db:exec(text)
      local ok, message = pcall(db.nrows, db, "SELECT 1; SELECT 2")
      assert.is_false(ok)
      assert.matches("^the text has several statements", message)
    end
  end)
end)
