-- Backup sets of several clusters in one directory.
local cluster = require "spec.support.cluster"
local operator = require "spec.live.command.operator"
local scratch = require "spec.support.scratch"

describe("among the backup sets of two clusters,", function()
  local dir, ours, theirs

  local function start(value)
    local shell = operator(dir.path)
    shell(([[luadqlite sql shop "CREATE TABLE t AS SELECT '%s' AS v"
      luadqlite sql wiki "CREATE TABLE t (v)"; luadqlite backup --all %s]]):format(value, value))
    return shell
  end

  -- Fills "sets" with sets of the years 2001, 2002, ...
  local function arrange(...)
    ours "rm -rf sets; mkdir sets"
    for i, name in ipairs { ... } do
      assert.equal("", ours(("cp -a %s sets/200%d-01-01T000000Z"):format(name, i)))
    end
  end

  local function years()
    return ours "ls sets | grep -o ^200. | xargs"
  end

  setup(function()
    dir = scratch.new()
    ours, theirs = start "ours", start "theirs"
    ours "cp -a ours unnamed; sed -i '/^cluster /d' unnamed/MANIFEST"
  end)

  teardown(function()
    cluster.stop_all()
    dir:close()
  end)

  it("restore lists the newest of each, and accepts any of these", function()
    arrange("ours", "unnamed", "ours", "theirs", "theirs")
    local said = theirs "luadqlite restore --replace --all sets"
    assert.matches("several clusters[^\n]*\n  sets/2005%S+ %(cluster %d+%)\n  sets/2003%S+ %(" ..
      "cluster %d+%)\n  sets/2002%S+ %(no cluster ID%)\nstatus 1\n$", said)
    assert.equal("v\ntheirs\n", theirs "luadqlite sql shop 'SELECT v FROM t'")
    theirs("luadqlite restore --replace --all " .. said:match "sets/2003%S+")
    assert.equal("v\nours\n", theirs "luadqlite sql shop 'SELECT v FROM t'")
  end)

  it("restore does not count sets without an ID as a cluster", function()
    for _, names in ipairs { { "ours", "unnamed" }, { "unnamed", "ours" } } do
      arrange(names[1], names[2])
      assert.matches("set, sets/2002.*restored\n$", ours "luadqlite restore --replace sets")
    end
  end)

  it("restore says if the file that it names is not the latest attempt", function()
    arrange "ours"
    ours [[sed -i '$i older shop 2000-06-01T000000Z' sets/*/MANIFEST
      mkdir sets/2002-01-01T000000Z]]
    assert.matches("2002%S+ is newer.*older than the set %(date: 2000.*use sets/2001",
      ours "luadqlite restore --replace shop sets")
  end)

  it("restore names the file to use if it is given a directory instead", function()
    arrange("ours", "ours")
    for given, file in pairs { sets = "sets/2002%S+/shop.db", ours = "ours/shop.db" } do
      local said = ours("luadqlite restore --replace shop " .. given)
      assert.matches("is a directory.*\nstatus 1\n$", said)
      assert.matches("restored\n$", ours("luadqlite restore --replace shop " .. said:match(file)))
    end
    assert.matches("no copy of 'other'", ours "luadqlite restore other sets")
    arrange("ours", "theirs")
    assert.matches("several clusters.*\nstatus 1\n$", ours "luadqlite restore --replace shop sets")
  end)

  for _, from in ipairs { "--all", "--all --dir $DIR" } do
    it("--keep counts only its own and those without an ID: " .. from, function()
      arrange("theirs", "unnamed", "ours", "ours", "theirs")
      assert.matches("Note: sets also has 2 sets of another cluster.*sets/2005%S+ %(cluster %d+%)",
        ours("luadqlite backup --keep 2 sets " .. from))
      assert.equal("2001 2004 2005\n", years())
    end)
  end

  it("a cluster without an ID prunes no set that has one", function()
    arrange("theirs", "unnamed")
    ours "mkdir staging"
    require "dqlite.command.backup_set".prune({ dir = dir.path .. "/sets", set = "",
      staging = dir.path .. "/staging" }, 0, {})
    assert.equal("2001\n", years())
  end)

  for _, from in ipairs { "--all", "--all --dir $DIR" } do
    it("an undated set is replaced only by its own cluster: " .. from, function()
      local backup = ("luadqlite backup %s undated"):format(from)
      assert.matches("undated contains a backup of another cluster.*Move.*status 1\n$",
        ours("rm -rf undated moved; cp -a theirs undated; " .. backup))
      assert.equal("", ours "diff -r theirs undated")
      for _, before in ipairs { "mv undated moved", "true", "cp unnamed/* undated" } do
        assert.not_matches("status 1", ours(before .. "; " .. backup))
      end
    end)
  end

  it("a last good copy never comes from the other cluster", function()
    ours "luadqlite sql shop 'CREATE TABLE dqlite_restoring (id, step)'"
    finally(function() ours "luadqlite sql shop 'DROP TABLE dqlite_restoring'" end)
    for _, name in ipairs { "ours", "unnamed" } do
      arrange(name, "theirs")
      assert.matches("\nolder shop 2001",
        ours "luadqlite backup --all --keep 1 sets; cat sets/*/M*")
    end
  end)
end)
