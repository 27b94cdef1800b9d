-- luadqlite --extension (docs/extensions.md)
local TINY = require "spec.support.extension"
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local operator = require "spec.live.command.operator"
local patient = require "spec.support.patient"
local quota = require "spec.support.quota"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"

local SCHEMAS = {
  check = "CREATE TABLE t (a CHECK (twice(a) > 0))",
  collation = "CREATE TABLE t (a COLLATE backwards)",
  unique = "CREATE TABLE t (a COLLATE backwards UNIQUE)",
  key = "CREATE TABLE t (a COLLATE backwards PRIMARY KEY, b DATE) WITHOUT ROWID",
  generated = "CREATE TABLE t (a, b DATE AS (twice(a)))",
  stored = "CREATE TABLE t (a, b AS (twice(a)) STORED)",
  expression = "CREATE TABLE t (a); CREATE INDEX i ON t (twice(a))",
  partial = "CREATE TABLE t (a); CREATE INDEX i ON t (a) WHERE twice(a)",
  module = "CREATE TABLE t (a); CREATE VIRTUAL TABLE b USING box",
}

local function succeeds(output)
  assert.not_matches("status %d", output)
  assert.not_matches("warning", output)
  return output
end

local function names_the_option(output)
  assert.matches("%-%-extension.*status 1", output)
  assert.not_matches("damaged", output)
  assert.not_matches("corrupt", output)
  return output
end

