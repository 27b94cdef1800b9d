-- `backup`, `check`, `restore` and `drop` at the quota.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local files = require "dqlite.node.files"
local full_node = require "spec.support.full_node"
local memory_for = require "spec.support.quota".memory_for
local nodes = require "spec.support.nodes"
local patient = require "spec.support.patient"
local restore_size = require "dqlite.cluster.restore_size"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local COMMAND = subprocess.output_of "pwd":gsub("\n", "") .. "/bin/luadqlite"
local REFUSED = "nothing was changed, because the restore would exceed the quota: the data takes %d"

local place

local function try(node, ...)
  return subprocess.output_of(("mkdir -p %s && cd %s && %s 2>&1 || echo FAILED"):format(place,
    place, subprocess.lua_command(COMMAND, "--cluster", node.address, "--timeout",
      tostring(watchdog.SECONDS), ...)))
end

local function run(...)
  assert.not_matches("FAILED", try(...))
end

local function start(quota_bytes, options)
  return full_node.start(pending, memory_for(quota_bytes), options)
end

local function used(node)
  return full_node.status(node).quota_used_bytes
end

local function create(node, database, schema)
  local pool = full_node.pool(node, database)
  assert(pool:script(schema or "CREATE TABLE t (v)"))
  return pool
end

local function row(bytes)
  return ("INSERT INTO t (v) SELECT randomblob(%d)"):format(bytes)
end

local function count(node, database)
  return assert(full_node.pool(node, database):fetchval "SELECT count(*) FROM t")
end

