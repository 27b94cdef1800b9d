-- The memory that a node's clients share. The option memory_limit stands in for a cgroup.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local plain = require "spec.faults.harmful.plain"
local quota = require "spec.support.quota"
local selection = require "spec.support.selection"
local services = require "spec.support.services"
local uv = require "luv"

local INSERT = quota.INSERT
local ALONE, SHARED = "than the nodes have free: split", "than other clients have left free: retry"
local STATEMENT, ROLLED_BACK = "^the statement needs", "^the transaction was rolled back"

local COMPUTE = "SELECT length(randomblob(?))"
local AT_ONCE = dqlite.options { busy_timeout = 0 }

describe("the clients of a node #quota", function()
  local cluster, leader, memory, conn, opened

  local function connect(database)
    opened[#opened + 1] = assert(dqlite.connect(cluster.addresses, patient { database = database }))
    return opened[#opened]
  end

  local function tenant(i)
    local own = connect("tenant" .. i)
    assert(own:execute "CREATE TABLE IF NOT EXISTS t (a)")
    return own
  end

  local function start(megabytes, variables, count)
    memory, opened = megabytes * 1e6, {}
    cluster = services.start(count or 1,
      ("DQLITE_MEMORY_LIMIT=%d000000 %s"):format(megabytes, variables or ""))
    leader = cluster:by_role()
    conn = tenant(0)
  end

  local function refused(subject, cause, done, err)
    assert.is_nil(done)
    assert.same({ "SQLITE_TOOBIG", false }, { err.name, err.ambiguous }, tostring(err))
    assert.matches(subject, err.message)
    assert.matches(cause, err.message)
  end

  -- Calls `hold` with new connections until it fails. Returns the others, that one, and its error.
  local function saturate(open, hold)
    local holders = {}
    for i = 1, 250 do
      local own = open(i)
      local done, err = hold(own)
      if not done then return holders, own, err end
      holders[i] = own
    end
    error "nobody was refused"
  end

  local function transactions_of(bytes)
    return saturate(function() return tenant(#opened) end, function(own)
      assert(own:begin())
      return own:execute(INSERT, { bytes / 1e5, 1e5 })
    end)
  end

  local function same_database() return connect "tenant0" end

  local function await_memory()
    eventually("the memory is free", function() return conn:fetchval(COMPUTE, 90e6) end)
  end

  -- Runs `work` for each number at once. It gets a connection from `open`.
  local function at_once(count, open, work)
    if not selection.waits then return pending "in Lua 5.1 coroutines cannot wait" end
    dqlite.run(function()
      local conns, tasks = {}, {}
      for i = 1, count do conns[i] = open(i) end
      for i = 1, count do tasks[i] = dqlite.spawn(work, conns[i]) end
      for _, task in ipairs(tasks) do task:wait() end
      for _ = 1, count do table.remove(opened):close() end
    end)
  end

  after_each(function()
    local peak = leader:peak_bytes()
    for _, own in ipairs(opened) do own:close() end
    cluster:stop()
    assert(quota.is_sanitized or peak < memory, ("a peak of %.0f MB"):format(peak / 1e6))
  end)

  -- SQLite 3.40 calls a document invalid if it has no memory to parse it.
  for call, variables in pairs {
    ["json_valid('[' || replace(hex(zeroblob(a / 1000)), '00', '" .. ("1,"):rep(1000)
      .. "') || '1]')"] = "",
    ["fits(25 * a)"] = "DQLITE_EXTENSIONS=" .. require "spec.support.extension",
  } do
    it("get no result of " .. call:match "[^(]*" .. " that lacked memory", function()
      start(160, variables)
      if call:find "^json" and conn:fetchval "SELECT jsonb(1)" then
        return pending "SQLite 3.45 parses this within the budget"
      end
      assert(conn:execute "INSERT INTO t VALUES (1), (2), (2900000)")
      local delete = "DELETE FROM t WHERE a = 1 OR NOT " .. call
      for _, sql in ipairs { delete, delete .. " RETURNING a", "SELECT " .. call .. " FROM t",
        "UPDATE t SET rowid = 9 + " .. call .. " * a" } do
        local has_rows = sql:find "^SELECT" or sql:find "RETURNING"
        local method = has_rows and conn.fetchall or conn.execute
        refused(STATEMENT, ALONE, method(conn, sql))
        assert(conn:begin() and conn:execute "INSERT INTO t VALUES (3)")
        refused(ROLLED_BACK, ALONE, method(conn, sql))
        assert.is_nil(conn:execute "INSERT INTO t VALUES (4)")
        assert(conn:rollback())
      end
      assert.is_nil(conn:atomic { { "INSERT INTO t VALUES (5)" }, { delete } })
      assert.same({ 2, 4, 2900003 }, conn:fetchcol "SELECT rowid + a FROM t")
      assert.equal(1, conn:fetchval("SELECT " .. call .. " FROM t WHERE a = 1"))
    end)
  end

  describe("cannot exhaust its memory", function()
    for title, sql in pairs {
      ["a computed value"] = "SELECT length(hex(randomblob(2e8)))",
      ["an aggregate"] = "SELECT length(group_concat(hex(x.a))) FROM t AS x, t AS y",
      ["a row of zeros"] = "SELECT zeroblob(15e7 + rowid) FROM t LIMIT 1",
      ["a sort in memory"] = "SELECT substr(x.a, 1, 400) FROM t AS x, t AS y ORDER BY random()",
      ["a set that grows row by row"] = [[SELECT 1 FROM
        (SELECT DISTINCT randomblob(20000) FROM t AS x, t AS y LIMIT 10000)]],
    } do
      it("with " .. title, function()
        start(256)
        assert(conn:execute(INSERT, { 1000, 1000 }))
        assert(conn:execute "PRAGMA temp_store = MEMORY")
        refused(STATEMENT, ALONE, conn:fetch(sql))
        assert(tenant(1):fetchval(COMPUTE, 90e6))
      end)
    end

    it("with a read if transaction_size is set, which still lets writes exceed it", function()
      start(256, "DQLITE_TRANSACTION_SIZE=0")
      refused(STATEMENT, ALONE, conn:fetch(COMPUTE, 130e6))
      assert(conn:execute("INSERT INTO t " .. COMPUTE, 130e6))
      assert(conn:execute("INSERT INTO t VALUES (length(?))", ("x"):rep(60e6)))
      assert(conn:begin "immediate")
      assert(conn:fetch(COMPUTE, 130e6))
    end)

    it("with many reads at once, of which some succeed", function()
      start(256)
      assert(conn:execute(INSERT, { 150, 1000 }))
      local served, sql = 0, "SELECT length(group_concat(hex(x.a))) FROM t AS x, t AS y"
      at_once(30, same_database, function(own)
        local done, err = own:fetch(sql, AT_ONCE)
        if done then served = served + 1 else refused(STATEMENT, "memory", done, err) end
      end)
      assert.is_true(served > 0)
    end)

    it("with large rows that nobody reads", function()
      start(256)
      assert(conn:execute(INSERT, { 1, 8e6 }))
      local readers, _, err = saturate(same_database, function(own)
        return pcall(function()
          assert(own:rows("SELECT a FROM t, (VALUES (1), (2), (3), (4), (5), (6))", AT_ONCE)())
        end)
      end)
      refused(STATEMENT, SHARED, nil, err)
      assert(conn:execute(INSERT, { 1, 5e5 }))
      for _, reader in ipairs(readers) do reader:close() end
      await_memory()
    end)

    it("with temporary tables", function()
      start(256)
      local holders, _, err = saturate(same_database, function(own)
        return own:script [[PRAGMA temp_store = MEMORY;
          CREATE TEMP TABLE u AS SELECT randomblob(5e6)]]
      end)
      refused("needs more memory", SHARED, nil, err)
      for _, own in ipairs(holders) do assert(own:execute "DROP TABLE u") end
      for _, own in ipairs(holders) do own:close() end
      await_memory()
    end)

    it("with savepoints, whose journal counts until they are released", function()
      start(256)
      assert(conn:execute(INSERT, { 50, 4000 }))
      assert(conn:script "PRAGMA temp_store = MEMORY; BEGIN")
      local function rewrite(ending)
        for _ = 1, 1500 do
          local done, err = conn:script("SAVEPOINT s; UPDATE t SET a = randomblob(4000);" .. ending)
          if not done then return nil, err end
        end
        return true
      end
      assert(rewrite "RELEASE s")
      refused(ROLLED_BACK, ALONE, rewrite "")
      conn:rollback()
      assert(tenant(1):fetchval(COMPUTE, 90e6))
    end)

    it("with prepared statements", function()
      start(256)
      local sql, statements = ("SELECT length('%s')"):format(("x"):rep(1000)) .. " AS n", {}
      sql = sql .. (" UNION ALL " .. sql):rep(50)
      local own = same_database()
      local _, _, err = saturate(function() return own end, function()
        for _ = 1, 10 do
          local statement, failure = own:prepare(sql)
          if not statement then return nil, failure end
          statements[#statements + 1] = statement
        end
        return true
      end)
      refused(STATEMENT, ALONE, nil, err)
      refused(STATEMENT, SHARED, conn:fetch(COMPUTE, 90e6, AT_ONCE))
      assert(conn:prepare(sql))
      for _, statement in ipairs(statements) do statement:close() end
      assert(own:ping())
      await_memory()
    end)

    it("with page caches, which take no room from others", function()
      start(512)
      assert(conn:execute(INSERT, { 600, 4000 }))
      for _ = 1, 150 do assert(same_database():fetchval "SELECT max(hex(a)) FROM t") end
      assert(conn:fetch(COMPUTE, 190e6))
    end)

    it("with large requests at once, which wait for their turn", function()
      start(256)
      local value = ("x"):rep(5e6)
      at_once(60, same_database, function(own)
        assert(own:execute("INSERT INTO t VALUES (length(?))", value))
      end)
      assert.equal(60, conn:fetchval "SELECT count(*) FROM t")
    end)
  end)

  describe("whose transactions fill its memory", function()
    it("can all commit at once, except the one that was rolled back", function()
      start(256)
      local count, arrived, committed = 30, 0, 0
      at_once(count, tenant, function(own)
        assert(own:begin())
        local done, err = own:execute(INSERT, { 30, 1e5 })
        arrived = arrived + 1
        while arrived < count do dqlite.sleep(0.01) end
        if done then
          assert(own:commit())
          committed = committed + 1
        else
          refused("needs more memory", SHARED, done, err)
          own:rollback()
        end
        assert.equal(done and 30 or 0, own:fetchval "SELECT count(*) FROM t")
      end)
      assert.is_true(committed > 0 and committed < count)
    end)

    it("are told that theirs was rolled back, and can retry it later", function()
      start(256)
      local holders, last, err = transactions_of(5e6)
      refused(ROLLED_BACK, SHARED, nil, err)
      last:rollback()
      assert.equal(0, last:fetchval "SELECT count(*) FROM t")
      assert(holders[1]:rollback())
      assert(last:execute(INSERT, { 50, 1e5 }))
    end)

    it("leave room for smaller ones, and at last for scans and small writes", function()
      start(512)
      assert(conn:execute(INSERT, { 1000, 4000 }))
      transactions_of(5e6)
      local small = transactions_of(1e6)
      assert.is_true(#small > 8)
      transactions_of(4e5)
      assert(same_database():fetchval "SELECT max(hex(a)) FROM t")
      assert(conn:execute(INSERT, { 1, 1e5 }))
      assert(small[1]:execute "UPDATE t SET a = a WHERE rowid = 1")
      assert(small[1]:commit())
    end)

    it("have a large request refused, which leaves its transaction open", function()
      start(256)
      transactions_of(5e6)
      local WRITE, value = "INSERT INTO t VALUES (length(?))", ("x"):rep(12e6)
      refused(STATEMENT, SHARED, conn:execute(WRITE, value))
      assert(conn:begin { on_error = "commit" })
      assert(conn:execute(WRITE, "x"))
      refused(STATEMENT, SHARED, conn:execute(WRITE, value))
      assert(conn:commit())
      assert.equal(1, conn:fetchval "SELECT sum(a) FROM t")
    end)

    it("have a commit refused that would fit without the others", function()
      start(256)
      local own = tenant(1)
      assert(own:begin())
      assert(own:execute(INSERT, { 150, 1e5 }))
      refused(ROLLED_BACK, SHARED, conn:execute(INSERT, { 430, 1e5 }))
      assert(own:rollback())
      assert(conn:execute(INSERT, { 430, 1e5 }))
    end)

    it("have a read refused once its busy_timeout has passed", function()
      start(256)
      transactions_of(5e6)
      refused(STATEMENT, SHARED, conn:fetch(COMPUTE, 90e6, dqlite.options { busy_timeout = 0.1 }))
    end)

    it("give it back when they disconnect", function()
      start(256)
      local holders = transactions_of(5e6)
      refused(STATEMENT, SHARED, conn:fetch(COMPUTE, 90e6, AT_ONCE))
      for _, own in ipairs(holders) do own:close() end
      await_memory()
    end)

    it("give it back when the leadership moves", function()
      start(256, nil, 3)
      transactions_of(5e6)
      local admin = assert(dqlite.cluster(cluster.addresses, patient()))
      for _, service in ipairs { (select(2, cluster:by_role())), leader } do
        assert(admin:transfer(quota.show(service).id))
      end
      admin:close()
      conn = same_database()
      await_memory()
    end)
  end)

  it("are sent to the new leader, not refused, with large requests after a handover", function()
    start(256, nil, 3)
    local value, count = ("x"):rep(8e6), 30
    at_once(count, function(i)
      local own = same_database()
      if i < count then return own end
      local admin = assert(dqlite.cluster(cluster.addresses, patient()))
      assert(admin:transfer(quota.show((select(2, cluster:by_role()))).id))
      admin:close()
      return own
    end, function(own)
      local _, err = own:execute("INSERT INTO t VALUES (length(?))", value)
      assert.equal("not_leader", err.kind, tostring(err))
    end)
  end)

  it("give back the memory of an upload that they abandon", function()
    start(256)
    local socket, host, port = uv.new_tcp(), leader.address:match "(.*):(%d+)"
    socket:connect(host, tonumber(port), function() end)
    socket:write "\1\0\0\0\0\0\0\0\0\0\24\0\8\0\0\0" -- the header of an EXEC_SQL of 12 MB
    eventually("the upload has its memory", function()
      uv.run "nowait"
      return not conn:fetchval(COMPUTE, 90e6, AT_ONCE)
    end)
    socket:close()
    uv.run "nowait"
    await_memory()
  end)

  it("leave memory that the node returns to the system", function()
    start(256)
    local holders = transactions_of(1e6)
    local before = quota.show(leader).memory_bytes
    for _, own in ipairs(holders) do assert(own:rollback()) end
    assert.is_true(quota.is_sanitized or quota.show(leader).memory_bytes < before * 0.7)
  end)

  it("are not told to add memory if a write exceeds another limit", function()
    start(256)
    local WRITE = "INSERT INTO t VALUES (json_set('{}', ?, hex(zeroblob(?))))"
    refused("^a JSON path", "1000 levels", conn:execute(WRITE, { "$" .. (".a"):rep(1001), 1 }))
    refused("^the nodes' memory", "a value", conn:execute(WRITE, { "$.a", 8e6 }))
  end)

  it("are told whether a refused read has ended their transaction", function()
    start(256)
    assert(conn:begin())
    assert(conn:execute "INSERT INTO t VALUES (1)")
    refused(STATEMENT, ALONE, conn:fetch "SELECT zeroblob(2e8 + rowid) FROM t")
    assert.equal(1, conn:fetchval "SELECT count(*) FROM t")
    refused(ROLLED_BACK, ALONE, conn:fetch(COMPUTE .. " FROM t", 2e8))
    conn:rollback()
    assert.equal(0, conn:fetchval "SELECT count(*) FROM t")
  end)

  it("cannot commit the rest of a transaction that a refused read has ended", function()
    start(256)
    local raw = plain.open(leader)
    finally(function() raw:close() end)
    for _, sql in ipairs { "CREATE TABLE t (a)", "BEGIN", "INSERT INTO t VALUES (1)" } do
      assert.equal("RESULT", plain.execute(raw, sql).name)
    end
    assert.matches(ROLLED_BACK, plain.execute(raw, "SELECT randomblob(2e8) FROM t").message)
    assert.equal(516, plain.execute(raw, "INSERT INTO t VALUES (2)").code)
  end)

  describe("can still", function()
    it("sort the whole quota", function()
      start(256)
      for _ = 1, 11 do assert(conn:execute(INSERT, { 4000, 1000 })) end
      assert.is_true(quota.show(leader).quota_used_bytes > 0.9 * quota.show(leader).quota_bytes)
      assert.equal(44000, #assert(conn:fetch "SELECT a FROM t ORDER BY a"))
    end)

    it("each write 1 MB at once, if they are fifty on 512 MB", function()
      start(512)
      local value, arrived = ("x"):rep(1e6), 0
      at_once(50, tenant, function(own)
        assert(own:execute("INSERT INTO t VALUES (?)", value))
        assert(own:begin())
        assert(own:execute("INSERT INTO t VALUES (?)", value))
        arrived = arrived + 1
        while arrived < 50 do dqlite.sleep(0.01) end
        assert(own:commit())
      end)
    end)

    it("all read large rows at once, since a refused read is retried", function()
      start(256)
      assert(conn:execute(INSERT, { 2000, 10 }))
      assert(conn:execute(INSERT, { 1, 4e6 }))
      at_once(60, same_database, function(own)
        assert.equal(2001, #assert(own:fetch "SELECT a FROM t"))
      end)
    end)

    it("store, change and read a JSON document of 10 MB", function()
      start(512)
      local document = "[" .. ('{"id":1,"name":"one"},'):rep(460000) .. "1]"
      assert(conn:execute("INSERT INTO t VALUES (json(?))", document))
      assert(conn:execute "UPDATE t SET a = json_set(a, '$[0].id', 2)")
      assert.equal(460001, conn:fetchval "SELECT count(*) FROM t, json_each(a)")
      assert.equal(#document, #conn:fetchval "SELECT json(a) FROM t")
    end)
  end)
end)
