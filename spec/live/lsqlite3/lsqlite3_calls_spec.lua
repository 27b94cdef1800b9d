-- What the calls of dqlite.lsqlite3 return: the same as those of lsqlite3. If that is installed, it
-- runs the programs, too, which checks the expected results.
local live = require "spec.support.live"

-- Each program has a new database, `db`. Behind `-->` stands what a line returns.
local PROGRAMS = {
  ["reset and finalize return the error of a step"] = [[
    db:exec "CREATE TABLE t (a PRIMARY KEY, b CHECK (b > 0))" --> 0
    s = db:prepare "INSERT INTO t VALUES (?, ?)"
    s:bind_values(1, 0), s:step(), s:reset() --> 0 19 19
    db:errcode(), db:errmsg() --> 19 CHECK constraint failed: b > 0
    s:bind_values(1, 1), s:step(), s:reset() --> 0 101 0
    s:step(), db:errmsg() --> 19 UNIQUE constraint failed: t.a
    db:exec "SELECT 1", db:errcode() --> 0 0
    s:finalize(), db:errcode(), s:isopen() --> 19 19 false
    s = db:prepare "COMMIT"
    s:step(), s:step(), s:finalize() --> 1 1 1
    s = db:prepare "SELECT abs(-9223372036854775807 - 1)"
    s:step(), s:reset(), s:finalize() --> 1 1 0
    s = db:prepare "SELECT 1"
    db:exec "COMMIT", s:finalize() --> 1 0
  ]],
  ["NaN is NULL, and the last of two equal names wins"] = [[
    s = db:prepare "SELECT typeof(?) AS a, 1 AS b, 2 AS b"
    s:bind_values(0 / 0), s:step() --> 0 100
    s:get_named_values().a, s:get_named_values().b, s:finalize() --> null 2 0
  ]],
  ["prepare and rows report mistakes"] = [[
    db:prepare "SELECT missing" --> nil 1
    db:errcode(), db:errmsg() --> 1 no such column: missing
    db:prepare "SELCT 1" --> nil 1
    db:prepare "INSERT INTO t VALUES (1)" --> nil 1
    db:errmsg() --> no such table: t
    db:exec "BEGIN; CREATE TABLE t (a)" --> 0
    s = db:prepare "INSERT INTO t VALUES (1)"
    s:step(), s:finalize() --> 101 0
    pcall(db.nrows, db, "SELECT missing") --> false no such column: missing
    pcall(db.urows, db, "SELCT 1") --> false near "SELCT": syntax error
    db:prepare "  ":isopen() --> false
  ]],
  ["a statement steps through rows"] = [[
    s, rest = db:prepare "SELECT 1 AS a, NULL AS b UNION SELECT 2, 'two';SELECT 3"
    rest, s:columns(), list(s:get_names()) --> SELECT 3 2 {a,b}
    s:step(), db:errcode(), db:errmsg() --> 100 100 another row available
    s:get_value(0), s:get_value(1), list(s:get_values()) --> 1 nil {1}
    pcall(s.get_value, s, 2) --> false index out of range [0..1]
    s:step(), s:get_uvalues() --> 100 2 two
    s:get_name(1), s:data().b, s:idata()[2], s:inames()[2] --> b two two b
    type(s:itypes()), type(s:type()) --> table table
    table.remove(s:get_names()), s:get_named_values().b --> b two
    s:step(), db:errcode(), db:errmsg() --> 101 101 no more rows available
    s:step(), s:get_value(0), s:reset(), db:errcode() --> 100 1 0 0
    s:finalize(), (pcall(s.columns, s)) --> 0 false
  ]],
  ["a step reads what was written after a look at the columns"] = [[
    db:exec "CREATE TABLE t (a)" --> 0
    s = db:prepare "SELECT count(*) FROM t"
    s:columns(), db:exec "INSERT INTO t VALUES (1)" --> 1 0
    s:step(), s:get_value(0) --> 100 1
  ]],
  ["parameters have numbers and names"] = [[
    s = db:prepare "SELECT ?, :b, $c, @d"
    s:bind_parameter_count(), s:bind_parameter_name(1), s:bind_parameter_name(2) --> 4 nil :b
    s:bind_names { 1, 0, b = "b", c = "c", [4] = "four" } --> 0
    s:step(), s:get_uvalues() --> 100 1 b c four
    s:reset(), s:bind_values(true, false, nil, "x"), s:step() --> 0 0 100
    s:get_uvalues() --> 1 0 nil x
    pcall(s.bind_values, s, 1) --> false incorrect number of parameters to bind (1 given, 4 to bind)
    pcall(s.bind, s, 5, 1) --> false bind index out of range [1..4]
    db:exec "SELECT ?" --> 0
  ]],
  ["iterators end with their statement"] = [[
    db:exec "CREATE TABLE t (a UNIQUE); INSERT INTO t VALUES (1), (2)" --> 0
    next_row, s = db:urows "SELECT a FROM t"
    next_row(s), next_row(s), next_row(s) --> 1 2
    s:isopen(), (pcall(next_row, s)) --> false false
    s = db:prepare "INSERT INTO t VALUES (1)"
    pcall(s:rows(), s) --> false UNIQUE constraint failed: t.a
    s:finalize() --> 19
  ]],
  ["exec calls back with texts"] = [[
    function see(...) seen = { ... } return 0 end
    db:exec("SELECT 1700000000000000 AS a, 1.0 AS b", see, "data") --> 0
    seen[1], seen[2], list(seen[3]), list(seen[4]) --> data 2 {1700000000000000,1.0} {a,b}
    db:exec("SELECT 1e300, 1 / 3.0, -5, 'text'", see) --> 0
    list(seen[3]) --> {1.0e+300,0.333333333333333,-5,text}
  ]],
  ["exec returns ABORT unless a callback returns 0"] = [[
    db:exec("SELECT 1", function() return 1 end), db:errcode(), db:errmsg() --> 4 4 query aborted
    db:exec("SELECT 1", function() error "no room" end) --> 4
    db:exec("SELECT 1", function() end) --> 4
    db:exec("SELECT 1 WHERE 0", function() error "no room" end) --> 0
    db:exec("CREATE TABLE t (a); SELECT 1; DROP TABLE t", function() return 1 end) --> 4
    db:exec "DROP TABLE t" --> 0
    (pcall(db.exec, db, "SELECT 1", "text")) --> false
  ]],
  ["complete finds the end of a statement"] = [[
    sqlite3.complete "SELECT 1;", sqlite3.complete "SELECT 1" --> true false
    sqlite3.complete "SELECT 1; -- one", sqlite3.complete "SELECT 1 -- ;" --> true false
    sqlite3.complete "SELECT ';", sqlite3.complete "SELECT 1; SELECT 2" --> false false
    sqlite3.complete "", sqlite3.complete ";", sqlite3.complete "/* ;" --> false true false
    sqlite3.complete "CREATE TRIGGER g DELETE ON t BEGIN SELECT 1;" --> false
    sqlite3.complete "CREATE TRIGGER g DELETE ON t BEGIN SELECT 1; END;" --> true
  ]],
}

