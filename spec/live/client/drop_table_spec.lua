-- DROP TABLE in the lsqlite3 and LuaSQL APIs (docs/coming-from.md).
local live = require "spec.support.live"
local luasql = require "dqlite.luasql"
local sqlite3 = require "dqlite.lsqlite3"

-- Each returns a connection, and a function that runs a statement and returns its error message.
local APIS = {
  lsqlite3 = function(server)
    sqlite3.configure(server.address, live.patient())
    local db = sqlite3.open(server.database)
    return db, function(sql) return db:exec(sql) ~= sqlite3.OK and db:errmsg() or nil end
  end,
  LuaSQL = function(server)
    local db = assert(luasql.dqlite(server.address):connect(server.database))
    return db, function(sql) return (select(2, db:execute(sql))) end
  end,
}

for api, open in pairs(APIS) do
  live.each("DROP TABLE through " .. api, function(server)
    local db, error_of, other

    local function run(...)
      for _, sql in ipairs { ... } do assert.is_nil(error_of(sql)) end
    end

    local function add_child(action)
      run(([[CREATE TABLE "c""%%" ("a b" REFERENCES P ON DELETE %s)]]):format(action),
        [[INSERT INTO "c""%" VALUES (1)]])
    end

    local function children() return other:fetchcol [[SELECT * FROM "c""%"]] end

    local function refused(sql)
      assert.matches("PRAGMA foreign_keys = OFF", error_of(sql or "DROP TABLE p"))
    end

    before_each(function()
      other, db, error_of = server:connect(), open(server)
      run("CREATE TABLE p (id INTEGER PRIMARY KEY, up REFERENCES p ON DELETE CASCADE)",
        "INSERT INTO p VALUES (1, NULL), (2, 1)")
    end)
    after_each(function() db:close() end)

    for _, action in ipairs { "CASCADE", "SET NULL", "SET DEFAULT" } do
      it("is refused if it would " .. action, function()
        add_child(action)
        run "CREATE TABLE pragma_foreign_key_list (a)"
        for _, name in ipairs { "p", "IF EXISTS 'P'", '/**/"MAIN" . [p];' } do
          refused("drop/**/table " .. name)
        end
        assert.same({ 1 }, children())
      end)
    end

    it("leaves a transaction open, in which the PRAGMA has no effect", function()
      run("BEGIN", "PRAGMA foreign_keys = ON")
      add_child "CASCADE"
      refused()
      run "COMMIT"
      assert.same({ 1 }, children())
    end)

    for value, rows in pairs { ON = {}, OFF = { 1 } } do
      it("obeys PRAGMA foreign_keys = " .. value, function()
        add_child "CASCADE"
        run("PRAGMA foreign_keys = " .. value, "DROP TABLE p")
        assert.same(rows, children())
      end)
    end

    it("runs if no row of another table references the table", function()
      add_child "CASCADE"
      run([[UPDATE "c""%" SET "a b" = NULL]], "DROP TABLE p", "DROP TABLE IF EXISTS p")
      assert.matches("no such table", error_of "DROP TABLE p")
      assert.matches("incomplete input", error_of "DROP TABLE")
    end)

    it("is refused if an action on the table itself would fire a trigger", function()
      run("CREATE TABLE t (a)", "CREATE TRIGGER d AFTER DELETE ON p BEGIN DELETE FROM t; END")
      refused()
    end)

    it("tells a temporary table from the one that it hides", function()
      add_child "CASCADE"
      run("CREATE TEMP TABLE p (id PRIMARY KEY)", "INSERT INTO p VALUES (1)",
        "CREATE TEMP TABLE c (a REFERENCES p ON DELETE CASCADE)", "INSERT INTO c VALUES (1)")
      refused()
      run("DROP TABLE c", "DROP TABLE p")
      refused()
    end)
  end)
end
