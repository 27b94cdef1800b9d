-- What other clients get while a restore is unfinished. Needs no DQLITE_SERVERS.
-- Tags: #blocking

local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local node_core = require "dqlite.node_core"
local patient = require "spec.support.patient"
local restore = require "dqlite.cluster.restore"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local RUNNING, INTERRUPTED = "^the database is being restored", "^the restore .* was interrupted"
local ROWS, STEP_BYTES = 300, restore.max_step_bytes

local SCHEMA = {
  "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, v)",
  ([[WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %d)
    INSERT INTO t SELECT i, zeroblob(1000) FROM n]]):format(ROWS),
  "CREATE INDEX i ON t (length(v))", "CREATE VIEW w AS SELECT id FROM t",
  "CREATE TRIGGER g AFTER UPDATE ON t BEGIN SELECT 1; END",
}
local QUERIES = {
  "SELECT count(*) FROM t", "SELECT v FROM t", "SELECT 1 FROM main.t", "SELECT * FROM w",
  "SELECT name FROM sqlite_schema, t", "SELECT id FROM t INDEXED BY i WHERE length(v) = 1",
  "PRAGMA table_info(t)", "PRAGMA index_list(t)", "PRAGMA foreign_key_list(t)",
  "PRAGMA quick_check", "SELECT seq FROM sqlite_sequence",
}
local WRITES = {
  "INSERT INTO t DEFAULT VALUES", "UPDATE t SET v = id", "DELETE FROM t", "DROP TABLE t",
  "DELETE FROM t WHERE id = 1", "DROP VIEW w", "DROP INDEX i", "DROP TRIGGER g",
  "CREATE TABLE other (a)", "CREATE TABLE IF NOT EXISTS t (a)", "CREATE INDEX j ON t (id)",
  "CREATE VIEW x AS SELECT 1", "CREATE TRIGGER h AFTER INSERT ON t BEGIN SELECT 1; END",
  "ALTER TABLE t ADD more", "ALTER TABLE t RENAME TO u", "ANALYZE", "DELETE FROM sqlite_sequence",
}

