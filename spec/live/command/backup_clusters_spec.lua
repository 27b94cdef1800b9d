-- Backup sets of several clusters in one directory.
local ask = require "spec.support.ask"
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local operator = require "spec.live.command.operator"
local scratch = require "spec.support.scratch"
local watchdog = require "spec.support.watchdog"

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

  for _, from in ipairs { "", "--dir $DIR" } do
    it("a single file is replaced only by its own cluster: " .. from, function()
      local backup = ("luadqlite backup %s shop single/shop.db"):format(from)
      local refusal = "shop.db is a backup of another cluster.*Move.*status 1\n$"
      theirs("rm -rf single; mkdir single; " .. backup .. "; cp single/shop.db original")
      assert.matches(refusal, ours(backup))
      assert.matches(refusal, ours("luadqlite backup --all single " .. from))
      assert.equal("", ours "cmp original single/shop.db")
      assert.not_matches("status 1", ours(("mv single/shop.db moved.db; %s && %s")
        :format(backup, backup)))
      assert.not_matches("status 1", theirs("rm single/.shop.db.cluster; " .. backup)) -- as in 4.0
      assert.not_matches("status 1",
        ours "rm single/shop.db; luadqlite backup --all single && luadqlite backup --all single")
      assert.matches(refusal, theirs(backup)) -- the file of a set
      assert.not_matches("status 1", theirs(("cp original single/old.db; luadqlite backup %s shop"
        .. " single/old.db"):format(from))) -- an unmarked file beside it
    end)
  end

  it("a copy that was rescued without a leader is protected too", function()
    local shell, nodes = operator(dir.path, { nodes = 2 })
    -- The second write tells the follower that the first is committed.
    shell "luadqlite sql shop 'CREATE TABLE t (v); INSERT INTO t VALUES (1)'"
    local follower = nodes:followers()[1]
    nodes:leader():kill()
    eventually("there is no leader", function()
      return ask(follower.inner, "LEADER", nil, watchdog.SECONDS).address == ""
    end)
    assert.matches("out of date\nrescued.db: ", shell "luadqlite backup shop rescued.db")
    assert.matches("another cluster", ours "luadqlite backup shop rescued.db")
  end)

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
