-- The prompt of `luadqlite sql`, in a real terminal. Needs no DQLITE_SERVERS.
local attempts = require "spec.support.attempts"
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local eventually = require "spec.support.eventually"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local terminal = require "spec.live.command.terminal"
local watchdog = require "spec.support.watchdog"

local CTRL_C, CTRL_D, UP = "\3", "\4", "\27[A"

local NUMBERS = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) "
local ENDLESS_READ = NUMBERS .. "SELECT count(*) FROM c;"
local ENDLESS_WRITE = NUMBERS .. "INSERT INTO t SELECT max(n) FROM c;"

local NO_EDITOR = [[LUA_INIT='require "dqlite.terminal_core".load_editor = function() end']]
local NO_PINGS = [[LUA_INIT='require "dqlite.protocol.channel".PING_AFTER_SECONDS = math.huge']]

local home, node

local function launch(arguments, environment)
  local command = subprocess.lua_command("bin/luadqlite", "--cluster", node.address, "--timeout",
    tostring(2 * watchdog.SECONDS))
  return terminal.start(("HOME=%s INPUTRC=/dev/null TERM=xterm LC_ALL=C.UTF-8 %s %s %s"):format(
    home.path, environment or "", command, arguments), home:fresh "screen")
end

-- Types a line. Waits for some texts, and then for a prompt, which is the last argument.
local function enter(screen, line, ...)
  return screen:type(line .. "\r"):expect("\n", ...)
end

-- Starts the prompt on a database with an empty table t.
local function open(options, environment)
  local conn = assert(node:connect { database = "shop" })
  assert(conn:script "DROP TABLE IF EXISTS t; CREATE TABLE t (a UNIQUE)")
  conn:close()
  local screen = launch("sql shop " .. (options or ""), environment)
  screen:expect "shop> "
  return screen
end

local function committed_rows()
  local conn = assert(node:connect { database = "shop" })
  local count = assert(conn:fetchval "SELECT count(*) FROM t")
  conn:close()
  return count
end

local function cpu_ticks()
  local stat = scratch.read(("/proc/%d/stat"):format(node.pid))
  return tonumber(stat:match("%) " .. ("%S+ "):rep(11) .. "(%d+)"))
end

-- Enters an endless statement, and presses keys once the node is working on it.
local function interrupt(screen, line, keys)
  local before = cpu_ticks()
  enter(screen, line)
  eventually("the node is busy", function() return cpu_ticks() > before + 10 end)
  screen:type(keys or CTRL_C)
end

local function press_twice(screen)
  screen:type(CTRL_C):expect "press Ctrl-C again"
  screen:type(CTRL_C)
end

local function has_unread_request()
  return subprocess.output_of("ss -Htn src " .. node.address):find "ESTAB%s+[1-9]"
end

