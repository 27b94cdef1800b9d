-- dqlite.list for IN lists, and dqlite.quote_name (docs/queries-and-types.md, Types).

local dqlite = require "dqlite"
local live = require "spec.support.live"
local watchdog = require "spec.support.watchdog"

local null = dqlite.null

live.each("dqlite.list", function(server)
  local conn

  before_each(function() conn = server:connect() end)

  -- Returns the values of a list as SQLite reads them, with their types.
  local function elements(list)
    return conn:fetchall("SELECT value, typeof(value) FROM json_each(?)", dqlite.list(list))
  end

  it("can be used with IN", function()
    assert(conn:execute "CREATE TABLE t (id INTEGER PRIMARY KEY, name)")
    assert(conn:execute "INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'it''s')")
    local sql = "SELECT id FROM t WHERE %s IN (SELECT value FROM json_each(?)) ORDER BY id"
    local function ids(column, list) return conn:fetchcol(sql:format(column), dqlite.list(list)) end
    for _ = 1, 4 do
      assert.same({ 1, 3 }, ids("id", { 3, 1, 99, 1 }))
      assert.same({}, ids("id", {}))
      assert.same({ 1, 3 }, ids("name", { "it's", "a" }))
    end
    assert.same({ 2 }, conn:fetchcol(sql:format("id"), { dqlite.list { 2 } },
      dqlite.options { timeout = watchdog.SECONDS }))
    assert.same({ 2 }, conn:fetchcol((sql:format("id"):gsub("%?", ":ids")),
      { ids = dqlite.list { 2 } }))
    assert.equal(1, conn:execute("DELETE FROM t WHERE id IN (SELECT value FROM json_each(?))",
      dqlite.list { 2 }).rows_affected)
  end)

  it("finds every float, in short lists and in long ones", function()
    local floats = { -81.705959, -17.481128, 5e-324, 1.7976931348623157e308 }
    for i = 1, 20000 do floats[#floats + 1] = dqlite.real((i * 17989 - 180000000) / 1e6) end
    assert(conn:execute "CREATE TABLE t (x REAL)")
    local sets = {}
    for i, float in ipairs(floats) do sets[i] = { float } end
    assert(conn:executemany("INSERT INTO t VALUES (?)", sets))
    for _, list in ipairs { { floats[1], floats[2] }, floats } do
      assert.equal(#list, conn:fetchval("SELECT count(*) FROM t WHERE x IN (?)", dqlite.list(list)))
    end
  end)

  it("keeps all 64 bits of integers", function()
    local digits = { "9223372036854775807", "-9223372036854775808", "9007199254740993", "0", "-1" }
    local list = {}
    for i, text in ipairs(digits) do list[i] = dqlite.int64(text) end
    assert.same(digits, conn:fetchcol("SELECT CAST(value AS TEXT) FROM json_each(?)",
      dqlite.list(list)))
    for _, row in ipairs(elements(list)) do assert.equal("integer", row[2]) end
  end)

  it("keeps REALs, including whole ones", function()
    assert.same({ { 1.5, "real" }, { 2, "real" }, { 1e300, "real" }, { -0.1, "real" } },
      elements { 1.5, dqlite.real(2), 1e300, -0.1 })
    assert.same({ { math.huge, "real" } }, elements { math.huge })
  end)

  it("keeps strings: quotes, newlines, backslashes, any UTF-8", function()
    local strings = { "it's", 'a "b"', "a\nb\r\t\\", "", "größe 日本 \240\159\152\128", "\1\31\127",
      "]", "',", "NULL", "1", "a/b" }
    local rows = elements(strings)
    for i, text in ipairs(strings) do assert.same({ text, "text" }, rows[i]) end
    assert.equal(#strings, #rows)
  end)

  it("keeps NULL, and turns booleans into 1 and 0", function()
    assert.same({ { 1, "integer" }, { 0, "integer" }, { null, "null" }, { null, "null" } },
      elements { true, false, null, nil, n = 4 })
  end)

  it("may be long", function()
    local list = {}
    for i = 1, 20000 do list[i] = i end
    assert.equal(20000 * 20001 / 2,
      conn:fetchval("SELECT sum(value) FROM json_each(?)", dqlite.list(list)))
  end)

  it("raises for values that JSON cannot hold, and for what is not a list", function()
    live.raises(function() dqlite.list { dqlite.blob "x" } end)
    live.raises(function() dqlite.list { "a\0b" } end)
    live.raises(function() dqlite.list { print } end)
    live.raises(function() dqlite.list { {} } end)
    live.raises(function() dqlite.list { dqlite.list {} } end)
    live.raises(function() dqlite.list { a = 1 } end)
    live.raises(function() dqlite.list(1, 2) end)
    live.raises(function() dqlite.list() end)
  end)
end)

live.each("dqlite.list in IN (?)", function(server)
  local list = dqlite.list
  local SELECT, DELETE = "SELECT a FROM t WHERE a IN (?)", "DELETE FROM t WHERE a NOT IN (?)"
  local conn

  before_each(function()
    conn = server:connect()
    assert(conn:script "CREATE TABLE t (a); INSERT INTO t VALUES (1), (2), (3)")
  end)

  local function remaining() return conn:fetchcol "SELECT a FROM t" end

  local function refused(...)
    assert.matches("tostring(list)", live.fails("value", ...).message, 1, true)
  end

  it("compares like a literal list", function()
    local values = { ["1"] = 1, ["'1'"] = "1", ["1.0"] = dqlite.real(1), ["'1.0'"] = "1.0",
      ["0.1"] = 0.1, ["1e300"] = dqlite.real(1e300), ["'a'"] = "a", ["'A'"] = "A", ["'a '"] = "a ",
      ["''"] = "", ["'[1]'"] = "[1]", NULL = null, FALSE = false,
      ["9007199254740992"] = dqlite.int64 "9007199254740992",
      ["9007199254740993"] = dqlite.int64 "9007199254740993",
      ["' +9007199254740993'"] = " +9007199254740993",
      ["-9223372036854775808"] = dqlite.int64 "-9223372036854775808" }
    assert(conn:script [[CREATE TABLE v (i INTEGER, r REAL, n NUMERIC, t TEXT, b BLOB,
      c TEXT COLLATE NOCASE, s COLLATE RTRIM); CREATE INDEX vt ON v (t); CREATE INDEX vi ON v (i)]])
    local lists, padding = { [""] = list {} }, (", 7"):rep(100)
    for text, value in pairs(values) do
      assert(conn:execute("INSERT INTO v VALUES (?1, ?1, ?1, ?1, ?1, ?1, ?1)", value))
      lists[text], lists[text .. ", 7, 'z'"] = list { value }, list { value, 7, "z" }
      local long = { value }
      for i = 2, 101 do long[i] = 7 end
      lists[text .. padding] = list(long)
    end
    for left in ("i,r,n,t,b,c,s,+t,rowid,t COLLATE NOCASE"):gmatch "[^,]+" do
      local sql = ("SELECT @ IN (?1), @ NOT IN (?1), (SELECT count(*) FROM v WHERE @ IN (?1))"
        .. " FROM v ORDER BY rowid"):gsub("@", left)
      for text, value in pairs(lists) do
        local literal = left == "r" and text:gsub("740993", "740992") or text -- as documented
        assert.same(assert(conn:fetchall((sql:gsub("%?1", literal)))), conn:fetchall(sql, value),
          left .. " IN " .. text)
      end
    end
  end)

  it("gets the plan of a literal list if it is short", function()
    assert(conn:script [[CREATE INDEX ta ON t (a);
      CREATE VIEW totals AS SELECT a, count(*) AS n FROM t GROUP BY a]])
    local function plan(text, ...)
      return assert(conn:fetchall("EXPLAIN QUERY PLAN SELECT n FROM totals WHERE a IN " .. text,
        ...))
    end
    local function details(rows)
      for i, row in ipairs(rows) do rows[i] = row[4] end
      return rows
    end
    for _, length in ipairs { 0, 1, 2, 3, 30, 100 } do
      local values = {}
      for i = 1, length do values[i] = i end
      assert.same(details(plan("(" .. table.concat(values, ",") .. ")")),
        details(plan("(?)", list(values))), length)
    end
  end)

  it("keeps an aggregate if it is empty", function()
    assert.same({ 0 }, conn:fetchcol("SELECT count(*) + a IN (?) FROM t", list {}))
  end)

  it("finds its parameter by name or number, and not in comments or strings", function()
    assert.same({ { "IN (?)", 1, 0, 1, 5, 2 } }, conn:fetchall([[ /* ? */ SELECT 'IN (?)',
      1 in/* ( */(:a -- )
      ), 1 IN (?), 2 IN(?1), ?, json_array_length(:a);]], { [2] = "[1]", [3] = 5,
      a = list { 1, 2 } }))
  end)

  it("can alternate with single values, which are never expanded", function()
    local stmt = assert(conn:prepare(SELECT))
    for _ = 1, 3 do
      for value, rows in pairs { [list { 1, 3 }] = { 1, 3 }, ["[1,3]"] = {}, [2] = { 2 } } do
        assert.same(rows, stmt:fetchcol(value))
        assert.same(rows, conn:fetchcol(SELECT, value))
      end
    end
  end)

  it("ignores a table named json_each", function()
    assert(conn:script "CREATE TABLE json_each (value); INSERT INTO json_each VALUES (1)")
    assert.same({ 2 }, conn:fetchcol(SELECT, list { 2 }))
    assert(conn:execute("CREATE TABLE u AS " .. SELECT, list { 2 }))
    assert.same({ 2 }, conn:fetchcol "SELECT a FROM u")
    assert.same({ 2 }, conn:fetchcol("WITH json_each (value) AS (SELECT 1) " .. SELECT, list { 2 }))
  end)

  it("is refused where it would be one string", function()
    for _, where in ipairs { "a <> ?", "a NOT IN (?, 1)", "a NOT IN (1, ?)", "a NOT IN ((?))",
      "a NOT IN (SELECT ?)", "a NOT IN (VALUES (?))", "a IN (:a) OR a <> :a", "length(?)" } do
      refused(conn:execute("DELETE FROM t WHERE " .. where, list { 1 }))
    end
    refused(conn:executemany("INSERT INTO t VALUES (?)", { { 4 }, { list { 5 } } }))
    refused(conn:pipeline { { "DELETE FROM t" }, { "SELECT ?", list {} } })
    assert.same({ 1, 2, 3 }, remaining())
  end)

  it("works in rows, pipeline and executemany", function()
    assert.equal(2, live.count((conn:rows(SELECT, list { 1, 2 }))))
    assert.equal(1, conn:pipeline { { DELETE, list { 1, 2 } } }[1].rows_affected)
    assert(conn:executemany(DELETE, { { list { 1, 2 } }, { 2 }, { list { 2, 3 } } }))
    assert.same({ 2 }, remaining())
  end)

  it("works in cached reads and watches", function()
    local pool = assert(dqlite.create_pool(server.address, server:options()))
    finally(function() pool:close() end)
    local options = dqlite.options { max_age = 1000 }
    local function cached(value) return pool:fetchcol(SELECT, value, options) end
    assert.same({ 1 }, cached(list { 1 }))
    local queries = pool:stats().queries
    assert.same({ 1 }, cached(list { 1 }))
    assert.equal(queries, pool:stats().queries)
    assert.same({ { 2 }, {}, {} }, { cached(list { 2 }), cached "[1]", cached(dqlite.blob "[1]") })
    assert.same({ { a = 3 } }, pool:watch(SELECT, { list { 3 } })())
  end)

  it("works in the lsqlite3 and LuaSQL APIs", function()
    local sqlite3 = require "dqlite.lsqlite3"
    sqlite3.configure(server.address, live.patient())
    local db = sqlite3.open(server.database)
    local luasql = require "dqlite.luasql".dqlite(server.address):connect(server.database)
    finally(function() return db:close(), luasql:close() end)
    assert.equal(2, live.count((db:rows(SELECT, list { 1, 2 }))))
    assert.equal(1, luasql:execute(DELETE, list { 1, 2 }))
  end)
end)

live.each("dqlite.quote_name", function(server)
  it("never turns an unknown name into a value", function()
    local conn = server:connect()
    assert(conn:execute "CREATE TABLE t (a)")
    for _, name in ipairs { "x", "", "true", "null", "1", "current_date", "a` OR `a", '"a"' } do
      for _, sql in ipairs { "DELETE FROM t WHERE %s = 'x'", "CREATE INDEX i ON t (%s)" } do
        local err = live.fails("sql", conn:execute(sql:format(dqlite.quote_name(name))))
        assert.matches("no such column", err.message)
      end
    end
  end)

  it("quotes any name", function()
    local conn = server:connect()
    for _, name in ipairs { "plain", "two words", 'a "quoted" one', '"', '""', "it's", "select",
      "größe", "a;b--c", "[x]", "`y`", "1" } do
      local table_name, column = dqlite.quote_name(name), dqlite.quote_name(name .. '"x')
      assert(conn:execute(("CREATE TABLE %s (%s)"):format(table_name, column)))
      assert(conn:execute(("INSERT INTO %s (%s) VALUES (?)"):format(table_name, column), name))
      assert.same({ { [name .. '"x'] = name } },
        conn:fetch(("SELECT %s FROM %s"):format(column, table_name)))
      assert.equal(1, conn:fetchval("SELECT count(*) FROM sqlite_schema WHERE name = ?", name))
    end
    live.raises(function() dqlite.quote_name(1) end)
    live.raises(function() dqlite.quote_name "a\0b" end)
  end)
end)
