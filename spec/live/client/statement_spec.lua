-- SQL texts that servers read in a special way.
local live = require "spec.support.live"

live.each("a statement", function(server)
  local conn

  before_each(function()
    conn = server:connect()
    assert(conn:execute "CREATE TABLE t (id INTEGER PRIMARY KEY, x)")
  end)

  it("returns its counts with any blanks and comments after it", function()
    for id, tail in ipairs { "", " ; ", "; -- note", " ; /* x */ ;", "\n-- note\n" } do
      local result = assert(conn:execute("INSERT INTO t (x) VALUES (1)" .. tail))
      assert.same({ rows_affected = 1, last_insert_id = id }, result)
    end
  end)

  it("may create a trigger that contains several statements", function()
    assert(conn:execute [[CREATE TRIGGER g AFTER INSERT ON t BEGIN
      UPDATE t SET x = 5; UPDATE t SET x = x + 1; END]])
    assert(conn:execute "INSERT INTO t (x) VALUES (9)")
    assert.equal(6, conn:fetchval "SELECT x FROM t")
  end)

  it("is recognized by RETURNING directly after a number", function()
    assert.same({ rows_affected = 0 }, conn:execute("UPDATE t SET x = ?1RETURNING x", "1"))
    assert(conn:execute "INSERT INTO t (x) VALUES (1)")
    assert.is_true(conn:ping())
  end)
end)