-- Only closed segments count as log, and a node closes them in the background. It keeps one open
-- for writing, and two in reserve.
local function await_closed_segments(dir)
  eventually("the full segments are closed", function() return #files.list(dir).open <= 3 end)
end

describe("at the quota,", function()
  setup(nodes.open)
  teardown(nodes.close)
  before_each(function() place = nodes.fresh_dir() end)
  after_each(full_node.stop_all)

  for name, case in pairs {
    ["a large index"] = { "CREATE TABLE t (v); CREATE INDEX i ON t (v, hex(v))", 200 },
    ["UNIQUE constraints"] = { "CREATE TABLE t (v UNIQUE, w AS (hex(v)) UNIQUE)", 200 },
    ["large rows"] = { "CREATE TABLE t (v); CREATE TABLE u AS SELECT zeroblob(5900000);"
      .. "CREATE TABLE w AS SELECT zeroblob(5900000)", 100000 },
  } do
    it("a backup with " .. name .. " restores in place, and onto an empty node", function()
      local node, empty = start(15e6), start(15e6)
      full_node.fill(create(node, "shop", case[1]), row(case[2]), math.floor(400000 / case[2]))
      local rows = count(node, "shop")
      run(node, "check", "shop")
      run(node, "backup", "shop", "shop.db")
      run(node, "restore", "--replace", "shop", "shop.db")
      run(empty, "restore", "shop", "shop.db")
      assert.same({ rows, rows }, { count(node, "shop"), count(empty, "shop") })
    end)
  end

  it("a compacted backup restores although its rows then take more pages", function()
    local roomy, empty = start(400e6), start(40e6)
    assert(create(roomy, "shop", "CREATE TABLE t (v PRIMARY KEY) WITHOUT ROWID"):script [[
      WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 183000)
      INSERT INTO t SELECT randomblob(200) FROM n; VACUUM]])
    assert.near(39.5e6, used(roomy), 0.5e6)
    run(roomy, "backup", "shop", "shop.db")
    run(empty, "restore", "shop", "shop.db")
    assert.is_true(used(empty) > 43e6)
    assert(full_node.pool(empty, "shop"):lock "job"):unlock()
  end)

  it("an index that takes nearly all of the quota is restored", function()
    local SUMMARY = "SELECT count(*) || ' ' || sum(rowid * v) || hex(max(v)) FROM t NOT INDEXED"
    local roomy, empty = start(400e6), start(40e6)
    local old, new = create(roomy, "shop"), full_node.pool(empty, "shop")
    assert(full_node.insert(old, "INSERT INTO t SELECT iif(i < 3, char(0, i), i)", 96001))
    assert(old:execute "CREATE INDEX i ON t (v, printf('%380d', v))")
    assert.near(40e6, used(roomy), 1e6)
    run(roomy, "backup", "shop", "shop.db")
    run(empty, "restore", "shop", "shop.db")
    assert.equal(assert(old:fetchval(SUMMARY)), new:fetchval(SUMMARY))
    assert.equal(7, new:fetchval "SELECT rowid FROM t INDEXED BY i WHERE v = 7")
  end)

  it("indexes on random keys are built after their rows", function()
    local old, node = start(28e6), start(28e6)
    local SCHEMA = "CREATE TABLE t (v); CREATE INDEX i ON t (v); CREATE INDEX j ON t (v DESC)"
    full_node.fill(create(old, "shop", SCHEMA), row(400), 2000)
    run(old, "backup", "shop", "shop.db")
    local indexed_at, pool = nil, full_node.pool(node, "shop")
    local function progress()
      indexed_at = indexed_at or pool:fetchval "SELECT count(*) FROM t INDEXED BY j"
    end
    local cluster = assert(dqlite.cluster(node.address, patient()))
    assert(cluster:restore("shop", place .. "/shop.db", { progress = progress }))
    assert.equal(count(old, "shop"), indexed_at)
  end)

  it("a restore releases the pages that VACUUM cannot, and drop releases all", function()
    local dir = nodes.fresh_dir()
    local node = start(12.5e6, { dir = dir })
    local pool = create(node, "shop")
    full_node.fill(pool, row(100000), 16)
    assert(pool:execute "DELETE FROM t WHERE rowid <= 20")
    for _ = 1, 8 do -- lengthens the log
      assert(pool:execute "UPDATE t SET v = randomblob(100000) WHERE rowid <= 75")
      await_closed_segments(dir)
    end
    assert.matches("restore --replace", select(2, pool:execute "VACUUM").message, 1, true)
    run(node, "backup", "shop", "shop.db")
    local before = used(node)
    run(node, "restore", "--replace", "shop", "shop.db")
    assert.is_true(used(node) < before - 1.9e6)
    assert.equal(21, pool:fetchval "SELECT min(rowid) FROM t")
    full_node.fill(pool, row(100000), 16)
    run(node, "drop", "shop")
    assert.is_true(used(node) < 1e6)
  end)

  it("a set is checked as a whole, and may use the reserve", function()
    local node = start(3e6)
    local pool = create(node, "a")
    for i = 1, 8 do create(node, "b" .. i) end
    full_node.fill(pool, row(10000), 64)
    assert(pool:execute "INSERT /* dqlite_reserve */ INTO t SELECT zeroblob(1400000)")
    run(node, "backup", "--all", "set")
    local small, same = start(2e6), start(3e6)
    assert.matches(REFUSED, try(small, "restore", "--all", "set"))
    assert.equal(0, used(small))
    assert(full_node.pool(small, "unused"):fetchval "SELECT 1")
    assert.equal(0, used(small))
    assert(full_node.pool(small, "versioned"):execute "PRAGMA user_version = 1")
    assert.equal(restore_size.DATABASE_BYTES + 4096, used(small))
    run(same, "restore", "--all", "set")
    run(node, "restore", "--replace", "--all", "set")
    assert.equal(count(node, "a"), count(same, "a"))
    assert.matches(REFUSED, try(same, "restore", "--replace", "b1", "set/a.db"))
    run(same, "drop", "a")
    run(same, "restore", "--replace", "b1", "set/a.db")
  end)

  it("a set begins with the databases that shrink", function()
    local old, node = start(12.5e6), start(12.5e6)
    assert(create(old, "a"):execute(row(5.5e6)))
    assert(create(old, "b"):execute(row(5.5e6)))
    full_node.fill(create(node, "b"), row(100000), 16)
    run(old, "backup", "--all", "set")
    assert.equal("b: restored\na: restored\n",
      try(node, "restore", "--replace", "--no-save", "--all", "set"))
  end)

  it("and far above it, only a restore that needs room is refused", function()
    local options = {}
    local node = start(120e6, options)
    assert(create(node, "a"):execute(row(11e6)))
    assert(create(node, "b"):execute(row(5.5e6)))
    create(node, "small")
    full_node.stop_all()
    node = start(2e6, options)
    assert(full_node.pool(node, "a"):lock("job", function() end))
    run(node, "check", "b")
    run(node, "backup", "--all", "set")
    assert.matches(REFUSED, try(node, "restore", "--replace", "b", "set/b.db"))
    run(node, "restore", "--replace", "small", "set/small.db")
    run(node, "drop", "a")
    assert.is_true(used(node) < 6.5e6)
    assert.equal(1, count(node, "b"))
  end)

  it("a restore whose steps become too large does not start over", function()
    local old, node = nodes.start {}, nodes.start { transaction_size = 1000000 }
    assert(full_node.insert(create(old, "shop", "CREATE TABLE t (v UNIQUE)"), row(200), 6000))
    run(old, "backup", "shop", "shop.db")
    local cluster, last = assert(dqlite.cluster(node.address, patient())), 0
    assert(cluster:restore("shop", place .. "/shop.db", { progress = function(copied)
      assert.is_true(copied >= last)
      last = copied
    end }))
    assert.equal(6000, count(node, "shop"))
  end)

  it("a row that is too large is refused in advance #dbstat", function()
    local large, node = start(120e6), start(12.5e6)
    assert(create(large, "shop"):execute(row(7e6)))
    run(large, "backup", "shop", "shop.db")
    assert.matches("has a row of 7", try(node, "restore", "shop", "shop.db"))
    assert.equal(0, used(node))
  end)
end)
