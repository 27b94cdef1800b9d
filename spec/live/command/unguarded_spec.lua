-- What the command refuses or omits on unguarded nodes (docs/existing-clusters.md).
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local file_check = require "dqlite.cluster.file_check"
local node_status = require "dqlite.cluster.node_status"
local operator = require "spec.live.command.operator"
local patient = require "spec.support.patient"
local plain = require "spec.support.round_trip.plain"
local restore = require "dqlite.cluster.restore"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local source = require "dqlite.cluster.restore_source"

local VERSION = require "dqlite.node_core".version_number()

local place, shell, nodes, admin

-- Starts a leader with the database "shop", and a standby. Each is "guarded" or "unguarded".
local function start(leader, standby, memory_limit)
  shell, nodes = operator(place.path,
    { nodes = 1, guarded = leader == "guarded", memory_limit = memory_limit })
  nodes.guarded, nodes.memory_limit = standby == "guarded", nil
  if standby then nodes:add_node "standby" end
  admin = assert(dqlite.cluster(nodes:addresses(), patient()))
  assert.equal("", shell "luadqlite sql shop 'CREATE TABLE t AS SELECT 7 AS a'")
end

-- Unlike a connection, a dump creates no database.
local function exists(database, node)
  local files, err = admin:dump(database, { address = node and node.address })
  assert(files or err.name == "DQLITE_NOTFOUND", err)
  return files ~= nil and files[database] ~= ""
end

local function value_of(query)
  return tonumber(shell(("luadqlite sql --format csv shop '%s' | tail -n 1"):format(query)))
end

local function new_file(script)
  local path = place:fresh "file"
  scratch.write(path, "")
  local file = plain.open(path)
  for text in script:gmatch "[^;]+" do assert(file:run(text)) end
  file:close()
  return path
end

before_each(function() place = scratch.new() end)

after_each(function()
  cluster.stop_all()
  place:close()
end)

