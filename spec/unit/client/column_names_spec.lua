-- live/client/equal_names_spec.lua has the statements whose names repeat.
local examined = require "dqlite.client.statement_info".examined
local may_repeat = require "dqlite.client.column_names".may_repeat

describe("the check for equal column names", function()
  it("leaves ordinary statements on the fast path", function()
    for _, sql in ipairs {
      "SELECT * FROM t", "SELECT * FROM t WHERE a IN (1, 2)", "SELECT * FROM t ORDER BY a, b",
      "SELECT t.id, u.id AS user_id FROM t JOIN u", "SELECT count(*), sum(a) FROM t, u",
      "SELECT rowid FROM t", "SELECT a * 2 AS b, coalesce(a, '') AS c FROM t", "VALUES (1, 1)",
      "WITH w AS (SELECT a, a FROM t) SELECT a, b FROM w", "SELECT a, b FROM t UNION SELECT a, a",
      "INSERT INTO t SELECT a, a FROM u, v RETURNING id, a", "DELETE FROM t RETURNING *",
    } do
      assert.is_false(may_repeat[examined[sql]], sql)
    end
  end)
end)
