-- The quota of a single node. The option memory_limit stands in for a cgroup.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local quota = require "spec.support.quota"
local scratch = require "spec.support.scratch"
local selection = require "spec.support.selection"
local services = require "spec.support.services"

local fill, refused, show, INSERT = quota.fill, quota.refused, quota.show, quota.INSERT

describe("a node with a quota #quota", function()
  local one, conn

  local function start(variables)
    one = services.start(1, variables or "DQLITE_MEMORY_LIMIT=64000000")
    conn = one:connect()
    assert(conn:execute "CREATE TABLE t (a)")
  end

  local function restart(variables)
    conn:close()
    quota.restart(one[1], variables)
    conn = one:connect()
  end

  local function connect(database)
    return dqlite.connect(one.addresses, patient { database = database })
  end

  local function count() return conn:fetchval "SELECT count(*) FROM t" end

  local function vacuum_after_refusal()
    local done, err = conn:execute "VACUUM"
    assert.is_nil(done)
    assert.same({ "SQLITE_FULL", false }, { err.name, err.ambiguous })
    restart(("DQLITE_MEMORY_LIMIT=%s000000"):format(err.message:match "needs about (%d+) MB"))
    assert(conn:execute "VACUUM")
  end

  after_each(function()
    conn:close()
    one:stop()
  end)

  it("refuses growth, names the node and the sizes, and resumes after a DELETE", function()
    start()
    local err, node = fill(conn), show(one[1])
    assert.matches("takes 4.0 MB, and the 64.0 MB of memory of node " .. one[1].address
      .. " allow 4.0 MB", err.message, 1, true)
    assert.matches("raise memory_limit", err.message)
    assert.is_true(node.quota_used_bytes <= 4e6 and node.quota_used_bytes > 4e6 - 3 * 4096)
    one[1]:await_event("limit_exceeded", "exceed the quota")
    assert(conn:execute "UPDATE t SET a = randomblob(length(a))")
    assert(conn:execute "DELETE FROM t WHERE rowid <= 10")
    assert(conn:execute(INSERT, { 10, 4000 }))
  end)

  it("applies nothing of a refused write, however it is sent", function()
    start()
    fill(conn)
    local before, big = count(), "INSERT INTO t VALUES (zeroblob(50000))"
    local DELETE = "DELETE FROM t WHERE rowid = 1"
    refused(conn:fetchval(big .. " RETURNING rowid"))
    refused(conn:execute((big:gsub("INSERT", "INSERT OR FAIL"))))
    refused(conn:atomic { { DELETE }, { big } })
    refused(conn:transaction(function() return conn:execute(big) and conn:execute(DELETE) end))
    refused(conn:executemany("INSERT INTO t VALUES (zeroblob(?))", { { 1 }, { 50000 } }))
    refused(conn:transaction(function() return conn:execute(DELETE) and conn:execute(big) end))
    refused(conn:transaction(function()
      return conn:execute(DELETE) and conn:execute(INSERT, { 1e6, 1e6 })
    end))
    refused(conn:script("SAVEPOINT s; " .. big .. "; RELEASE s"))
    refused(conn:execute "CREATE INDEX i ON t (a)")
    assert(conn:execute "UPDATE t SET a = randomblob(4000) WHERE rowid = 1")
    assert.equal(before, count())
    restart()
    assert.same({ before, "ok" }, { count(), conn:fetchval "PRAGMA integrity_check" })
  end)

  it("shares the room among forty writers in four databases", function()
    start()
    if not selection.waits then return pending "in Lua 5.1 coroutines cannot wait" end
    dqlite.run(function()
      local pools, stored, tasks = {}, {}, {}
      for i = 1, 4 do
        pools[i], stored[i] = dqlite.create_pool(one.addresses, patient { database = "d" .. i }), 0
        assert(pools[i]:execute "CREATE TABLE t (a)")
      end
      local function write(i)
        repeat
          local done, err = pools[i]:execute "INSERT INTO t VALUES (randomblob(30000))"
          if done then stored[i] = stored[i] + 1 end
        until not done and refused(done, err)
      end
      for i = 1, 40 do tasks[i] = dqlite.spawn(write, i % 4 + 1) end
      for _, task in ipairs(tasks) do task:wait() end
      for i, pool in ipairs(pools) do
        assert.equal(stored[i], pool:fetchval "SELECT count(*) FROM t")
        pool:close()
      end
    end)
    assert.near(4e6 - 20000, show(one[1]).quota_used_bytes, 20000)
  end)

  it("keeps a bounded reserve for deletions and marked writes, also above the quota", function()
    start(quota.variable_for(8e6))
    assert(conn:script [[CREATE TABLE audit (a); CREATE TRIGGER audit AFTER DELETE ON t
      BEGIN INSERT INTO audit VALUES (zeroblob(50000)); END]])
    fill(conn)
    restart "DQLITE_MEMORY_LIMIT=64000000"
    local before = show(one[1])
    assert(conn:execute "WITH one AS (SELECT 1) DELETE FROM t WHERE rowid IN one")
    assert(conn:transaction(function() return conn:execute "DELETE FROM t WHERE rowid = 2" end))
    refused(conn:execute "WITH a AS (SELECT 'DELETE') INSERT INTO t SELECT zeroblob(50000)")
    repeat
      local done, err = conn:execute "INSERT /* dqlite_reserve */ INTO t VALUES (zeroblob(50000))"
    until not done and refused(done, err)
    assert.near(before.quota_used_bytes + before.quota_reserve_bytes - 30000,
      show(one[1]).quota_used_bytes, 30000)
    assert(conn:script "DROP TABLE t; DROP TABLE audit; VACUUM; CREATE TABLE t (a)")
    assert(conn:execute(INSERT, { 700, 4000 }))
    refused(conn:execute "INSERT /* dqlite_reserve */ INTO t VALUES (zeroblob(4000000))")
  end)

  it("does not let other writes use up the reserve through the pages that locks free", function()
    start()
    assert(conn:execute "CREATE TABLE locks (a)")
    fill(conn)
    for _ = 1, 15 do
      assert(conn:execute "INSERT /* dqlite_reserve */ INTO locks VALUES (zeroblob(200000))")
      assert(conn:execute "DELETE FROM locks")
      conn:execute(INSERT, { 1, 190000 })
    end
    refused(conn:execute(INSERT, { 1, 190000 }))
    assert(conn:execute "INSERT /* dqlite_reserve */ INTO locks VALUES (zeroblob(200000))")
    assert(conn:script [[BEGIN; UPDATE t SET a = randomblob(4000) WHERE rowid = 1;
      PRAGMA user_version = 1; COMMIT]])
    assert(conn:script "DELETE FROM locks; DELETE FROM t WHERE rowid <= 100")
    assert(conn:execute(INSERT, { 1, 190000 }))
  end)

  it("gives the pages that locks have freed to all writes once it is below the quota", function()
    start()
    local other = assert(connect "other")
    assert(other:execute "CREATE TABLE t AS SELECT zeroblob(3500000)")
    assert(conn:execute "INSERT /* dqlite_reserve */ INTO t VALUES (zeroblob(1800000))")
    assert(conn:execute "DELETE FROM t")
    refused(conn:execute(INSERT, { 1, 1e6 }))
    assert(other:script "DROP TABLE t; VACUUM")
    other:close()
    assert(conn:execute(INSERT, { 1, 1e6 }))
  end)

  it("lets the database of `luadqlite status` use the reserve", function()
    start()
    fill(conn)
    local status = assert(connect ".luadqlite")
    assert(status:execute "CREATE TABLE t AS SELECT zeroblob(50000)")
    status:close()
  end)

  it("bounds the reserve of a restore", function()
    start()
    fill(conn)
    local RESTORE = "INSERT /* dqlite_restore */ INTO t VALUES (zeroblob(?))"
    refused(conn:execute(RESTORE, 3.5e6))
    assert(conn:execute(RESTORE, 3.3e6))
  end)

  describe("and a trigger that makes deletions grow", function()
    local DELETE = "DELETE FROM t WHERE rowid = (SELECT min(rowid) FROM t)"
    local MARKED = "INSERT /* dqlite_reserve */ INTO audit VALUES (zeroblob(100000))"
    local SMALL, LARGE = 2.24e6, 6.24e6

    -- Returns by how much the quota is then exceeded, and the error.
    local function exhaust(sql)
      local done, err
      repeat done, err = conn:execute(sql) until not done
      return show(one[1]).quota_used_bytes - 12e6, refused(done, err)
    end

    before_each(function()
      start(quota.variable_for(12e6))
      assert(conn:script [[CREATE TABLE audit (a); CREATE TRIGGER audit AFTER DELETE ON t
        BEGIN INSERT INTO audit VALUES (zeroblob(100000)); END]])
      fill(conn)
    end)

    it("lets them go beyond marked writes, without renewing the reserve of those", function()
      assert.near(SMALL, exhaust(MARKED), 150000)
      assert(conn:execute(DELETE))
      refused(conn:execute(MARKED))
      local excess, err = exhaust(DELETE)
      assert.near(LARGE, excess, 150000)
      assert.matches("full%-text index or a trigger", err.message)
      assert.not_matches("Delete rows", err.message)
      restart()
      assert.is_true(exhaust(DELETE) < LARGE + SMALL / 4 + 150000)
    end)

    it("has room for status, and for a lock in a new database, after the last of them", function()
      exhaust(DELETE)
      assert.equal(0, select(2, one:run "status"))
      local pool = assert(dqlite.create_pool(one.addresses, patient { database = "new" }))
      assert(pool:lock("job", function() end))
      pool:close()
      assert(conn:execute "DROP TRIGGER audit") -- as docs/limits.md advises
      assert(conn:execute(DELETE))
    end)

    it("leaves the small reserve to locks while the large one lasts", function()
      for _ = 1, 40 do assert(conn:execute(DELETE)) end
      local before = show(one[1]).quota_used_bytes - 12e6
      assert.near(before + SMALL, exhaust(MARKED), 150000)
    end)
  end)

  it("deletes from a full-text index beyond its reserve by the advice #fts5", function()
    start "DQLITE_MEMORY_LIMIT=0"
    assert(conn:script [[CREATE VIRTUAL TABLE search USING fts5 (a, content = t);
      CREATE TRIGGER g AFTER DELETE ON t
      BEGIN INSERT INTO search (search, rowid, a) VALUES ('delete', old.rowid, old.a); END;
      WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 16000)
      INSERT INTO t SELECT replace(hex(randomblob(200)), '0', ' ') FROM n;
      INSERT INTO search (search) VALUES ('rebuild'); VACUUM]])
    restart "DQLITE_MEMORY_LIMIT=64000000"
    local DELETE = "DELETE FROM t WHERE rowid IN (SELECT rowid FROM t WHERE rowid % 2 LIMIT 500)"
    local merge, refusals = scratch.read "docs/limits.md":match "`(INSERT[^`]*'merge'[^`]*)`", 0
    while count() > 8000 do
      local done, err = conn:execute(DELETE)
      if not done then
        refusals = refusals + 1
        assert.is_true(refusals < 10)
        assert.matches("merge", err.message)
        for _ = 1, 300 do assert(conn:execute(merge)) end
      end
    end
    assert.is_true(refusals > 0)
  end)

  it("has room again after deleting from a trigram index and merging it #fts5", function()
    start "DQLITE_MEMORY_LIMIT=64000000"
    assert(conn:script [[CREATE VIRTUAL TABLE search USING fts5 (a, tokenize = trigram)]])
    local ADD = [[WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 100)
      INSERT INTO search SELECT hex(randomblob(100)) FROM n]]
    local batches, err = -1
    repeat batches, err = batches + 1, select(2, conn:execute(ADD)) until err
    assert.matches("merge any full%-text index.* of that size$", quota.refused(nil, err).message)
    for i = 1, math.floor(batches * 0.6) do
      assert(conn:execute("DELETE FROM search WHERE rowid <= ?", { 100 * i }))
    end
    local merge = scratch.read "docs/limits.md":match "`(INSERT[^`]*'merge'[^`]*)`"
    repeat
      local before = conn:fetchval "SELECT total_changes()"
      assert(conn:execute(merge))
    until conn:fetchval "SELECT total_changes()" - before < 2
    for _ = 1, math.floor(batches / 3) do assert(conn:execute(ADD)) end
  end)

  it("gives connections a small page cache only below 512 MB", function()
    start "DQLITE_MEMORY_LIMIT=511000000"
    assert(conn:script "CREATE TABLE u (a); VACUUM")
    assert.equal(-256, conn:fetchval "PRAGMA cache_size")
    assert(conn:execute "PRAGMA cache_size = -900")
    assert.equal(-900, conn:fetchval "PRAGMA cache_size")
    restart "DQLITE_MEMORY_LIMIT=512000000"
    assert.equal(-2000, conn:fetchval "PRAGMA cache_size")
  end)

  it("finds the limit of a system container in /proc/meminfo #namespaces", function()
    start "LANG=C"
    local path = one.place:fresh "meminfo"
    scratch.write(path, "MemTotal:         250000 kB\n")
    scratch.write(path .. ".sh", ('mount --bind %s /proc/meminfo && exec "$@"'):format(path))
    restart(("unshare -rm sh %s.sh env"):format(path))
    assert.equal(256e6, show(one[1]).memory_limit_bytes)
    restart "DQLITE_MEMORY_LIMIT=0"
    assert.same({ -256 }, { conn:fetchval "PRAGMA cache_size", show(one[1]).quota_bytes })
  end)

  -- In these two, there would be enough memory once the commit has ended.
  it("refuses growth whose commit would not fit in memory", function()
    start(quota.variable_for(120e6))
    local _, err = conn:execute(INSERT, { 115, 1e6 })
    assert.matches("use smaller transactions", err.message)
    assert(conn:execute(INSERT, { 100, 1e6 }))
  end)

  it("refuses a VACUUM whose commit would not fit in memory", function()
    start "DQLITE_MEMORY_LIMIT=220000000"
    for _ = 1, 28 do assert(conn:execute(INSERT, { 250, 4000 })) end
    vacuum_after_refusal()
  end)

  -- The copies of a commit of 6.6 MB fit beside the data and the log, but one of the data does not.
  describe("and no memory for loading a snapshot after a large commit", function()
    before_each(function()
      start "DQLITE_MEMORY_LIMIT=0"
      assert(conn:execute(INSERT, { 1600, 4000 }))
      local other = assert(connect "other")
      assert(other:execute "CREATE TABLE t (a)")
      for _ = 1, 40 do assert(other:execute(INSERT, { 250, 4000 })) end
      other:close()
      restart "DQLITE_MEMORY_LIMIT=172000000"
    end)

    it("refuses a rewrite", function()
      local REWRITE = "UPDATE t SET a = randomblob(4000)"
      local done, err = conn:execute(REWRITE)
      assert.is_nil(done)
      assert.same({ "SQLITE_TOOBIG", false }, { err.name, err.ambiguous })
      assert.matches("free memory limits to 6.0 MB", err.message)
      restart "DQLITE_MEMORY_LIMIT=260000000"
      assert(conn:execute(REWRITE))
    end)

    it("refuses a VACUUM", vacuum_after_refusal)
  end)

  it("counts each database, and opens existing ones when it is full", function()
    start()
    local created, err = 0, nil
    while not err do
      local other = assert(connect("d" .. created))
      created, err = created + 1, select(2, other:execute "PRAGMA user_version = 1")
      other:close()
      assert.is_true(created < 40)
    end
    refused(nil, err)
    assert(connect "d0"):close()
    assert.matches("leader", (one:run "status"))
  end)

  it("holds 33 MB in eight databases with 220 MB, and knows their size after a restart", function()
    start "DQLITE_MEMORY_LIMIT=220000000"
    for i = 1, 8 do
      local other = assert(connect("d" .. i))
      assert(other:execute "CREATE TABLE t (a)" and other:execute(INSERT, { 33, 1e6 / 8 }))
      other:close()
    end
    fill(conn)
    eventually("there is a snapshot", function() -- one is only ever taken after a write
      assert(conn:execute "UPDATE t SET a = randomblob(4000) WHERE rowid = 1")
      return one[1]:events "snapshot"[1]
    end)
    local before = show(one[1]).quota_used_bytes
    restart()
    refused(conn:execute(INSERT, { 50, 4000 }))
    assert.near(before, show(one[1]).quota_used_bytes, 140000) -- the node's own database
  end)

  describe("and 12 MB of data", function()
    before_each(function()
      start "DQLITE_MEMORY_LIMIT=0"
      assert(conn:execute(INSERT, { 3000, 4000 }))
    end)

    it("limits a transaction by the free memory, unless transaction_size is set", function()
      local REWRITE = "UPDATE t SET a = zeroblob(4001) WHERE rowid <= ?"
      restart "DQLITE_MEMORY_LIMIT=160000000"
      assert(conn:execute("UPDATE t SET a = randomblob(4000) WHERE rowid <= 2000"))
      restart "DQLITE_MEMORY_LIMIT=64000000"
      local _, err = conn:execute(REWRITE, 2000)
      assert.same({ "SQLITE_TOOBIG", false }, { err.name, err.ambiguous })
      assert.matches("free memory limits to 6.0 MB: use smaller transactions", err.message)
      assert.equal(4000, conn:fetchval "SELECT max(length(a)) FROM t")
      assert(conn:execute(REWRITE, 1000))
      assert.equal(12e6, show(one[1], "DATABASES").max_wal_bytes)
      restart "DQLITE_TRANSACTION_SIZE=0"
      assert(conn:execute(REWRITE, 3000))
      assert(conn:execute "UPDATE t SET a = length(randomblob(4e7)) WHERE rowid = 1")
    end)

    it("stops a large transaction early, and releases the room of a refused commit", function()
      restart "DQLITE_MEMORY_LIMIT=64000000"
      assert(conn:execute "BEGIN")
      assert.equal("SQLITE_TOOBIG", select(2, conn:execute "UPDATE t SET a = zeroblob(4001)").name)
      conn:execute "ROLLBACK"
      local before = show(one[1]).quota_used_bytes
      local _, err = conn:execute [[UPDATE /* dqlite_reserve */ t
        SET a = zeroblob(iif(rowid = 1, 1e6, 4001)) WHERE rowid <= 1600]]
      assert.equal("SQLITE_TOOBIG", err.name)
      assert.near(before, show(one[1]).quota_used_bytes, 140000) -- the node's own database
    end)

    it("deletes a value that it would no longer accept", function()
      assert(conn:execute(INSERT, { 1, 7e6 }))
      restart "DQLITE_MEMORY_LIMIT=160000000"
      assert(conn:execute "DELETE FROM t WHERE rowid = 3001 AND a <> x'00'")
      assert.equal(3000, count())
    end)

    it("refuses a VACUUM that does not fit, and runs it with the memory it asks for", function()
      restart "DQLITE_MEMORY_LIMIT=100000000"
      vacuum_after_refusal()
    end)
  end)

  it("needs little memory to refuse a huge request, value or statement", function()
    start()
    for _, case in ipairs { { "?", ("x"):rep(60e6) }, { "randomblob(?)", 9e8 } } do
      local _, err = conn:execute(("INSERT INTO t VALUES (%s)"):format(case[1]), case[2])
      assert.same({ "SQLITE_TOOBIG", false }, { err.name, err.ambiguous })
      assert.matches("at most 6.0 MB", err.message)
    end
    refused(conn:execute(INSERT, { 500, 1e6 }))
    assert.equal(0, count())
    assert.is_true(quota.is_sanitized or one[1]:peak_bytes() < 50e6)
  end)

  for title, sql in pairs {
    ["a long list of rows"] = "INSERT INTO t VALUES " .. ("(1),"):rep(1e6) .. "(1)",
    ["a temporary table"] = "CREATE TEMP TABLE u AS SELECT zeroblob(5e6) FROM t",
    ["a high max_page_count"] = "PRAGMA max_page_count = 999999; UPDATE t SET a = zeroblob(5e6)",
    ["the trigger of a DELETE"] = [[CREATE TRIGGER g AFTER DELETE ON t
      BEGIN SELECT randomblob(3e8); END; DELETE FROM t WHERE rowid = 1]],
    ["a growing string"] = "DELETE FROM t WHERE a = (SELECT group_concat(printf('%5000s', x.rowid))"
      .. " FROM t AS x, t AS y, t AS z WHERE z.rowid <= 8)",
    -- Near the length limit, group_concat reallocates for each value, which ASan makes a copy.
    ["a full-text index"] = [[CREATE VIRTUAL TABLE f USING fts5 (a, content = '');
      WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 800000)
      INSERT INTO f SELECT group_concat(words, ' ')
      FROM (SELECT group_concat(i, ' ') AS words FROM n GROUP BY i / 1000)]],
  } do
    it("limits the memory of a statement with " .. title, function()
      start()
      assert(conn:execute(INSERT, { 50, 1 }))
      local _, err = conn:script(sql)
      assert.same({ "SQLITE_TOOBIG", false }, { err.name, err.ambiguous }, tostring(err))
      assert.matches("split it into smaller ones", err.message)
      assert.is_true(quota.is_sanitized or one[1]:peak_bytes() < 80e6)
      assert(conn:execute "INSERT INTO t SELECT sum(length(hex(zeroblob(1e6 + rowid)))) FROM t")
      assert.equal(51, count())
    end)
  end

  it("gives back the memory of a large transaction that it has refused", function()
    start(quota.variable_for(50e6))
    local before = show(one[1]).memory_bytes
    for _, rows in ipairs { 13000, 100000 } do -- refused at the commit, and before it
      refused(conn:execute(INSERT, { rows, 4000 }))
      assert.is_true(quota.is_sanitized or show(one[1]).memory_bytes < before + 15e6)
    end
  end)

  it("leaves a client's own max_page_count alone", function()
    start()
    assert(conn:execute "PRAGMA max_page_count = 20")
    assert.equal("database or disk is full", select(2, conn:execute(INSERT, { 50, 4000 })).message)
  end)
end)
