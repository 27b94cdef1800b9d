-- A PRAGMA belongs to its dqlite.lsqlite3 object, whichever connection runs a statement.
local dqlite = require "dqlite"
local live = require "spec.support.live"
local sqlite3 = require "dqlite.lsqlite3"

live.each("a PRAGMA of dqlite.lsqlite3", function(server)
  local db, objects

  local function open()
    objects[#objects + 1] = sqlite3.open(server.database)
    return objects[#objects]
  end

  local function close_all()
    for _, each in ipairs(objects or {}) do each:close() end
    objects = {}
  end

  local function reopen(opts)
    close_all()
    sqlite3.configure(server.address, live.patient(opts))
    db = open()
  end

  local function run(text, object)
    assert.equal(sqlite3.OK, (object or db):exec(text), (object or db):errmsg())
  end

  local function get(name, object) return ((object or db):urows("PRAGMA " .. name)()) end
  local function in_use() return db.pool:stats().in_use + db.settings.pool:stats().in_use end

  before_each(function()
    reopen()
    run "CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE c (p REFERENCES p)"
  end)
  after_each(close_all)

  it("has the results that it has on a single connection, and pins none", function()
    local conn = server:connect()
    for text in ([[foreign_keys=no main."Foreign_Keys"('yes') temp.foreign_keys=256 cache_size=-77
      main.cache_size(+9) cache_size='1''2' mmap_size=4096 secure_delete=FAST temp_store=MEMORY
      journal_size_limit=5 analysis_limit=7 analysis_limit=-1 max_page_count=999 max_page_count=0
      threads=0 recursive_triggers=1 encoding="UTF-8" encoding=utf8 automatic_index=0
      trusted_schema=0 query_only=1 query_only=0]]):gmatch "%S+" do
      local name = text:match "^[^=(]+"
      for _ = 1, 2 do
        local row = assert(conn:query("PRAGMA " .. text))[1]
        assert.same(row, db:prepare("PRAGMA " .. text):rows()(), text)
        assert.same({ conn:fetchval("PRAGMA " .. name), 0 }, { get(name), in_use() }, text)
      end
    end
  end)

  it("does not reach other objects, which share a pool if their settings are equal", function()
    local same, plain = open(), open()
    run "PRAGMA foreign_keys = OFF; PRAGMA cache_size = 7"
    run("pragma main.cache_size('7'); PRAGMA query_only = 0; PRAGMA FOREIGN_KEYS=0", same)
    run("PRAGMA foreign_keys = ON", plain)
    assert.same({ 0, 0, 1 },
      { get "foreign_keys", get("foreign_keys", same), get("foreign_keys", plain) })
    assert.same({ true, true },
      { db.settings.pool == same.settings.pool, plain.settings.pool == open().settings.pool })
  end)

  it("is not recorded if it fails or cannot be repeated", function()
    for _, text in ipairs { "PRAGMA cache_size = 7 8", "PRAGMA missing.cache_size = 7",
      "PRAGMA cache_size =", "PRAGMA temp.cache_size = 7", "EXPLAIN PRAGMA cache_size = 7",
      "PRAGMA default_cache_size = 7", "PRAGMA encoding = 'UTF-16'", "PRAGMA unknown = 1" } do
      assert.same({ sqlite3.ERROR, sqlite3.ERROR }, { db:exec(text), db:exec(text) }, text)
      assert.same({ -2000, 0 }, { get "cache_size", in_use() }, text)
    end
  end)

  it("outlasts a transaction, in which foreign_keys has no effect", function()
    run "PRAGMA foreign_keys = ON; PRAGMA cache_size = 7; PRAGMA cache_size = 8"
    run "BEGIN; PRAGMA cache_size = 7; PRAGMA foreign_keys = OFF"
    assert.same({ 7, 1 }, { get "cache_size", get "foreign_keys" })
    run "ROLLBACK"
    assert.same({ 0, 7, 1 }, { in_use(), get "cache_size", get "foreign_keys" })
  end)

  it("is refused in a transaction if it turns off keys that SQLite would have off", function()
    for _, begin in ipairs { "BEGIN", "SAVEPOINT s", "BEGIN; PRAGMA foreign_keys = ON" } do
      run(begin)
      for _, text in ipairs { "foreign_keys = OFF", "main.Foreign_Keys(0)", "foreign_keys='no'" } do
        assert.equal(sqlite3.ERROR, db:exec("PRAGMA " .. text))
        assert.matches("before BEGIN", db:errmsg())
      end
      run "COMMIT"
    end
    run "PRAGMA foreign_keys = OFF; BEGIN; PRAGMA foreign_keys = OFF"
    assert.equal(0, get "foreign_keys")
  end)

  for action, expected in pairs { ROLLBACK = 0, ABORT = 1 } do
    it("knows whether a transaction is open after OR " .. action, function()
      run "PRAGMA foreign_keys = ON"
      db:exec(("BEGIN; INSERT OR %s INTO p VALUES (1), (1)"):format(action))
      run "PRAGMA foreign_keys = OFF"
      db:exec "ROLLBACK"
      assert.equal(expected, get "foreign_keys")
    end)
  end

  it("defers foreign keys for one transaction", function()
    for id, form in ipairs { "BEGIN; %s", "%s; BEGIN" } do
      run(form:format "PRAGMA defer_foreign_keys = ON")
      run(("INSERT INTO c VALUES (%d); INSERT INTO p VALUES (%d); COMMIT"):format(id, id))
      assert.same({ 0, 0 }, { get "defer_foreign_keys", in_use() })
    end
  end)

  it("does not wait for the write lock", function()
    run("BEGIN", open())
    run "PRAGMA foreign_keys = OFF"
    assert.equal(0, get "foreign_keys")
  end)

  for _, hook in ipairs { "init", "setup" } do
    it("overrides the option " .. hook, function()
      local script = "PRAGMA foreign_keys = OFF; PRAGMA cache_size = 7"
      reopen { max_size = 1, [hook] = function(conn) return conn:script(script) end }
      run "PRAGMA foreign_keys = ON"
      assert.same({ 7, 1 }, { get "cache_size", get "foreign_keys" })
      script = "SELECT missing"
      assert.equal(sqlite3.ERROR, db:exec "PRAGMA query_only = 1; SELECT 1")
    end)
  end

  it("leaves no connections in pools that are no longer used", function()
    reopen { min_size = 1 }
    local pools, sizes, second = {}, {}, open()
    run("PRAGMA query_only = 1; SELECT 1", second)
    for i = 1, 8 do
      run(("PRAGMA cache_size = %d; SELECT 1"):format(i % 4))
      pools[(i - 1) % 4 + 1] = db.settings.pool
    end
    for i, pool in ipairs(pools) do sizes[i] = pool:stats().size end
    assert.same({ { 0, 0, 0, 1 }, 1 }, { sizes, second.settings.pool:stats().size })
    second:close()
    local stats = second.settings.pool:stats()
    assert.same({ 0, 0 }, { stats.size, stats.min_size })
    db:close()
    assert.equal(0, db.settings.pool:stats().size)
  end)

  it("reaches a coroutine with a temporary table once its transaction has ended", function()
    if not live.is_concurrent then return pending "needs a concurrent loop" end
    run "PRAGMA temp_store = 0; PRAGMA cache_size = 8; CREATE TEMP TABLE mine (a)"
    run "BEGIN; PRAGMA cache_size = 7"
    assert.equal(7, dqlite.spawn(function()
      local size = get "cache_size"
      run "PRAGMA foreign_keys = OFF; PRAGMA cache_size = 8"
      return size
    end):wait())
    run "INSERT INTO mine VALUES (1); COMMIT; SELECT * FROM mine"
    assert.same({ 0, 8 }, { get "foreign_keys", get "cache_size" })
  end)

  it("reaches a coroutine whose transaction a failure has ended", function()
    if not live.is_concurrent then return pending "needs a concurrent loop" end
    db:exec "BEGIN; INSERT OR ROLLBACK INTO p VALUES (1), (1)"
    dqlite.spawn(run, "PRAGMA foreign_keys = OFF"):wait()
    assert.equal(0, get "foreign_keys")
  end)

  it("fails the statement if it cannot be set on a pinned connection", function()
    if not live.is_concurrent then return pending "needs a concurrent loop" end
    run "CREATE TEMP TABLE p (id)"
    dqlite.spawn(run, "PRAGMA foreign_keys = OFF"):wait()
    require "dqlite.lsqlite3.connection_state".of(db).conn.channel:close()
    assert.equal(sqlite3.IOERR, db:exec "DELETE FROM p")
  end)

  it("disturbs none of forty callers that change settings concurrently", function()
    if not live.is_concurrent then return pending "needs a concurrent loop" end
    reopen { max_size = 2 }
    run "PRAGMA foreign_keys = OFF"
    local tasks, insert = {}, "INSERT INTO c VALUES (9)"
    for i = 1, 40 do
      tasks[i] = dqlite.spawn(function()
        local name = i == 1 and "recursive_triggers" or "cache_size"
        return db:exec(("PRAGMA %s = %d; %s; BEGIN; %s; COMMIT"):format(name, i, insert, insert))
      end)
    end
    for _, task in ipairs(tasks) do assert.equal(sqlite3.OK, task:wait()) end
    assert.same({ 80, 1 }, { db:urows "SELECT count(*) FROM c"(), get "recursive_triggers" })
  end)
end)