describe("the prompt", function()
  before_each(function()
    home = scratch.new()
    node = cluster.start { nodes = 1 }.nodes[1]
  end)
  after_each(function()
    terminal.close_all()
    cluster.stop_all()
    home:close()
  end)

  it("ends results with their row count", function()
    local screen = open()
    enter(screen, "INSERT INTO t VALUES (1), (2);", "2 rows\nshop> ")
    enter(screen, "SELECT a", "   -> ")
    enter(screen, "FROM t; SELECT 3 AS b; -- two", "a\n1\n2\n(2 rows)\nb\n3\n(1 row)\nshop> ")
    enter(screen, "DELETE FROM t WHERE a = 2 RETURNING a;", "a\n2\n(1 row)\nshop> ")
    enter(screen, "INSERT OR FAIL INTO t VALUES (5), (1);", "UNIQUE constraint", "shop> ")
    assert.equal(2, committed_rows())
    screen:type(CTRL_D):expect "[status 0]"
  end)

  it("explains a statement without values for its parameters", function()
    enter(open(), "EXPLAIN QUERY PLAN DELETE FROM t WHERE a IN (?, :a, @b, $c, ?9);", "SEARCH t",
      "shop> ")
  end)

  it("prints no row counts into a pipe", function()
    local screen = launch "sql shop | cat"
    screen:expect "shop> "
    assert.equal("SELECT 7 AS a;\na\n7\nshop> ", enter(screen, "SELECT 7 AS a;", "shop> "))
  end)

  it("has commands", function()
    local screen = open()
    enter(screen, "CREATE VIEW v AS\rSELECT 1; CREATE INDEX i ON t (a);", "shop> ")
    enter(screen, ".tables", "t\nv\nshop> ")
    enter(screen, ".tables x%", "No table matches x%.\nshop> ")
    enter(screen, ".schema t", "CREATE TABLE t (a UNIQUE);\nCREATE INDEX i ON t (a);\nshop> ")
    enter(screen, ".schema", "CREATE VIEW v AS\nSELECT 1;\nshop> ")
    enter(screen, ".databases", "shop      16.4 kB\n", "shop> ")
    enter(screen, ".mode vertical", "shop> ")
    enter(screen, "SELECT 'x' || char(10) || 'y' AS a, NULL AS long UNION ALL SELECT 1, 2;",
      "   a = x\n       y\nlong = NULL\n\n   a = 1\nlong = 2\n(2 rows)\nshop> ")
    enter(screen, ".mode round", "Usage: .mode", "shop> ")
    enter(screen, ".timer on", "shop> ")
    assert.matches("\nTime: [%d.]+ ms\n", enter(screen, "SELECT 1;", "shop> "))
    enter(screen, ".timer off", "shop> ")
    assert.not_matches("Time", enter(screen, "SELECT 1;", "shop> "))
    enter(screen, ".help", ".tables", ".schema", ".databases", ".mode", ".timer", "shop> ")
    enter(screen, ".nothing", "Unknown command .nothing", "shop> ")
    enter(screen, ".quit", "[status 0]")
  end)

  it("runs a command that is given as an argument", function()
    open()
    launch "sql shop .schema":expect("CREATE TABLE t (a UNIQUE);\n", "[status 0]")
    launch "sql shop '.tables t%' </dev/null | cat":expect "t\n[status 0]"
    launch "sql shop .databases":expect("shop  ", "[status 0]")
    launch(("--cluster dqlite://%s/shop sql .tables"):format(node.address)):expect "t\n[status 0]"
    launch "sql shpo .schema":expect("there is no database shpo", "[status 1]")
    launch "sql shop .nothing":expect("Unknown command .nothing", "[status 1]")
  end)

  it("names working equivalents of sqlite3's .dump, .read and .import", function()
    local screen = open()
    local function follow(command, database, file)
      local advice = enter(screen, command, "shop> "):match "\n  luadqlite ([^\n]*)"
      local words = { DATABASE = database, TABLE = "t", FILE = file, NEW_FILE = file }
      return launch((assert(advice, command):gsub("[%u_]+", words))):expect "[status 0]"
    end
    local function file_with(text)
      local path = home:fresh "input"
      local file = assert(io.open(path, "w"))
      assert(file:write(text) and file:close())
      return path
    end
    follow(".import a.csv t", "shop", file_with "a\n7\n")
    follow(".read a.sql", "shop", file_with "INSERT INTO t VALUES (8);")
    assert.equal(2, committed_rows())
    if subprocess.output_of "command -v sqlite3 || :" == "" then return pending "needs sqlite3" end
    assert.matches("VALUES%(7%);\n.*VALUES%(8%);", follow(".dump", "shop", home:fresh "copy"))
  end)

  it("completes keywords, table names and commands", function()
    local screen = open()
    enter(screen, 'CREATE TABLE orders AS SELECT 7 AS a; CREATE TABLE "my list" (b);', "shop> ")
    enter(screen, "SEL\t* fr\tord\t;", "a\n7\n(1 row)\nshop> ")
    enter(screen, "SELECT * FROM my\t;", "b\n(0 rows)\nshop> ")
    enter(screen, ".sch\tor\t", "CREATE TABLE orders", "shop> ")
  end)

  it("keeps whole statements in a private history", function()
    local screen = open()
    enter(screen, "SELECT 40 -- a comment", "-> ")
    enter(screen, "+ 2 AS a;", "a\n42\n", "shop> ")
    enter(screen, UP, "a\n42\n", "shop> ")
    screen:close()
    enter(open(), UP, "a\n42\n", "shop> ")
    assert.equal("600\n", scratch.run(home.path, "stat -c %a .luadqlite_history"))
  end)

  it("shows a transaction, and refuses the rest of one that has failed", function()
    local screen = open()
    enter(screen, "SAVEPOINT s;", "shop*> ")
    enter(screen, "ROLLBACK TO\rSAVEPOINT s; RELEASE\rSAVEPOINT s; SELECT 6 * 7;", "42\n", "shop> ")
    enter(screen, "BEGIN; INSERT INTO t VALUES (1);", "shop*> ")
    enter(screen, "INSERT OR ROLLBACK INTO t VALUES (1); INSERT INTO t VALUES (2);",
      "The transaction was rolled back", "Not run", "shop!> ")
    enter(screen, "COMMIT;", "Nothing was committed", "shop> ")
    enter(screen, "BEGIN; INSERT INTO t VALUES (3);", "shop*> ")
    screen:type(CTRL_D):expect("there was no COMMIT", "[status 0]")
    assert.equal(0, committed_rows())
  end)

  it("commits nothing of a pasted transaction that has an error", function()
    local screen = open(nil, NO_EDITOR)
    local function paste(lines, message)
      screen:type(lines .. "\rINSERT INTO t VALUES (2);\rCOMMIT;\r")
      screen:expect(message, "Not run: the transaction has failed", "Nothing was committed")
      assert.equal(0, committed_rows())
    end
    for line, message in pairs {
      ["INSERT INTO t VALUES (1);"] = "UNIQUE constraint",
      ["SELECT 1\rDELETE FROM t;"] = "syntax error",
      ["INSERT INTO t VALUES (?);"] = "parameter",
      ["INSERT INTO t VALUES ('\233');"] = "UTF-8",
      ["ROLLBACK TO s;"] = "no such savepoint",
      ["BEGIN;"] = "within a transaction",
      [".import a.csv t"] = "--insert-into",
      ["CREATE OR REPLACE TRIGGER g AFTER INSERT ON t BEGIN\rSELECT 1;\rEND;"] = "syntax error",
      ["DELETE FROM u;\rBEGIN;"] = "no such table",
      ["COMMIT\rBEGIN;"] = "begins a transaction.\nThe transaction was rolled back",
    } do
      paste("BEGIN;\rINSERT INTO t VALUES (1);\r" .. line, message)
    end
    paste("SAVEPOINT s;\rINSERT INTO t VALUES (1);\rDELETE FROM u;\rRELEASE s;", "no such table")
    for _, line in ipairs { "START TRANSACTION;", "BEGIN WORK;", "BEGIN TRANSACTION '\233';",
      "PRAGMA foreign_keys = ON\rBEGIN;", "SELECT 1\r  begin; -- an alias", "# fix\rSAVEPOINT s;",
      "SELECT 1\rBEGIN IMMEDIATE TRANSACTION;", "SAVEPOINT s\rDELETE FROM t;", "BEGN;",
      "BEIGN IMMEDIATE;", "EGIN;", "SAVEPONT s;" } do
      paste(line, "No transaction was started")
    end
    enter(screen, "SELECT 'a\rBEGIN;' AS\rbegin_at, 7 * 7 AS begin;", "49\n")
    enter(screen, "SELECT 8 * 8 AS\rbegin; SELECT 9 * 9 AS begin ORDER BY\rbegin;", "64\n", "81\n")
    enter(screen, "SELECT 11 * 11 AS begin ORDER BY 1,\rbegin;", "121\n")
    enter(screen, "SELEC 1; BEGIN; INSERT INTO t VALUES (1); COMMIT; SELECT 6 * 7;", "42\n")
    assert.equal(1, committed_rows())
  end)

  it("names --timeout after a timeout", function()
    attempts.with_growing_timeout(0.5, function(seconds)
      local screen = open("--timeout " .. seconds)
      assert.matches("timeout: .*use %-%-timeout", enter(screen, ENDLESS_READ, "shop> "))
    end)
  end)

  for name, environment in pairs { ["with readline"] = "", ["without it"] = NO_EDITOR } do
    it("drops the input at Ctrl-C, " .. name, function()
      local screen = open("", environment)
      enter(screen, "INSERT INTO t", "-> ")
      screen:type "VALUES (1)":expect "(1)"
      screen:type(CTRL_C):expect "\nshop> "
      screen:type(CTRL_C):expect "\nshop> "
      enter(screen, "SELECT count(*) AS n FROM t;", "n\n0\n", "shop> ")
      screen:type(CTRL_D):expect "[status 0]"
    end)
  end

  it("keeps a transaction if Ctrl-C follows the end of a paste", function()
    local screen = open()
    enter(screen, "BEGIN;\r-- the end", "the end\n", "shop*> ")
    assert.matches("shop%*> $", screen:type(CTRL_C):expect("\nshop", "> "))
  end)

  it("cancels a query, and keeps the transaction", function()
    local screen
    attempts.until_undisturbed(function() -- the node has three seconds to respond
      terminal.close_all()
      screen = open()
      enter(screen, "BEGIN; INSERT INTO t VALUES (1);", "shop*> ")
      interrupt(screen, ENDLESS_READ)
      assert.matches("shop%*> $", screen:expect("Cancelled.\n", "> "))
    end)
    enter(screen, "COMMIT;", "shop> ")
    assert.equal(1, committed_rows())
  end)

  local INSERT = "INSERT INTO t VALUES (2);"
  for name, paste in pairs {
    ["the rest of a line"] = { ENDLESS_READ .. INSERT },
    ["an incomplete statement"] = { ENDLESS_READ .. "INSERT" },
    ["a bracketed paste"] = { "\27[200~" .. ENDLESS_READ .. "\r\r" .. INSERT .. "\27[201~" },
    ["a plain paste"] = { ENDLESS_READ .. "\r" .. INSERT },
    ["a paste without readline"] = { ENDLESS_READ .. "\r" .. INSERT, NO_EDITOR },
  } do
    it("rolls back a transaction if Ctrl-C drops " .. name, function()
      local screen = open(nil, paste[2])
      enter(screen, "BEGIN; INSERT INTO t VALUES (1);", "shop*> ")
      interrupt(screen, paste[1])
      assert.matches("rolled back.*shop!> $", screen:expect("Cancelled.\n", "> "))
      enter(screen, "COMMIT;", "Nothing was committed")
      assert.equal(0, committed_rows())
    end)
  end

  it("cancels a query whose rows are being printed", function()
    local screen = open()
    enter(screen, NUMBERS .. "SELECT n FROM c;", "\n1000\n")
    screen:type(CTRL_C):expect("Cancelled.\n", "shop> ")
    enter(screen, "SELECT 6 * 7;", "42\n", "shop> ")
  end)

  it("reads a result in a transaction to its end if the node is not guarded", function()
    node = cluster.start_one()
    local screen = open()
    enter(screen, "BEGIN; INSERT INTO t VALUES (1);", "shop*> ")
    interrupt(screen, ENDLESS_READ)
    screen:expect "press Ctrl-C again"
    core.sleep(1.5) -- longer than the prompt waits otherwise
    assert.not_matches("Cancelled", screen:type "?":expect "?")
    screen:type(CTRL_C):expect("Cancelled.\n", "The transaction was rolled back", "shop!> ")
  end)

  it("cancels a write", function()
    local screen = open()
    enter(screen, "PRAGMA foreign_keys = ON;", "shop> ")
    interrupt(screen, ENDLESS_WRITE)
    screen:expect("Cancelled. The statement was not applied.\n", "PRAGMA settings", "shop> ")
    enter(screen, "INSERT INTO t VALUES (1);", "1 row\n", "shop> ")
    assert.equal(1, committed_rows())
  end)

  it("says that a cancelled write has rolled back its transaction", function()
    local screen = open()
    enter(screen, "BEGIN; INSERT INTO t VALUES (1);", "shop*> ")
    interrupt(screen, ENDLESS_WRITE, "")
    press_twice(screen)
    screen:expect("not applied", "The transaction was rolled back", "shop!> ")
    enter(screen, "INSERT INTO t VALUES (2);", "Not run", "shop!> ")
    enter(screen, "SELECT count(*) AS n FROM t;", "n\n0\n", "shop!> ")
    enter(screen, "ROLLBACK;", "shop> ")
  end)

  it("says that the outcome of a COMMIT is unknown, and cancels a reconnect", function()
    local screen = open(nil, NO_PINGS) -- after an idle second, one would precede the COMMIT
    enter(screen, "BEGIN; INSERT INTO t VALUES (1);", "shop*> ")
    node:freeze()
    enter(screen, "COMMIT;")
    eventually("COMMIT was sent", has_unread_request)
    press_twice(screen)
    local said = screen:expect "> "
    assert.matches("The outcome is unknown", said)
    assert.not_matches("rolled back", said)
    enter(screen, "SELECT 1;", "looking for the leader")
    screen:type(CTRL_C):expect("Cancelled.\n", "shop> ")
    local second = launch "sql shop"
    second:expect "looking for the leader"
    second:type(CTRL_C):expect "[status 130]"
    node:thaw()
    enter(screen, "SELECT 6 * 7;", "42\n", "shop> ")
  end)
end)