describe("luadqlite --extension", function()
  local place, shell, one, plain_shell
  setup(function()
    place = scratch.new()
    scratch.write(place.path .. "/tiny.so", scratch.read(TINY))
    shell, one =
      operator(place.path, { nodes = 1, extension = TINY, latency = cluster.NO_ELECTIONS })
    plain_shell = operator(place.path)
    succeeds(plain_shell "luadqlite sql old 'CREATE TABLE kept AS SELECT 1234'")
    for name, sql in pairs(SCHEMAS) do
      succeeds(shell(("luadqlite sql db_%s '%s; INSERT INTO t (a) VALUES (21)'"):format(name, sql)))
    end
    succeeds(shell "export DQLITE_EXTENSIONS=tiny.so:; luadqlite backup --dir $DIR --all set")
  end)
  teardown(function()
    cluster.stop_all()
    place:close()
  end)

  for name in pairs(SCHEMAS) do
    local function run(script, where)
      return (where or shell)((script:gsub("NAME", "db_" .. name)))
    end

    it("backs up, checks and restores: " .. name, function()
      assert.matches("42\n", succeeds(run [[luadqlite --extension tiny.so backup NAME NAME.db &&
        luadqlite check NAME --extension tiny.so &&
        luadqlite restore --extension tiny.so --replace NAME NAME.db &&
        luadqlite sql NAME 'SELECT twice(a) FROM t']]))
    end)

    it("is named by the commands that need it: " .. name, function()
      local check = name == "module" and succeeds or names_the_option
      assert.not_matches("nodes", check(run "luadqlite backup NAME without.db"))
      for _, command in ipairs { "check NAME", "restore copy_NAME set/NAME.db" } do
        local output = run("luadqlite " .. command);
        (output:find "status %d" and names_the_option or succeeds)(output)
      end
    end)

    it("does not restore to nodes that lack it: " .. name, function()
      assert.matches("start all nodes", names_the_option(run(
        "luadqlite restore --extension tiny.so --replace --no-save old set/NAME.db", plain_shell)))
      assert.matches("1234", plain_shell "luadqlite sql old 'SELECT * FROM kept'")
    end)
  end

  it("keeps the good copies in a set if it is left out", function()
    succeeds(shell "cp -a set again")
    names_the_option(shell "luadqlite backup --all again")
    succeeds(shell "cmp set/db_unique.db again/db_unique.db")
    local output = shell "luadqlite restore --extension tiny.so --all --replace --no-save again"
    for name in pairs(SCHEMAS) do assert.matches("\ndb_" .. name .. ": restored", output) end
  end)

  it("opens no virtual table without its rows", function()
    assert.matches("1234", succeeds(shell [[export DQLITE_EXTENSIONS=tiny.so
      luadqlite sql maps 'CREATE VIRTUAL TABLE f USING fragile; INSERT INTO f_data VALUES (1234)' &&
      luadqlite backup maps maps.db && luadqlite backup --all with_maps && luadqlite check maps &&
      luadqlite restore --replace maps with_maps/maps.db &&
      luadqlite sql maps 'SELECT * FROM f_data LEFT JOIN f']]))
  end)

  it("corresponds to an option of cluster:restore", function()
    local admin = assert(dqlite.cluster(one:addresses(), patient()))
    local dump = assert(admin:dump "db_unique")
    assert.matches("`extensions`", select(2, admin:restore("new", dump)).message)
    assert.matches("a.so",
      select(2, admin:restore("new", dump, { extensions = { "a.so" } })).message)
    assert(admin:restore("new", dump, { extensions = { TINY } }))
  end)

  it("exits with status 2, which systemd does not restart, if it cannot load a file", function()
    local node = "node --dir untouched --address 127.0.0.1:1"
    for _, command in ipairs { node, "backup --all untouched", "check a", "restore a b" } do
      assert.matches("^luadqlite: cannot load the extension typo.so: .*No such file.*status 2",
        shell("luadqlite --extension tiny.so --extension typo.so " .. command))
    end
    assert.matches("colons.*status 2", shell("luadqlite --extension a:b " .. node))
    assert.matches("needs a guarded node.*status 2",
      shell("export DQLITE_GUARD=0; luadqlite --extension tiny.so " .. node))
    succeeds(shell "test ! -e untouched")
    succeeds(shell "export DQLITE_EXTENSIONS=typo.so; luadqlite databases")
  end)

  for name, suffix in pairs { ["an index"] = "", ["a primary key"] = "WITHOUT ROWID" } do
    it("leads to REINDEX if it replaces the collation of " .. name, function()
      local single, file = services.start(1), place:fresh "backup"
      finally(function() single:stop() end)
      local variables = " TINY_NOCASE=1 DQLITE_EXTENSIONS=" .. subprocess.quote(TINY)
      local function run(script)
        return shell(("export %s; luadqlite --cluster %s %s")
          :format(variables, single[1].address, script))
      end
      succeeds(run(([[sql shop "CREATE TABLE t (a COLLATE NOCASE PRIMARY KEY) %s;
        INSERT INTO t VALUES ('a'), ('b'), ('c')"]]):format(suffix)))
      succeeds(shell(("luadqlite --cluster %s backup shop %s"):format(single[1].address, file)))
      quota.restart(single[1], variables)
      assert.matches("same %-%-extension as for the backup", run("restore copy " .. file))
      assert.matches("What to do: if an extension .*REINDEX.*status 1", run "check shop")
      succeeds(run "sql shop REINDEX")
      succeeds(run "check shop")
    end)
  end

  it("is compared by `status`, by file name", function()
    local three = services.plan(3)
    finally(function() three:stop() end)
    local function start(service, path)
      service.variables = service.variables .. " DQLITE_EXTENSIONS=" .. subprocess.quote(path)
      service:start()
    end
    for i, path in ipairs { TINY, place.path .. "/tiny.so", "" } do start(three[i], path) end
    for _, service in ipairs(three) do service:await_voter() end
    local output, status = three:run("status", "--strict")
    assert.matches(three[3].address .. ": it lacks the extension tiny.so,", output, 1, true)
    assert.equal(3, status)
    three[3]:crash()
    assert.not_matches("extension", (three:run "status"))
    start(three[3], TINY)
    eventually("the cluster is healthy", function()
      return select(2, three:run("status", "--strict")) == 0
    end)
  end)
end)
