-- cluster:restore. Needs no DQLITE_SERVERS.
-- spec/live/command/round_trip_spec.lua covers the schemas and values that it must preserve.
-- Tags: #quick #blocking #concurrent

local attempts = require "spec.support.attempts"
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local in_loop = require "spec.support.in_loop"
local live = require "spec.support.live"
local node_core = require "dqlite.node_core"
local nodes = require "spec.support.nodes"
local patient = require "spec.support.patient"
local proxy = require "spec.support.proxy"
local raises = require "spec.support.raises"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

-- Runs statements on an SQLite file. Returns the rows of the last one.
local function run(path, ...)
  local file = assert(node_core.sqlite_file(path))
  local rows
  for _, text in ipairs { ... } do
    assert(file:query(text))
    rows = assert(file:rows(math.huge, core))
  end
  file:close()
  return rows
end

describe("cluster:restore", function()
  local three, object, place
  local databases = 0

  setup(function() three, place = cluster.start { latency = 0.2 }, scratch.new() end)
  teardown(cluster.stop_all)
  teardown(function() place:close() end)
  before_each(function() object = assert(dqlite.cluster(three:addresses(), patient())) end)

  local function new_name()
    databases = databases + 1
    return ("restored_%d_"):format(databases)
  end

  local function new_file(...)
    local path = place:fresh "file"
    scratch.write(path, "")
    run(path, ...)
    return path
  end

  -- Returns the path of a copy of the database.
  local function copy_of(database)
    local path = place:fresh "copy"
    for name, bytes in pairs(assert(object:dump(database))) do
      scratch.write(path .. (name:match "%-wal$" or ""), bytes)
    end
    return path
  end

  local SCHEMA = "SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY type, name"

  it("accepts the result of dump", function()
    local first, second = new_name(), new_name()
    assert.is_true(object:restore(first, new_file "CREATE TABLE t AS SELECT 7"))
    assert.is_true(object:restore(second, assert(object:dump(first))))
    assert.same({ { 7 } }, run(copy_of(second), "SELECT * FROM t"))
  end)

  local NUMBERS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %d) "

  it("keeps each type in batches, in their remainder, and after a row that ends them", function()
    local fill = NUMBERS .. [[SELECT CASE i %% 8 WHEN 0 THEN 3.0 WHEN 1 THEN 9007199254740993
      WHEN 2 THEN x'' WHEN 3 THEN x'00ff' WHEN 4 THEN '' WHEN 5 THEN CAST(x'ff' AS TEXT)
      WHEN 6 THEN 9e999 END AS v FROM n]]
    local wide = {}
    for i = 1, 600 do wide[i] = ("i * 0.5 + %d AS c%d"):format(i, i) end
    local path = new_file("CREATE TABLE a AS " .. fill:format(1100),
      "CREATE TABLE b AS SELECT * FROM a", "UPDATE b SET v = char(97, 0, 98) WHERE rowid = 600",
      "CREATE TABLE c AS SELECT * FROM a", "UPDATE c SET v = randomblob(70000) WHERE rowid = 600",
      ("CREATE TABLE d AS %sSELECT %s FROM n"):format(NUMBERS:format(5), table.concat(wide, ",")))
    local database = new_name()
    assert.is_true(object:restore(database, path))
    local copy = copy_of(database)
    for _, query in ipairs { "typeof(v), hex(v) FROM a", "typeof(v), hex(v) FROM b",
      "typeof(v), hex(v) FROM c", "quote(c1), quote(c600) FROM d" } do
      assert.same(run(path, "SELECT rowid, " .. query), run(copy, "SELECT rowid, " .. query))
    end
  end)

  it("names the row that a node refuses, in a batch or after one", function()
    for _, case in ipairs { { 700, "" }, { 1050, "" }, { 700, "ON CONFLICT ROLLBACK" } } do
      local row, clause = case[1], case[2]
      -- The column's new affinity makes a duplicate of the text when it is inserted.
      local path = new_file(("CREATE TABLE t (v UNIQUE %s, w)"):format(clause),
        "INSERT INTO t " .. NUMBERS:format(1100) .. "SELECT i, 0 FROM n",
        ("UPDATE t SET v = '1' WHERE rowid = %d"):format(row), "PRAGMA writable_schema = ON",
        "UPDATE sqlite_schema SET sql = replace(sql, 'v UNIQUE', 'v INTEGER UNIQUE')")
      local database = new_name()
      local err = live.fails("constraint", object:restore(database, path))
      assert.equal('INSERT INTO "t" (rowid, "v", "w") VALUES (?, ?, ?)', err.sql)
      assert.equal(row, err.index)
      local files, missing = object:dump(database)
      if files and node_core.identify() < 11803 then -- it keeps the first page of a new database
        assert.same({}, run(copy_of(database), SCHEMA))
      else
        assert.equal("DQLITE_NOTFOUND", live.fails("sql", files, missing).name)
      end
    end
  end)

  it("refuses a database that has tables, and what is no database", function()
    local database, path = new_name(), new_file("CREATE TABLE t (a)", "CREATE VIEW v AS SELECT 1")
    assert(object:restore(database, path))
    local conn = assert(object:connect { database = database })
    assert(conn:execute "DROP TABLE t")
    conn:close()
    local cases = {
      ["has tables or views"] = { database, path },
      ["unable to open"] = { new_name(), place.path .. "/none" },
      ["restore was unfinished"] = { new_name(), new_file "CREATE TABLE dqlite_restoring (id)" },
      ["the file is empty"] = { new_name(), { shop = "", ["shop-wal"] = "" } },
      ["file is not a database"] = { new_name(), { shop = ("junk"):rep(1000) } },
    }
    for message, arguments in pairs(cases) do
      local err = live.fails("value", object:restore(arguments[1], arguments[2]))
      assert.matches(message, err.message, 1, true)
    end
    raises("not a nil", function() object:restore "x" end)
    raises("without `to`", function() object:restore("x", { x = 4096 }) end)
    raises("unknown option", function() object:restore("x", path, { to = "" }) end)
  end)

  -- Returns a database that has a bit of everything.
  local function old_database()
    local database = new_name()
    assert(object:restore(database, new_file("CREATE TABLE t (id INTEGER PRIMARY KEY, text)",
      "INSERT INTO t VALUES (1, 'old')", "CREATE TABLE child (t REFERENCES t ON DELETE RESTRICT)",
      "INSERT INTO child VALUES (1)", "CREATE VIEW v AS SELECT * FROM t",
      "CREATE INDEX i ON t (text)",
      "CREATE VIRTUAL TABLE f USING fts5(a)", "ANALYZE", "PRAGMA user_version = 7")))
    return database
  end

  it("replaces what a database has, a small one in one step #fts5", function()
    local database = old_database()
    live.fails("value", object:restore(database, new_file "CREATE TABLE t (a)"))
    local small = new_file("CREATE TABLE t (a)", "INSERT INTO t VALUES ('new')",
      [[INSERT INTO t WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n
        WHERE i < 400000) SELECT i FROM n]],
      "CREATE TABLE i (b)", "CREATE INDEX v ON i (b)", "CREATE VIEW f AS SELECT a FROM t")
    local conn, seen = assert(object:connect { database = database }), {}
    assert(object:restore(database, small, { replace = true, progress = function()
      seen[#seen + 1] = conn:fetchval "SELECT a FROM f" or "incomplete"
    end }))
    conn:close()
    assert.same({ "new" }, seen)
    assert.same(run(small, SCHEMA), run(copy_of(database), SCHEMA))
  end)

  it("leaves out locks and their waiters, but no other entries", function()
    for _, bytes in ipairs { 1, 6e6 } do
      local name = new_name()
      local pool = assert(object:pool { database = name })
      assert(pool:execute(("CREATE TABLE t AS SELECT zeroblob(%d)"):format(bytes)))
      local before, lock = copy_of(name), assert(pool:lock("job", { ttl = 3600 }))
      assert(pool:dict "settings":set("job", 1))
      assert(pool:execute [[INSERT INTO dqlite_dict
        VALUES ('dqlite.turns', 'job', 0, 'number', 0, 1e12, 1),
          ('dqlite.waiters:job', 1, 0, 'number', 0, 1e12, 1)]])
      assert(object:restore(name, copy_of(name), { replace = true }))
      assert.same({ "settings" }, pool:fetchcol "SELECT dict FROM dqlite_dict")
      assert.same({ nil, "lost" }, { lock:transaction(error) })
      lock = assert(pool:lock("job", { timeout = 0 }))
      assert(object:restore(name, before, { replace = true }))
      assert.same({ nil, "lost" }, { lock:transaction(error) })
      assert.same({ nil, "lost" }, { lock:renew() })
      assert.is_true(lock:unlock())
      pool:close()
    end
  end)

  -- Lets a connection use a database during a restore, as any can on a node that is not guarded.
  local function admit(conn)
    assert(conn:fetchval(core.extensions.RESTORE_QUERY))
    return conn
  end

  -- Replaces a database by its own copy, in several steps. Calls meddle(pool, name) between them.
  local function restore_beside(meddle)
    local name = new_name()
    local pool = assert(object:pool { database = name, init = admit })
    assert(pool:execute "CREATE TABLE t AS SELECT zeroblob(6e6) AS v")
    assert(pool:dict "settings":set("banner", "open"))
    local path = copy_of(name)
    assert(object:restore(name, path,
      { replace = true, progress = function() meddle(pool, name) end }))
    assert.same(run(path, SCHEMA), run(copy_of(name), SCHEMA))
    assert.equal(6e6, pool:fetchval "SELECT sum(length(v)) FROM t")
    assert.equal("open", (pool:dict "settings":get "banner"))
    pool:close()
  end

  for what, meddle in pairs {
    ["reads a dictionary"] = function(pool) pool:dict "settings":get "banner" end,
    ["takes locks"] = function(pool) assert(pool:lock(new_name())) end,
    ["creates its table"] = function(pool)
      assert(pool:execute "CREATE TABLE IF NOT EXISTS t (v)")
    end,
    ["has found dqlite_dict missing a moment ago"] = function(pool)
      assert(require "dqlite.shared.dict_table".create(pool))
    end,
  } do
    it("finishes beside a program that " .. what, function() restore_beside(meddle) end)
  end

  it("waits for a program's write lock beyond busy_timeout", function()
    local HOLD, holder = [[
      local dqlite = require "dqlite"
      local conn = assert(dqlite.connect(%q, require "spec.support.patient" { database = %q }))
      assert(conn:execute "BEGIN IMMEDIATE")
      print "locked"
      io.flush()
      dqlite.sleep(0.5)]], nil
    object = assert(dqlite.cluster(three:addresses(), patient { busy_timeout = 0 }))
    restore_beside(function(_, name)
      if holder then return end
      holder = io.popen(subprocess.lua_command("-e", HOLD:format(three:leader().address, name)))
      assert.equal("locked", holder:read())
    end)
    holder:close()
  end)

  it("refuses a file that really has a NULL in a NOT NULL column", function()
    for _, kind in ipairs { "", "WITHOUT ROWID" } do
      local path = new_file("CREATE TABLE t (k PRIMARY KEY, v /**/) " .. kind,
        "INSERT INTO t VALUES (1, 1), (2, NULL)", "PRAGMA writable_schema = ON",
        "UPDATE sqlite_schema SET sql = replace(sql, '/**/', 'NOT NULL')")
      assert.matches("NULL value in t.v", select(2, object:restore(new_name(), path)).message)
    end
  end)

  it("loses nothing if the file cannot be restored #fts4 #fts5", function()
    local database, filler = old_database(), [[INSERT INTO t WITH RECURSIVE n (i) AS
      (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 10) SELECT i, zeroblob(1000000) FROM n]]
    local before = run(copy_of(database), SCHEMA)
    local damaged = new_file("CREATE TABLE t (a)", "INSERT INTO t VALUES (zeroblob(50000))")
    scratch.write(damaged, scratch.read(damaged):sub(1, 20000))
    for message, path in pairs {
      ["disk image is malformed"] = damaged,
      ["the generated column t.g fails"] = new_file("CREATE TABLE t (a, b)", filler,
        "ALTER TABLE t ADD g AS (json(iif(a = 10, '', a)))"),
      ["the generated column t.h fails"] = new_file("CREATE TABLE t AS SELECT '' AS a",
        "ALTER TABLE t ADD h TEXT AS (json(a))"),
      -- found only when the view is made
      ["fts3_tokenizer() cannot be used"] = new_file("CREATE TABLE t (a, b)", filler,
        "CREATE VIEW v AS SELECT fts3_tokenizer('simple') FROM t"),
    } do
      local done, err = object:restore(database, path, { replace = true })
      assert.is_nil(done)
      assert.matches(message, err.message, 1, true)
    end
    assert.same(before, run(copy_of(database), SCHEMA))
  end)

  it("refuses dates and booleans that the nodes cannot read", function()
    local dates = new_file("CREATE TABLE t (due DATE, b)", "INSERT INTO t VALUES (20270.5, 'x')",
      "CREATE TABLE u (b BOOLEAN)", "INSERT INTO u VALUES ('yes')")
    local view = new_file("CREATE TABLE t (b BOOLEAN)",
      "CREATE VIEW v AS SELECT 'x' AS b UNION ALL SELECT b FROM t")
    local other = assert(dqlite.cluster(cluster.start_one().address, patient()))
    local err = live.fails("value", other:restore("dates", dates))
    assert.matches("invalid values in t.due (DATE), u.b (BOOLEAN)", err.message, 1, true)
    err = live.fails("value", other:restore("view", view))
    assert.matches("invalid values in v.b (BOOLEAN)", err.message, 1, true)

    local database = new_name()
    assert(object:restore(database, dates)) -- into guarded nodes
    local conn = assert(object:connect { database = database })
    assert.equal(20270.5, conn:fetchval "SELECT due FROM t")
    conn:close()
  end)

  it("refuses an index that would cost the leader its place #dbstat", function()
    local path = new_file("CREATE TABLE t (a)", "INSERT INTO t VALUES (110000000)",
      "CREATE INDEX large ON t (zeroblob(a))")
    local err = live.fails("value", object:restore(new_name(), path))
    assert.matches('^the index "large" is 110 MB,', err.message)
    os.remove(path)
  end)

  -- Some 20 MB, thus in several transactions
  local function large_file(rows)
    return new_file("CREATE TABLE t (id INTEGER PRIMARY KEY, text)", [[
      WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ]]
      .. (rows or 20000) .. ") INSERT INTO t SELECT i, printf('%01000d', i) FROM n")
  end

  local SUM = "SELECT count(*), sum(id * text) FROM t"

  -- Arguments: the database, the file, and addresses. Stops after two transactions.
  local PROGRAM = [[
    local dqlite = require "dqlite"
    local object = assert(dqlite.cluster({ (table.unpack or unpack)(arg, 3) },
      require "spec.support.patient" { loop = "blocking" }))
    io.stdout:setvbuf "no"
    local count = 0
    print(object:restore(arg[1], arg[2], { progress = function(...)
      print(...)
      count = count + 1
      if count == 2 then dqlite.sleep(3600) end
    end }))]]

  it("goes on while the leader is killed, and begins anew if it was killed itself", function()
    local path, database, program = large_file(), new_name(), place:fresh "program"
    scratch.write(program, PROGRAM)
    local command = subprocess.lua_command(program, database, path,
      (table.unpack or unpack)(three:addresses()))
    local process = io.popen("echo $$; exec " .. command)
    local pid = process:read()
    local lines = { process:read(), process:read() }
    subprocess.output_of("kill -9 " .. pid)
    process:close()
    for i = 1, 2 do assert.matches("^%d+\t%d+\t0$", lines[i]) end
    local conn = assert(object:connect { database = database })
    live.fails("busy", conn:fetchval "SELECT count(*) FROM t")
    local leader
    assert.is_true(object:restore(database, path, { progress = function(done, size)
      if leader or done * 2 < size then return end
      leader = three:leader()
      leader:kill()
    end }))
    leader:restart()
    three:settle()
    local copy = copy_of(database)
    assert.same(run(path, SCHEMA), run(copy, SCHEMA))
    assert.same(run(path, SUM), run(copy, SUM))
  end)

  it("goes on after a timeout, or says what to do", function()
    local front, path = proxy.start(three:leader().address), large_file(8000)
    local function restore(timeout, on_event)
      local slow = { timeout = timeout, on_event = on_event,
        translate = function() return front.address end }
      return assert(dqlite.cluster(front.address, slow)):restore(new_name(), path)
    end
    attempts.with_growing_timeout(1, function(timeout)
      local held -- the event at the end of the one statement that gets no response
      assert.is_true(restore(timeout, function(event)
        if held or not (event.sql or ""):find "dqlite_restoring SET step" then return end
        if event.name == "query_start" then return front:hang_after(0) end
        held = event
        front:pass()
      end))
      assert.equal("timeout", held.error.kind)
    end)
    front:hang_after(2000)
    attempts.with_growing_timeout(0.5, function(timeout)
      assert.matches("Restore it again", select(2, restore(timeout)).message)
    end)
    front:stop()
  end)

  it("makes smaller transactions if they take long", function()
    local passed = 0
    finally(function() core.set_clock_offset(0) end)
    local loop = in_loop.hooked { recv = function()
      passed = passed + 0.5
      core.set_clock_offset(passed)
    end }
    local slow = assert(dqlite.cluster(three:addresses(),
      { loop = loop, timeout = 10000, connect_timeout = 10000 }))
    local before, sizes = 0, {}
    assert(slow:restore(new_name(), large_file(), { progress = function(copied)
      sizes[#sizes + 1], before = copied - before, copied
    end }))
    assert.is_true(sizes[1] > 5e6 and sizes[2] < 3e6 and sizes[3] < 2e6)
    -- what still waits would wait for longer once the clock is back
    if in_loop.is_concurrent then dqlite.sleep(1) end
  end)

  it("fails if a table does not have the rows of the file in the end", function()
    local database = new_name()
    local conn = admit(assert(object:connect { database = database }))
    local err = live.fails("value", object:restore(database, large_file(6000), {
      progress = function() assert(conn:execute "DELETE FROM t WHERE id = 1") end,
    }))
    conn:close()
    assert.matches('"t" has 5999 rows, but 6000 in the file', err.message, 1, true)
  end)

  it("keeps rows whose type was never converted, and tables of 2000 columns", function()
    local columns, database = {}, new_name()
    for i = 1, 1999 do columns[i] = ("c%d DEFAULT %d"):format(i, i) end
    assert(object:restore(database, new_file(
      "CREATE TABLE t (" .. table.concat(columns, ",") .. ")",
      "INSERT INTO t DEFAULT VALUES", "ALTER TABLE t ADD last TEXT DEFAULT false")))
    assert.same({ { 1, 1999, "0" } }, run(copy_of(database), "SELECT c1, c1999, last FROM t"))
  end)

  it("adapts to transaction_size, or refuses before it deletes anything #dbstat", function()
    nodes.open()
    finally(function()
      nodes.stop_all()
      nodes.close()
    end)
    local one = assert(nodes.start { transaction_size = 3000000 })
    local limited, path = assert(dqlite.cluster(one.address, patient())), large_file(4000)
    assert.is_true(limited:restore("shop", path, { replace = true }))
    run(path, "DELETE FROM t WHERE id = 1", "CREATE INDEX i ON t (text)")
    local err = live.fails("value", limited:restore("shop", path, { replace = true }))
    assert.matches("raise the nodes' transaction_size", err.message, 1, true)
    local conn = assert(limited:connect { database = "shop" })
    assert.equal(4000, conn:fetchval "SELECT count(*) FROM t")
    conn:close()
  end)

  it("keeps a text with a NUL in a database that uses UTF-16", function()
    local database, text = new_name(), "char(97, 0, 1, 3, 98)"
    local conn = assert(object:connect { database = database })
    assert(conn:script "PRAGMA encoding = 'UTF-16le'; CREATE TABLE old (a)")
    local path = new_file(("CREATE TABLE t AS SELECT %s AS a"):format(text))
    assert(object:restore(database, path, { replace = true }))
    assert.equal(1, conn:fetchval(("SELECT a = %s FROM t"):format(text)))
    conn:close()
  end)

  it("repeats a step whose connection is lost among its batches", function()
    local front, lost = proxy.start(three:leader().address), nil
    finally(function() front:stop() end)
    local lossy = assert(dqlite.cluster(front.address, patient {
      translate = function() return front.address end,
      on_event = function(event)
        if lost or not (event.sql or ""):find("),(", 1, true) then return end
        if event.name == "query_start" then return front:cut_after(20000) end
        lost = event
        front:cut_after(1e9)
      end,
    }))
    local rows = NUMBERS:format(5000) .. "SELECT i AS id, 2 AS text FROM n"
    local database, path = new_name(), new_file("CREATE TABLE t AS " .. rows)
    assert.is_true(lossy:restore(database, path))
    assert.is_true(lost.error.fatal)
    assert.same(run(path, SUM), run(copy_of(database), SUM))
  end)

  it("repeats no step whose COMMIT was applied but not answered", function()
    local front, steps, is_losing = proxy.start(three:leader().address), 0, false
    finally(function() front:stop() end)
    local lossy = assert(dqlite.cluster(front.address, patient {
      translate = function() return front.address end,
      on_event = function(event)
        if event.name ~= "query_start" or event.sql ~= "COMMIT" then return end
        if is_losing then front:lose_answer() end
        is_losing = false
      end,
    }))
    local path, database = large_file(6000), new_name()
    assert(lossy:restore(database, path, { progress = function()
      steps = steps + 1
      is_losing = steps == 1
    end }))
    assert.is_true(steps > 2) -- so the lost answer was not that of the last step
    assert.same(run(path, SUM), run(copy_of(database), SUM))
  end)

  for title, change in pairs {
    ["its database is dropped"] = "DROP TABLE t; DROP TABLE dqlite_restoring",
    ["another one begins"] = "UPDATE dqlite_restoring SET id = 'other'",
  } do
    it("fails if " .. title .. " before its last step", function()
      local database = new_name()
      local conn = admit(assert(object:connect { database = database }))
      local err = live.fails("value", object:restore(database, new_file "CREATE TABLE t (a)", {
        progress = function() conn:script(change) end,
      }))
      conn:close()
      assert.matches("another restore has started in the meantime", err.message)
    end)
  end

  it("replaces nothing unless `save` returns true #fts5", function()
    local database = old_database()
    local err = live.fails("value", object:restore(database, new_file "CREATE TABLE t (a)",
      { replace = true, save = function() end }))
    assert.matches("`save` must return true", err.message)
    assert.same({ { "old" } }, run(copy_of(database), "SELECT text FROM t"))
  end)

  it("ends if another one has begun anew while it had no connection", function()
    local path, database = large_file(), new_name()
    local other
    local done, err = object:restore(database, path, { progress = function()
      if other then return end
      three:transfer_to(three:followers()[1])
      other = object:restore(database, path)
    end })
    assert.is_true(other)
    live.fails("value", done, err)
    local copy = copy_of(database)
    assert.same(run(path, SUM), run(copy, SUM))
  end)
end)
