-- Databases that were dropped or only looked up (docs/internals/unloading.md), on a single node.
-- tenants_spec.lua has clusters.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local faults = require "spec.support.fault_control"
local patient = require "spec.support.patient"
local probe = require "dqlite.cluster.probe"
local quota = require "spec.support.quota"
local session = require "dqlite.session"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local CREATE, DROP = "CREATE TABLE t (a);", "DROP TABLE t; VACUUM;"
local PAGE_BYTES = 4096

describe("a node that unloads databases #quota", function()
  local one, node

  local function start(snapshot_entries, memory_limit)
    one = cluster.start { nodes = 1, snapshot_entries = snapshot_entries, faulty = true,
      memory_limit = memory_limit }
    node = one.nodes[1]
  end

  local function call(database, method, sql)
    local conn = node:connect { database = database }
    local result, err = conn[method](conn, sql)
    conn:close()
    return result, err
  end

  local function run(database, sql) assert(call(database, "script", sql)) end

  local function used() return quota.show(node).quota_used_bytes end

  local function await_loaded(expected)
    eventually("these are loaded: " .. expected, function()
      local names = {}
      for i, row in ipairs(assert(probe.show(node.address, patient(), "DATABASES"))) do
        names[i] = row.name
      end
      table.sort(names)
      return table.concat(names, " ") == expected, table.concat(names, " ")
    end)
  end

  local function look_up(count)
    for i = 1, count do
      local _, err = dqlite.connect(node.address, patient { database = "no" .. i, create = false })
      assert.equal("SQLITE_CANTOPEN", err.name, err.message)
    end
  end

  local function limit_descriptors()
    assert.equal("", subprocess.output_of("prlimit --nofile=100:100 --pid " .. node.pid))
  end

  after_each(cluster.stop_all)

  it("keeps no descriptor for them, and counts one page for each that was dropped", function()
    start()
    limit_descriptors()
    look_up(50)
    for i = 1, 40 do run("tenant" .. i, CREATE .. DROP) end
    await_loaded ""
    assert.equal(40 * PAGE_BYTES, used())
    node:assert_stops()
  end)

  it("remembers across a snapshot exactly those that were written", function()
    start(4)
    one:compact_log()
    local before, conn = used(), node:connect { database = "opened" }
    run("dropped", CREATE .. DROP)
    run("reset", "PRAGMA user_version = 1; PRAGMA user_version = 0")
    for _ = 1, 2 do
      one:compact_log()
      node:restart()
      run("padding", "SELECT 1")
      await_loaded "padding"
      assert.equal(before + 2 * PAGE_BYTES, used())
    end
    assert.equal(3, call("dropped", "fetchval", "PRAGMA schema_version"))
    conn:close()
  end)

  it("keeps those that have a client, or anything but a header", function()
    start()
    local conn = node:connect { database = "open" }
    for name, sql in pairs { open = CREATE .. DROP, free = CREATE .. "DROP TABLE t",
      id = "PRAGMA application_id = 1", version = "PRAGMA user_version = 1",
      view = "CREATE VIEW v AS SELECT 1" } do
      run(name, sql)
    end
    assert(conn:fetch "SELECT * FROM sqlite_schema")
    local wal_bytes = quota.show(node, "DATABASES").wal_bytes
    look_up(1)
    await_loaded "free id open version view"
    assert(conn:fetch "SELECT * FROM sqlite_schema")
    assert.equal(wal_bytes, quota.show(node, "DATABASES").wal_bytes)
    assert(conn:script(CREATE .. DROP))
    conn:close()
    await_loaded "free id version view"
  end)

  it("forgets look-ups while it stores a snapshot, and the rest afterwards", function()
    start(4)
    local conn = node:connect { database = "open" }
    node:set_fault("plan", "hang 0 0 create *snapshot*")
    eventually("a snapshot hangs", function()
      run("shop", "PRAGMA user_version = 1")
      return faults.first_hit(node.dir)
    end)
    conn:close()
    for i = 1, 5 do node:connect { database = "no" .. i }:close() end
    await_loaded "open shop"
    node:set_fault "plan"
    await_loaded "shop"
  end)

  it("does not collect the names of refused requests", function()
    start()
    for i = 1, 3 do run("tenant" .. i, CREATE .. DROP) end
    await_loaded ""
    local raw = assert(session.connect(node.address, patient()))
    assert(raw:request("OPEN", { database = "open" }))
    local observer = assert(session.connect(node.address, patient()))
    for i = 1, 3 do assert.is_nil((raw:request("OPEN", { database = "tenant" .. i }))) end
    assert.is_true(#assert(probe.show_on(observer, watchdog.SECONDS, "DATABASES")) <= 2)
    raw:close()
    observer:close()
  end)

  it("unloads one even if that triggers a checkpoint", function()
    start(10000)
    local conn = node:connect { database = "tenant" }
    assert(conn:script("CREATE TABLE t AS SELECT zeroblob(4000000);" .. DROP))
    repeat
      assert(conn:execute "PRAGMA user_version = 0")
    until quota.show(node, "DATABASES").wal_bytes >= 999 * PAGE_BYTES + 999 * 24
    conn:close()
    await_loaded ""
    assert.equal(3, call("tenant", "fetchval", "PRAGMA schema_version"))
  end)

  it("no longer counts their pages as data", function()
    start(10000)
    run("tenant", "CREATE TABLE t AS SELECT zeroblob(5000000)")
    assert.is_true(quota.show(node).data_bytes > 4e6)
    run("tenant", "PRAGMA secure_delete = OFF;" .. DROP)
    await_loaded ""
    assert.is_true(quota.show(node).data_bytes <= PAGE_BYTES)
  end)

  it("answers look-ups at the quota, and gives them no room", function()
    start(nil, "32000000")
    local shop, conns = node:connect { database = "shop" }, {}
    for i = 1, 30 do conns[i] = node:connect { database = "opened" .. i } end
    assert.equal(0, used())
    assert(shop:execute(CREATE))
    quota.fill(shop)
    look_up(20)
    quota.refused(conns[1]:execute "PRAGMA user_version = 1")
    for _, conn in ipairs(conns) do
      conn:execute "CREATE /* dqlite_reserve */ TABLE t (a)"
      conn:close()
    end
    assert.near(3e6, used(), 0.15e6) -- new databases get only half of the reserve
    shop:close()
  end)

  it("does not move the other names while a backup lists them", function()
    start()
    run("first", CREATE)
    run("second", CREATE)
    run("first", DROP)
    await_loaded "second"
    assert.same({ ".luadqlite", "second" }, call(".luadqlite", "fetchcol",
      "VALUES (lua_dqlite_database(1)), (lua_dqlite_database(2))"))
    assert.equal(1, call(".luadqlite", "fetchval",
      "SELECT coalesce(lua_dqlite_database(0), lua_dqlite_database(-1e9)) IS NULL"))
  end)
end)
