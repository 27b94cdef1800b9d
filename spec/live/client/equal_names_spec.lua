-- Rows by name never drop a column, and a statement that is refused for that has no effect.
local dqlite = require "dqlite"
local live = require "spec.support.live"

local JOIN = "SELECT * FROM t JOIN t AS u ON u.id = t.id"
local ARRAYS = dqlite.options { arrays = true }

-- Each has two columns with the same name.
local LISTS = {
  "a, a", "id AS a, a", "a, A", "t.a, (a)", "*, a", "a, *", "*, *", "*, 1 AS a", "rowid, id",
  "id, OID", "a + 1, a + 1", [[abs(a), 1 AS "abs(a)"]], [[a "?", id "?"]], "a 'x y', id [x y]",
  [[a "distinct", id "distinct"]], "a IS DISTINCT FROM 1 AS x, id AS x", "12, 1 AS [12]",
  "(SELECT max(1, 2) FROM (SELECT 1) LIMIT 1) AS a, a", "a AS \195\164, id AS \195\164",
}

live.each("two columns with the same name", function(server)
  local conn, other

  before_each(function()
    conn, other = server:connect(), server:connect()
    assert(conn:script "CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES (1, 1)")
  end)

  local function refused(...)
    local err = live.fails("value", ...)
    assert.matches("^two columns are named '.*': rename one with AS, or use fetchall", err.message)
    assert.is_false(err.ambiguous)
    return err
  end

  local function iterate(...)
    local ok, iterator = pcall(...)
    if ok then return iterator end
    return nil, iterator
  end

  local function first_of_pipeline(client, sql)
    local results, err = client:pipeline { { sql } }
    if err then return nil, err end
    return results[1]
  end

  local BY_NAME = {
    fetch = function(sql) return conn:fetch(sql) end,
    fetchone = function(sql) return conn:fetchone(sql) end,
    rows = function(sql) return iterate(conn.rows, conn, sql) end,
    prepared = function(sql) return assert(conn:prepare(sql)):fetch() end,
    pipeline = function(sql) return first_of_pipeline(conn, sql) end,
    atomic = function(sql) return conn:atomic { { sql } } end,
  }

  local function has_returning()
    local _, err = other:fetch "DELETE FROM t WHERE 0 RETURNING a"
    return err == nil
  end

  local function can_pipeline()
    return other:pipeline { { "DELETE FROM t WHERE 0 RETURNING a" } } ~= nil
  end

  local function with_pool(opts, use)
    local pool = assert(dqlite.create_pool(server.address, server:options(opts)))
    finally(function() pool:close() end)
    use(pool)
  end

  for name, call in pairs(BY_NAME) do
    it("are refused by " .. name .. ", however many rows there are", function()
      local many = live.NUMBERS:gsub("%?", "5000") .. "SELECT n AS id, n AS id FROM c"
      for _, sql in ipairs { JOIN, JOIN, JOIN .. " WHERE 0", many } do
        assert.matches("'id'", refused(call(sql)).message)
        assert(call "SELECT id, a AS ID FROM t")
      end
      live.left(conn, other, { 1 })
    end)

    it("undo a write by " .. name .. ", and nothing before it in a transaction", function()
      if not has_returning() then return pending "the server lacks RETURNING" end
      live.fails(name == "pipeline" and not can_pipeline() and "unsupported" or "value",
        call "INSERT INTO t (a) VALUES (2) RETURNING a, a")
      assert(conn:begin { on_error = "commit" })
      assert(conn:execute "INSERT INTO t (a) VALUES (3)")
      refused(call "UPDATE t SET a = 0 RETURNING *, a")
      assert(call "INSERT INTO t (a) VALUES (4) RETURNING *, a AS b")
      assert(conn:execute "COMMIT")
      live.left(conn, other, { 1, 3, 4 })
    end)
  end

  it("are recognized however they are written", function()
    local can_return = has_returning()
    for _, list in ipairs(LISTS) do
      refused(conn:atomic { { "UPDATE t SET a = 0" }, { "SELECT " .. list .. " FROM t" } })
      if can_return then refused(conn:fetch(" /**/ UPDATE t SET a = 0 RETURNING " .. list)) end
      assert.equal(1, other:fetchval "SELECT a FROM t", list)
    end
    for _, sql in ipairs { JOIN, "SELECT * FROM t, t AS u", "SELECT u.*, t.* FROM t, t AS u",
      "WITH w AS (SELECT 1) SELECT DISTINCT a, a FROM t", "SELECT 1 a, 2 a UNION SELECT 3 b, 4 c",
      "SELECT 1 a, 2 a ORDER BY 1", "SELECT 1 a, 2 a LIMIT 1", "SELECT 1 a, 2 a WHERE 1" } do
      refused(conn:atomic { { "UPDATE t SET a = 0" }, { sql } })
      assert.equal(1, other:fetchval "SELECT a FROM t", sql)
    end
  end)

  it("are ambiguous if the text hides them, and the write has been committed", function()
    local hidden = [[a + 1 /* fee */, 3 AS "a + 1 /* fee */"]]
    local calls = { function()
      return conn:atomic { { "UPDATE t SET a = a + 1" }, { "SELECT " .. hidden .. " FROM t" } }
    end }
    if has_returning() then
      calls[2] = function() return conn:fetch("UPDATE t SET a = a + 1 RETURNING " .. hidden) end
    end
    for _, call in ipairs(calls) do
      local before, err = other:fetchval "SELECT a FROM t", live.fails("value", call())
      assert.equal(other:fetchval "SELECT a FROM t" > before, err.ambiguous)
    end
  end)

  it("undo a write with OR FAIL", function()
    if not has_returning() then return pending "the server lacks RETURNING" end
    refused(conn:fetch "UPDATE OR FAIL t SET a = 0 RETURNING a, a")
    live.left(conn, other, { 1 })
  end)

  it("leave the other statements of a pipeline alone", function()
    if not has_returning() then return pending "the server lacks RETURNING" end
    local insert = "INSERT INTO t (a) VALUES (?)"
    assert(conn:execute "BEGIN")
    local results = assert(conn:pipeline { { insert, 2 }, { insert .. " RETURNING rowid, a", 3 },
      { insert, 4 } })
    assert(conn:execute "COMMIT")
    assert.same({ { id = 3, a = 3 } }, results[2])
    assert.equal(4, results[3].last_insert_id)
    if not can_pipeline() then return end
    refused(conn:pipeline { { insert, 5 }, { insert .. " RETURNING a, a", 6 }, { insert, 7 } })
    live.left(conn, other, { 1, 2, 3, 4, 5, 7 })
  end)

  it("are all returned by position, and ignored by execute", function()
    local both = { { 1, 1, 1, 1 } }
    refused(conn:fetch(JOIN))
    assert.same(both, conn:fetchall(JOIN))
    assert.same({ "id", "a", "id", "a" }, conn:query(JOIN).columns)
    assert.same(both[1], conn:rows(JOIN, ARRAYS)())
    assert.same(both, conn:pipeline({ { JOIN } }, ARRAYS)[1])
    assert.same(both, conn:atomic({ { "UPDATE t SET a = 1" }, { JOIN } }, ARRAYS)[2])
    assert.equal(1, conn:fetchval(JOIN))
    assert(conn:execute(JOIN))
  end)

  it("are refused by a pool's cache, watch and once", function()
    with_pool({}, function(pool)
      for _ = 1, 2 do refused(pool:fetch(JOIN, dqlite.options { max_age = 60 })) end
      refused(iterate(pool:watch(JOIN)))
      refused(pool:once("id", { { "UPDATE t SET a = 0" }, { JOIN } }))
    end)
    live.left(conn, other, { 1 })
  end)

  it("undo only their own among a pool's shared writes", function()
    if not has_returning() then return pending "the server lacks RETURNING" end
    with_pool({ max_size = 1 }, function(pool)
      local jobs = {}
      for i = 1, 20 do
        jobs[i] = function()
          assert(pool:fetch "UPDATE t SET a = a + 1 RETURNING id, a")
          refused(pool:fetch "UPDATE t SET a = 0 RETURNING a, a")
          refused(pool:atomic { { "UPDATE t SET a = 0" }, { JOIN } })
          refused(pool:fetchone(JOIN))
        end
      end
      live.run_all(jobs)
    end)
    live.left(conn, other, { 21 })
  end)
end)
