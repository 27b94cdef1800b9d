-- Deleted rows are in no later backup (docs/security.md, Erase deleted data).
local clean_copy = require "dqlite.command.clean_copy"
local cluster = require "spec.support.cluster"
local operator = require "spec.live.command.operator"
local plain = require "spec.support.round_trip.plain"
local scratch = require "spec.support.scratch"

local HISTORY = [[
PRAGMA user_version = 7; PRAGMA application_id = -8;
CREATE TABLE old (id INTEGER PRIMARY KEY AUTOINCREMENT, v); CREATE INDEX i ON old (v);
WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 2000)
  INSERT INTO old SELECT i, iif(i % 100, 'secret ', 'public ') || i FROM n;
CREATE TABLE t (v CHECK (main.t.v <> "")); INSERT INTO t SELECT v FROM old;
CREATE TABLE u AS SELECT v FROM old; CREATE INDEX j ON u (v); ANALYZE;
DROP TABLE old; INSERT INTO sqlite_sequence (rowid, name, seq) VALUES (5, 'next', 9);
CREATE TABLE reuses_page (v);
DELETE FROM t WHERE v LIKE 'sec%'; DELETE FROM u WHERE v LIKE 'sec%';]]

local WAYS = { "shop sent.db", "--dir $DIR shop read.db", "--dir $DIR --all set",
  [[--all --keep 1 "file:it's"]] }

describe("a backup after a DELETE", function()
  local dir, shell, wanted

  before_each(function()
    local nodes
    dir = scratch.new()
    shell, nodes = operator(dir.path)
    scratch.write(dir.path .. "/history", HISTORY)
    assert.equal("", shell "mkdir out; luadqlite sql shop <history")
    local object = assert(require "dqlite".cluster(nodes:addresses(),
      require "spec.support.patient" ()))
    assert(object:dump("shop", { to = dir.path }))
    object:close()
    assert.matches("secret", scratch.read(dir.path .. "/shop"))
    wanted = plain.describe(dir.path .. "/shop")
  end)

  after_each(function()
    cluster.stop_all()
    dir:close()
  end)

  local COPIES = "find out -type f ! -name MANIFEST ! -name '.*.cluster'"

  local function assert_copies(count)
    assert.equal("", shell "find out -name '*incomplete' -o -type f ! -perm 600")
    local _, found = shell(COPIES):gsub("%S+", function(name)
      local path = dir.path .. "/" .. name
      assert.equal("\16\0\1\1", scratch.read(path):sub(17, 20)) -- the page size, and no WAL
      assert.is_nil(plain.difference(wanted, plain.describe(path)))
    end)
    assert.equal(count, found)
  end

  it("has everything but the deleted rows", function()
    for _, way in ipairs(WAYS) do
      local path, size = shell("cd out; luadqlite backup " .. way):match "^(%S+): (%S+) kB\n"
      assert.near(#scratch.read(dir.path .. "/out/" .. path), size * 1000, 100)
    end
    assert.matches("restored\n$", shell "cd out; luadqlite restore --replace set")
    assert_copies(#WAYS + 1)
    assert.equal("status 1\n", shell "grep -rl secret out")
  end)

  it("has no free pages if a table uses AUTOINCREMENT", function()
    shell [[luadqlite sql shop "CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT)"
      luadqlite backup shop out/a]]
    assert.equal("\0\0\0\0", scratch.read(dir.path .. "/out/a"):sub(37, 40))
  end)

  it("lacks them even if it cannot be restored", function()
    shell [[luadqlite sql shop "CREATE TABLE v AS SELECT 'not JSON' AS a;
      ALTER TABLE v ADD b AS (json(a))"]]
    assert.matches("kept as out/a.unrestorable", shell "luadqlite backup shop out/a")
    assert.equal("out/a.unrestorable:0\nstatus 1\n", shell "grep -rc secret out")
  end)

  -- Injects a fault into the rewrite of a copy in `parent`.
  local function back_up_with(fault, parent, way)
    return shell(([[export LUA_INIT='require "dqlite.core".random = function() return 0 end'
      WRAPPER="strace -o /dev/null -e inject=/write:%s:when=3+
        -P $(pwd -P)/%s/.0.dqlite-incomplete/copy"
      luadqlite backup %s; exit]]):format(fault, parent, way))
  end

  it("removes what a killed rewrite has left #strace", function()
    back_up_with("signal=KILL", "out", "shop out/a")
    assert.equal(".0.dqlite-incomplete\n", shell "ls -A out")
    shell "luadqlite backup shop out/b"
    assert_copies(1)
  end)

  it("is kept, with a warning, if the disk has no room to rewrite it #strace", function()
    for way, parent in pairs {
      ["shop out/a"] = "out",
      ["--dir $DIR --all out/set"] = "out/set/.dqlite-incomplete",
    } do
      local said = back_up_with("error=ENOSPC", parent, way)
      assert.matches("warning: the copy of shop may contain deleted rows.*disk is full", said)
      assert.not_matches("status", said)
    end
    assert_copies(2)
  end)

  it("lacks the samples that some builds of SQLite keep in sqlite_stat4", function()
    local path = dir.path .. "/shop"
    local db = plain.open(path)
    assert(db:run "PRAGMA writable_schema = ON")
    assert(db:run "CREATE TABLE IF NOT EXISTS sqlite_stat4 (tbl, idx, neq, nlt, ndlt, sample)")
    assert(db:run "INSERT INTO sqlite_stat4 (sample) VALUES ('secret')")
    db:close()
    assert(clean_copy(path, path))
    assert.is_nil((scratch.read(path):find "secret"))
  end)

  it("is not rewritten by an SQLite that would change its rowids", function()
    local source = require "dqlite.cluster.restore_source"
    local file = assert(source.open(dir.path .. "/shop"))
    local class, run = getmetatable(file), file.select
    file:close()
    stub(class, "select", function(self, text)
      local rows, err = run(self, text)
      if text:find "^ATTACH" then assert(run(self, "VACUUM clean")) end
      return rows, err
    end)
    finally(function() class.select:revert() end)
    assert.matches('the rowids of "t" would change', select(2,
      clean_copy(dir.path .. "/shop", dir.path .. "/out/a")))
    assert_copies(0)
  end)
end)