describe("drop", function()
  for _, kinds in ipairs { { "unguarded" }, { "guarded", "unguarded" } } do
    it("is refused before it opens a database: " .. table.concat(kinds, ", "), function()
      start(kinds[1], kinds[2])
      for _, name in ipairs { "shop", "sho", "other" } do
        assert.matches(nodes.nodes[#kinds].address .. " is not guarded.*status 1\n$",
          shell("luadqlite drop " .. name))
      end
      assert.is_false(exists "other")
      assert.equal(7, value_of "SELECT a FROM t")
    end)
  end

  it("works while a member is down", function()
    start("guarded", "guarded")
    nodes.nodes[2]:kill()
    assert.matches("^shop: dropped[^\n]*\n$", shell "luadqlite drop shop")
  end)
end)

describe("the search for an unguarded member", function()
  it("finds a leader that is too busy for the health check", function()
    start "unguarded"
    local health = assert(admin:health())
    health.nodes[1].answers, health.nodes[1].guarded = false, nil
    rawset(admin, "health", function() return health end)
    assert.equal(nodes.nodes[1].address, node_status.find_unguarded(admin))
  end)

  it("does not count a machine of ours that is waiting to join", function()
    local machines = services.plan(2)
    finally(function() machines:stop() end)
    start "guarded"
    machines[1]:start()
    assert(nodes.nodes[1]:send("ADD", { id = "9", address = machines[1].address }):receive())
    eventually("the machine responds", function() return admin:health().nodes[2].waits end)
    assert.is_false((node_status.find_unguarded(admin)))
  end)
end)

describe("a restore in steps #quota", function()
  for _, standby in ipairs { "guarded", "unguarded" } do
    it("runs VACUUM only if the standby is guarded, and it is " .. standby, function()
      start("guarded", standby)
      assert.equal("", shell [[luadqlite sql shop 'DROP TABLE t;
        CREATE TABLE large AS SELECT zeroblob(1e6); DROP TABLE large']])
      local small = { page_count = 2, page_size = 4096, freelist_count = 0 }
      local quota = assert(restore.check_quota(admin, { shop = small }))
      assert.equal(standby == "guarded", quota.databases.shop.growth < 0)
      assert(admin:restore("shop", new_file "CREATE TABLE t AS SELECT 8 AS a"))
      assert.equal(8, value_of "SELECT a FROM t")
      assert.equal(standby == "guarded", value_of "PRAGMA page_count" < 200)
    end)
  end

  -- The quota is 49.5 MB.
  it("is refused in advance if a row or an index may not fit beside the old pages", function()
    start("guarded", "unguarded", "260000000")
    local ROWS = "CREATE TABLE t AS WITH n (a) AS (SELECT 1 UNION ALL SELECT a + 1 FROM n LIMIT %d)"
      .. " SELECT zeroblob(%d) AS a FROM n"
    local large_rows = new_file(ROWS:format(4, 12e6))
    assert(admin:restore("shop", large_rows, { replace = true }))
    for what, path in pairs { ["a row"] = large_rows,
      ["an index"] = new_file(ROWS:format(3e4, 1) .. "; CREATE INDEX i ON t (zeroblob(400))") } do
      local _, err = admin:restore("shop", path, { replace = true })
      assert.matches("^nothing was changed, because " .. what, err and err.message or "restored")
      assert.equal(4, value_of "SELECT count(*) FROM t")
    end
    assert(admin:restore("shop", new_file(ROWS:format(2, 5e6)), { replace = true }))
  end)
end)

describe("the database of the test write", function()
  for _, leader in ipairs { "guarded", "unguarded" } do
    it("is added only from 1.18.3 on, under a leader that is " .. leader, function()
      start(leader, "unguarded")
      eventually("the standby has a copy", function() return exists("shop", nodes.nodes[2]) end)
      assert.not_matches("status %d\n$", shell "luadqlite status; luadqlite backup shop copy.db")
      shell "luadqlite databases; luadqlite backup --all set"
      assert.equal(VERSION >= 11803, exists ".luadqlite")
    end)
  end

  it("is not added in order to ask an unguarded leader for its databases", function()
    start "unguarded"
    assert.matches("only if all nodes are guarded", shell "luadqlite databases")
    assert.is_false(exists ".luadqlite")
  end)
end)

describe("a mistyped name", function()
  local IS_RISKY = VERSION >= 11200 and VERSION < 11803
  local CREATED = "has no tables%. If the name is wrong, .* may have just created it"

  it("is not opened by backup and check with libdqlite 1.12 to 1.18.2", function()
    start("unguarded", "unguarded")
    for _, command in ipairs { "backup typo copy.db", "check typo" } do
      assert.matches((IS_RISKY and "there is no database typo" or CREATED) .. ".*status 1\n$",
        shell("luadqlite " .. command))
    end
    assert.equal(not IS_RISKY, exists "typo")
  end)

  it("is reported as possibly created by the other commands", function()
    start "unguarded"
    for _, command in ipairs { "status typo", "sql typo 'SELECT * FROM t'", "sql typo .tables",
      "sql typo --insert-into t /dev/null" } do
      assert.matches(CREATED, shell("luadqlite " .. command))
    end
  end)
end)

describe("a restore of rows that violate a CHECK", function()
  local function file_with(column, value)
    return new_file(([[CREATE TABLE t (a %s); PRAGMA ignore_check_constraints = ON;
      INSERT INTO t VALUES (%s)]]):format(column, value))
  end

  local function assert_refused(path, reason)
    for _, database in ipairs { "shop", "other" } do
      local _, err = admin:restore(database, path, { replace = true })
      assert.matches("unsupported: nothing was changed.*" .. reason, tostring(err))
    end
    assert.is_false(exists "other")
    assert.equal(7, value_of "SELECT a FROM t")
  end

  it("is refused if any member is unguarded", function()
    start("guarded", "unguarded")
    assert_refused(file_with("CHECK (a > 0)", 0), "CHECK constraint failed in t")
    assert_refused(file_with("check (json(a) NOTNULL)", "'{'"), "malformed JSON")
    local _, err = admin:restore("other", new_file [[CREATE TABLE t (a); INSERT INTO t VALUES (1);
      PRAGMA writable_schema = ON;
      UPDATE sqlite_schema SET sql = 'CREATE TABLE t (a CHECK (f(a)))']])
    assert.matches("--extension", err.message, 1, true) -- the rows may be valid
    assert(admin:restore("shop", file_with("CHECK (a > 0)", 1), { replace = true }))
  end)

  it("is ruled out without a copy if only names contain that word", function()
    local file = assert(source.open(new_file "CREATE TABLE checks (checksum, last_check)"))
    finally(function() file:close() end)
    function file.scratch_copy() return nil, "the disk is full" end
    assert.same({}, { file_check.find_failed_check(file) })
  end)

  it("is refused from a read-only file, whose constraints SQLite ignores", function()
    start "unguarded"
    local path = file_with("CHECK (a > 0)", 0)
    assert.matches("CHECK constraint failed in t.*status 1\n$", shell(([[chmod a-w %s
      [ "$(id -u)" != 0 ] || WRAPPER='setpriv --bounding-set=-all --inh-caps=-all'
      luadqlite restore other %s]]):format(path, path)))
  end)

  it("succeeds on guarded nodes, of which one is down", function()
    start("guarded", "guarded")
    nodes.nodes[2]:kill()
    assert(admin:restore("shop", file_with("CHECK (a > 0)", 0), { replace = true }))
    assert.equal(0, value_of "SELECT a FROM t")
  end)
end)