describe("a database whose restore is unfinished", function()
  local three, object, place, path, name, opened
  local databases = 0

  setup(function()
    three, place = cluster.start { latency = cluster.STEADY }, scratch.new()
    path, restore.max_step_bytes = place:fresh "file", 128 * 1024
    scratch.write(path, "")
    local file = assert(node_core.sqlite_file(path))
    for _, text in ipairs(SCHEMA) do assert(file:query(text) and file:rows(1, core)) end
    file:close()
  end)
  teardown(function()
    restore.max_step_bytes = STEP_BYTES
    cluster.stop_all()
    place:close()
  end)
  before_each(function()
    databases, opened = databases + 1, {}
    name = ("shop_%d_"):format(databases)
    object = assert(dqlite.cluster(three:addresses(), patient()))
    assert(object:restore(name, path))
  end)
  after_each(function()
    for _, each in ipairs(opened) do each:close() end
  end)

  -- `how` is "connect" or "pool". A call that retried "busy" would outlast the watchdog.
  local function open(how)
    opened[#opened + 1] =
      assert(object[how](object, { database = name, timeout = 3600, busy_timeout = 3600 }))
    return opened[#opened]
  end

  local function is_busy(pattern, ...)
    local err = live.fails("busy", ...)
    assert.matches(pattern, err.message)
    assert.is_true(err.retryable)
  end

  local function is_complete(conn)
    assert.equal(ROWS, conn:fetchval "SELECT count(*) FROM w")
  end

  -- Replaces the database, and calls the function after each transaction but the last.
  local function during_restore(fn)
    local calls, conn = 0, open "connect"
    assert(object:restore(name, path, { replace = true, progress = function()
      if conn:fetchval "SELECT 1 FROM sqlite_schema WHERE name = 'dqlite_restoring'" then
        calls = calls + 1
        fn(calls)
      end
    end }))
    assert.is_true(calls > 2)
  end

  local function await_interrupted()
    local pool = open "pool"
    eventually("the node has noticed", function()
      return select(2, pool:fetch "SELECT * FROM t").message:find(INTERRUPTED)
    end)
    return pool
  end

  local function interrupt()
    assert.has_error(function()
      during_restore(function(step) assert(step < 3) end)
    end)
    return await_interrupted()
  end

  local function luadqlite(...)
    local addresses = table.concat(three:addresses(), ",")
    return (subprocess.output_of(
      subprocess.luadqlite(nil, "--timeout=60", "--cluster", addresses, ...) .. " 2>&1"))
  end

  it("refuses statements at once, whatever schema their connection knows", function()
    local conn, pool = open "connect", open "pool"
    is_complete(conn)
    assert(conn:execute "PRAGMA ignore_check_constraints = ON") -- as a restore does
    during_restore(function()
      for _, each in ipairs { conn, pool, open "connect" } do
        for _, text in ipairs(QUERIES) do is_busy(RUNNING, each:fetchall(text)) end
        for _, text in ipairs(WRITES) do is_busy(RUNNING, each:execute(text)) end
        is_busy(RUNNING, each:execute "DROP TABLE dqlite_restoring")
        is_busy(RUNNING, each:atomic { { "DELETE FROM t" }, { "DELETE FROM t" } })
      end
    end)
    is_complete(conn)
    assert.equal(ROWS, assert(pool:execute "DELETE FROM t").rows_affected)
  end)

  it("refuses prepared statements, which work again afterward", function()
    local statements = {}
    for _, text in ipairs { "SELECT count(*) FROM t", "SELECT * FROM w", "DELETE FROM t" } do
      statements[#statements + 1] = assert(open "connect":prepare(text))
    end
    during_restore(function()
      is_busy(RUNNING, statements[1]:fetchval())
      is_busy(RUNNING, statements[2]:fetchval())
      is_busy(RUNNING, statements[3]:execute())
    end)
    assert.equal(ROWS, statements[1]:fetchval())
    assert.equal(ROWS, #assert(statements[2]:fetch()))
    assert.equal(ROWS, assert(statements[3]:execute()).rows_affected)
  end)

  -- A restore repeats its own VACUUM on a new connection after a failover.
  it("allows VACUUM only until it has tables, whose rowids that may change #quota", function()
    local conn = open "connect"
    assert(conn:script "DROP VIEW w; DROP TABLE t; CREATE TABLE dqlite_restoring (id, step)")
    assert(conn:execute "VACUUM")
    is_busy(INTERRUPTED, interrupt():execute "VACUUM")
  end)

  it("keeps a watch waiting", function()
    local refusals = 0
    local pool = assert(object:pool { database = name, on_event = function(event)
      if event.name == "query_end" and event.error then refusals = refusals + 1 end
    end })
    opened[#opened + 1] = pool
    local next_rows =
      pool:watch("SELECT count(*) AS n FROM w", {}, { interval = 0.01, timeout = 0.1 })
    assert.same({ { n = ROWS } }, next_rows())
    interrupt()
    eventually("the watch is refused", function()
      assert.same({ { { n = ROWS } }, "timeout" }, { next_rows() })
      return refusals > 0
    end)
    assert(object:restore(name, path))
    assert(pool:execute "DELETE FROM t")
    eventually("the watch goes on", function() return next_rows()[1].n == 0 end)
  end)

  it("keeps the snapshot of an open transaction, which then cannot write", function()
    local conn = open "connect"
    assert(conn:execute "BEGIN")
    is_complete(conn)
    during_restore(function(step)
      is_complete(conn)
      if step == 1 then live.fails("busy", conn:execute "DELETE FROM t") end
    end)
  end)

  it("serves what does not use its contents, and reports other errors as they are", function()
    local conn = open "connect"
    during_restore(function()
      assert.equal(1, conn:fetchval "SELECT 1")
      assert.equal(0, conn:fetchval "PRAGMA user_version")
      assert(conn:script [[BEGIN; SAVEPOINT a; CREATE TEMP TABLE own (a);
        INSERT INTO own VALUES (1); DROP TABLE own; COMMIT]])
      assert.matches("syntax error", live.fails("sql", conn:execute "SELEC 1").message)
    end)
    for _, missing in ipairs { "missing", ("long"):rep(200) } do
      local err = live.fails("sql", conn:fetch("SELECT * FROM " .. missing))
      assert.equal("no such table: " .. missing, err.raw)
    end
  end)

  it("names the cause to locks, dictionaries, `once`, transactions and cached reads", function()
    local pool, cached = open "pool", dqlite.options { max_age = 1e-6 }
    assert.equal(ROWS, pool:fetchval("SELECT count(*) FROM t", {}, cached))
    local function delete(conn) return conn:execute "DELETE FROM t" end
    during_restore(function()
      is_busy(RUNNING, pool:lock("job", { timeout = 3600 }))
      is_busy(RUNNING, pool:dict "settings":get "banner")
      is_busy(RUNNING, pool:dict "settings":set("banner", "open"))
      is_busy(RUNNING, pool:once("a", delete))
      is_busy(RUNNING, pool:once("b", { { "DELETE FROM t" } }))
      is_busy(RUNNING, pool:transaction(delete))
      is_busy(RUNNING, pool:fetchval("SELECT count(*) FROM t", {}, cached))
    end)
    is_complete(pool)
  end)

  it("is not dumped by any node", function()
    if not open "connect":features().returning then return pending "needs libdqlite 1.18.2" end
    interrupt()
    is_busy("if the restore was interrupted", object:dump(name))
    for _, node in ipairs(three.nodes) do
      eventually("the node has the mark", function()
        local _, err = object:dump(name, { address = node.address })
        return err and err.kind == "busy"
      end)
    end
    assert(object:restore(name, path))
    assert(object:dump(name))
  end)

  it("cannot be dropped or restored again while the restore is running", function()
    during_restore(function(step)
      if step ~= 2 then return end
      is_busy("try again when that has finished$", object:restore(name, path))
      assert.matches("is being restored", luadqlite("drop", name))
      assert.matches(name .. ": it is being restored.\n  What to do: wait", luadqlite "status")
    end)
    is_complete(open "connect")
  end)

  it("stays closed after a failover and a restart, until the advice is followed", function()
    interrupt()
    local leader = three:leader()
    leader:kill()
    is_busy(INTERRUPTED, open "pool":fetch "SELECT * FROM t")
    leader:restart()
    three:settle()
    three:transfer_to(leader)
    local pool = open "pool"
    is_busy(INTERRUPTED, pool:lock "job")
    local advice = ("run `luadqlite restore %s FILE`"):format(name)
    is_busy(advice, pool:execute "DROP TABLE t")
    for _, said in ipairs { luadqlite "status", luadqlite("status", name) } do
      assert.matches("its restore was interrupted.\n  What to do: " .. advice, said)
    end
    assert.equal(name .. ": restored\n", luadqlite("restore", name, path))
    is_complete(pool)
    assert.not_matches(name .. ": it is", luadqlite("status", name))
  end)

  it("can be dropped, or used as it is, once the restore was interrupted", function()
    local pool = interrupt()
    assert(pool:execute "DROP TABLE dqlite_restoring")
    assert.equal(1, pool:fetchval "SELECT min(id) FROM t")
    interrupt()
    assert.matches("dropped", luadqlite("drop", name))
    assert(pool:execute "CREATE TABLE t (a)")
  end)
end)
