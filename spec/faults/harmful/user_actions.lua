--- Groups of actions on another program's cluster, for delayed_damage_spec.lua.
--
-- An action is an SQL script, a shell script after "$", or a function of a strict connection and
-- the user. It must succeed, unless its error matches the group's `refusal`. The group may leave
-- the database in `creates`. Whatever may shrink a database comes last in its group, because later
-- growth would hide the damage.
local dqlite = require "dqlite"
local lsqlite3 = require "dqlite.lsqlite3"
local luasql = require "dqlite.luasql"
local paths = require "spec.support.paths"
local plain = require "spec.support.round_trip.plain"

local VERSION = require "dqlite.node_core".identify()
local MAY_CREATE = VERSION < 11200 or VERSION >= 11803 -- a second database does not crash it

local function send_by_each_method(db, text)
  paths.each(function(path) pcall(path.run, db, text) end)
  for _, mode in ipairs { "immediate", "optimistic" } do
    pcall(db.transaction, db, function(tx) tx:execute(text) end, { mode = mode })
  end
  for _, first in ipairs { "SELECT 1", "CREATE TEMP TABLE IF NOT EXISTS t (a)" } do
    pcall(db.atomic, db, { { first }, { text } })
    pcall(db.pipeline, db, { { first }, { text } })
  end
end

-- Sends a statement by every route. Some refuse it, so errors are ignored.
local function everywhere(text)
  return function(conn, user)
    local pool = assert(user.admin:pool())
    send_by_each_method(conn, text)
    send_by_each_method(pool, text)
    pool:close()
    lsqlite3.configure(user.address)
    local environment = luasql.dqlite(user.address)
    for _, db in ipairs { assert(lsqlite3.open "app"), (assert(environment:connect "app")) } do
      db:execute(text)
      db:close()
    end
  end
end

local function helpers(conn, user)
  local admin = user.admin
  local pool = assert(admin:pool()):strict()
  dqlite.migrate(pool, { "CREATE TABLE m (a)" }, { baseline = "none" })
  pool:dict "d":set("a", "b")
  pool:dict "d":incr("n", 1.5, 0, 60)
  pool:lock("l", function(lock) lock:renew() end)
  pool:once("id", function() end)
  pool:watch "SELECT * FROM kept"()
  pool:close()
  conn:fetchval("SELECT 1", dqlite.options { consistency = "linearizable" })
  assert(conn:features() and admin:health() and admin:set_weight(3))
  assert(admin:restore("app", assert(admin:dump "app"), { replace = true }))
end

-- Dumps the database to the file "app", and runs a script on that file.
local function edit_backup(script)
  return function(_, user)
    assert(user.admin:dump("app", { to = user.dir }))
    local file = plain.open(user.dir .. "/app")
    for text in script:gmatch "[^;]+" do assert(file:run(text)) end
    file:close()
  end
end

local FREE = "PRAGMA secure_delete = OFF; DELETE FROM junk"
local RESTORE = "$ luadqlite restore --replace app ./app"
local DROP = not MAY_CREATE and "$ luadqlite drop new"
  or "$ luadqlite sql new 'CREATE TABLE t AS SELECT zeroblob(11e6)' && luadqlite drop new"

return {
  { name = "the library's calls", everywhere "INSERT INTO junk VALUES (0, 0)", helpers },
  { name = "one VACUUM", refusal = "unsupported", FREE, "VACUUM" }, -- dumped before a checkpoint
  { name = "VACUUM by any route", refusal = "unsupported", FREE, everywhere "VACUUM",
    everywhere '/**/ vacuum"main";', "VACUUM temp", "VACUUM INTO 'x'", "EXPLAIN VACUUM",
    "$ echo 'VACUUM;' | luadqlite sql app" },
  { name = "storage settings", refusal = "unsupported", "ATTACH 'other' AS other",
    "PRAGMA journal_mode = DELETE", "PRAGMA page_size = 8192", "PRAGMA auto_vacuum = 2",
    "PRAGMA mmap_size = 1e8; PRAGMA journal_size_limit = 0; PRAGMA cache_size = 50; " .. FREE,
    "PRAGMA optimize", "PRAGMA incremental_vacuum", everywhere "PRAGMA wal_checkpoint(TRUNCATE)" },
  { name = "large statements", "CREATE INDEX j ON junk (body); REINDEX", everywhere "ANALYZE",
    "DROP INDEX j; CREATE TEMP TABLE t AS SELECT * FROM junk",
    "DELETE FROM junk WHERE i > 9; DROP TABLE junk" },
  { name = "large rollbacks", "BEGIN; INSERT INTO junk SELECT * FROM junk; ROLLBACK",
    "BEGIN; DELETE FROM junk WHERE i = 1; SAVEPOINT s; INSERT INTO junk SELECT * FROM junk;"
      .. " ROLLBACK TO s; COMMIT" },
  { name = "commands that read", "$ luadqlite status | grep STATE", "$ luadqlite check app",
    "$ luadqlite status app | grep STATE", "$ luadqlite backup app a.db",
    "$ luadqlite sql app .tables", "$ luadqlite sql app .schema" },
  { name = "commands for guarded nodes", refusal = "guarded", "$ luadqlite databases",
    "$ luadqlite sql app .databases", "$ luadqlite backup --all s", "$ luadqlite clients",
    "$ luadqlite kill 1", "$ luadqlite drop ap" },
  { name = "backup --dir", refusal = "may be out of date", -- it retries until the timeout
    "$ luadqlite " .. (VERSION < 11803 and "--timeout 1" or "") .. " backup --all --dir $DIR s" },
  { name = "commands that write", "$ printf 'i\\n0\\n' >j; luadqlite sql app --insert-into junk j",
    "$ mkdir m; echo 'ANALYZE' >m/1_a.sql; luadqlite migrate --baseline none app m",
    edit_backup "CREATE INDEX j ON junk (body)", RESTORE,
    edit_backup "DROP TABLE junk; PRAGMA auto_vacuum = 1; VACUUM", RESTORE },
  { name = "a restore that violates a CHECK", refusal = "unguarded", edit_backup
    "CREATE TABLE c (a CHECK (a)); PRAGMA ignore_check_constraints = 1; INSERT INTO c VALUES (0)",
    RESTORE },
  { name = "a restore under a guarded leader", has_guarded_leader = true,
    edit_backup "DROP TABLE junk; VACUUM", FREE, "DROP TABLE junk; DROP TABLE pad; DROP TABLE kept",
    "$ luadqlite restore app ./app" },
  { name = "a missing or mistyped name", creates = MAY_CREATE and "typo", refusal = "database",
    "$ luadqlite sql", "$ luadqlite sql 'SELECT 1'", "$ luadqlite backup typo a.db",
    "$ luadqlite check typo" },
  { name = "drop", creates = MAY_CREATE and "new", refusal = "guarded", DROP },
  { name = "drop under a guarded leader", creates = MAY_CREATE and "new", refusal = "guarded",
    has_guarded_leader = true, DROP },
}