-- Returns a list as text.
local function list(values)
  local texts = {}
  for i, value in ipairs(values) do texts[i] = tostring(value) end
  return "{" .. table.concat(texts, ",") .. "}"
end

-- Returns results as text, without the place in an error message.
local function shown(...)
  local texts = {}
  for i = 1, select("#", ...) do texts[i] = tostring((select(i, ...))):gsub("^[^ :]+:%d+: ", "") end
  return table.concat(texts, " ")
end

local function compile(code, environment)
  local set = rawget(_G, "setfenv")
  if not set then return assert(load(code, "=line", "t", environment)) end
  return set(assert(loadstring(code, "=line")), environment) -- luacheck: ignore loadstring
end

local function run(sqlite3, program)
  local db = sqlite3.open ":memory:"
  local environment = setmetatable({ sqlite3 = sqlite3, db = db, list = list }, { __index = _G })
  for line in program:gmatch "[^\n]*%S" do
    local code, wanted = line:match "^%s*(.-) %-%-> (.*)$"
    local fn = compile(wanted and "return " .. code or line, environment)
    assert.equal(wanted or "", shown(fn()), code or line)
  end
  db:close()
end

live.each("dqlite.lsqlite3", function(server)
  local modules = { (require "dqlite.lsqlite3") }
  local found, original = pcall(require, "lsqlite3")
  if found then modules[2] = original end
  before_each(function() modules[1].configure(server.address, live.patient { memory = true }) end)

  for title, program in pairs(PROGRAMS) do
    it("as in lsqlite3: " .. title, function()
      for _, module in ipairs(modules) do run(module, program) end
    end)
  end
end)
