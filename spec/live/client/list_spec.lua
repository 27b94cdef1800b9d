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
      { timeout = watchdog.SECONDS }))
    assert.same({ 2 }, conn:fetchcol((sql:format("id"):gsub("%?", ":ids")),
      { ids = dqlite.list { 2 } }))
    assert.equal(1, conn:execute("DELETE FROM t WHERE id IN (SELECT value FROM json_each(?))",
      dqlite.list { 2 }).rows_affected)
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
    live.raises(function() dqlite.list { a = 1 } end)
    live.raises(function() dqlite.list(1, 2) end)
    live.raises(function() dqlite.list() end)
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
