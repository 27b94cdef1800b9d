-- The commands on a database that another version of SQLite has written. To need only one version,
-- these specs edit the nodes' files; spec/faults/upgrade/sqlite.sh uses two.
local cluster = require "spec.support.cluster"
local damage = require "spec.support.damage"
local eventually = require "spec.support.eventually"
local operator = require "spec.live.command.operator"
local scratch = require "spec.support.scratch"

describe("with another version of SQLite,", function()
  local dir, shell, nodes

  -- Creates a database in one transaction, and replaces a text in the last node's copy.
  local function start(schema, old, new, options)
    dir = scratch.new()
    shell, nodes = operator(dir.path, options)
    scratch.write(dir.path .. "/schema",
      "BEGIN; CREATE TABLE t (a); INSERT INTO t VALUES (1), (2), (8);" .. schema .. "; COMMIT")
    assert.equal("", shell "luadqlite sql shop <schema")
    local node = nodes.nodes[#nodes.nodes]
    eventually("the node has the text", function() return damage.is_stored(node.dir, old) end)
    node:stop()
    local path, offset = damage.find(node.dir, old)
    damage.forge(path, offset, new)
    node:restart()
    nodes:settle()
    return node
  end

  local function assert_healthy(database)
    assert.matches("^%a+: the only copy is intact\n[^\n]*\n$",
      shell("luadqlite check " .. database))
    assert.equal("n\n3\n", shell(("luadqlite sql %s 'SELECT count(a) n FROM t'"):format(database)))
  end

  after_each(function()
    cluster.stop_all()
    dir:close()
  end)

  for _, name in ipairs { "by_gross", [["it's ""$x"" 1%"]], "NoCase", '"a\nb"' } do
    it("check's advice repairs the stale index " .. name:gsub("\n", " "), function()
      start(("CREATE INDEX %s ON t (a + 1000)"):format(name), "a + 1000", "a + 2000")
      local said = shell "luadqlite check shop"
      assert.matches("SQLite 3%.%d+.*status 1\n$", said)
      assert.not_matches("backup", said)
      assert.equal("", shell(said:match "`(luadqlite sql .-)`"))
      assert_healthy "shop"
    end)
  end

  it("a backup with a stale index is kept with a warning, and restores", function()
    start("CREATE UNIQUE INDEX i ON t (a + 1000)", "a + 1000", "a + 2000")
    for _, way in ipairs { "shop a.db", "--dir $DIR --all --keep 1 sets" } do
      local said = shell("luadqlite backup " .. way)
      assert.matches("^luadqlite: warning: [^\n]*REINDEX[^\n]*\n%S+: %S+ kB\n", said)
      assert.not_matches("status 1", said)
    end
    assert.equal("copy: restored\n", shell "luadqlite restore copy a.db")
    assert.matches("shop: restored\n$", shell "luadqlite restore --replace sets")
    assert_healthy "copy"
    assert_healthy "shop"
  end)

  it("rows that have become duplicates need no backup", function()
    start("CREATE UNIQUE INDEX i ON t (a % 1000)", "a % 1000", "a % 0007")
    assert.matches("UNIQUE.*What to do: .*drop that index", shell "luadqlite check shop")
    assert.matches("kept as a.rejected\nstatus 1", shell "luadqlite backup shop a")
    assert.matches("file is damaged.*status 1", shell "luadqlite restore copy a.rejected")
    assert.equal("", shell [[luadqlite sql shop "DROP INDEX i; UPDATE t SET a = 3 WHERE a = 8;
      CREATE UNIQUE INDEX i ON t (a % 7)"]])
    assert_healthy "shop"
  end)

  it("a schema that cannot be read is not called damage", function()
    start("CREATE VIEW v AS SELECT a FROM t ORDER BY a", "ORDER BY", "SORTS BY")
    for _, words in ipairs { "status --strict", "status --strict shop", "check shop",
      "backup shop a", "backup --dir $DIR --all set", "restore copy a.rejected" } do
      local said = shell("luadqlite " .. words)
      assert.matches("newer version of SQLite.*status %d\n$", said)
      assert.is_nil(said:find "corrupt" or said:find "damaged" or said:find "last backup", said)
    end
    assert.matches('"damaged":false', shell "luadqlite --json status shop")
    assert.matches("What to do: [^\n]*newest SQLite", shell "luadqlite check shop")
  end)

  for name, new in pairs { ["an index"] = "a + 2000", ["a schema"] = "a ! 1000" } do
    it(name .. " that is wrong on only one node is still damage", function()
      local node = start("CREATE INDEX i ON t (a + 1000)", "a + 1000", new,
        { nodes = 3, latency = 0.5 })
      local said = eventually("the copies are compared", function() -- despite an election
        nodes:transfer_to(nodes.nodes[1])
        return shell "luadqlite check shop":match ".*differs.*What to do: rebuild.*"
      end)
      assert.matches("rebuild " .. node.address .. " from", said, 1, true)
      assert.not_matches("REINDEX", said)
    end)
  end
end)
