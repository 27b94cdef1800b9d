-- Compares the copy of a feed's consumer with generated tables, through writes of every kind,
-- migrations, restores and kills. SCALE=20 SEED=n runs other histories.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local new_random = require "spec.support.random"
local new_receiver = require "spec.support.receiver"
local patient = require "spec.support.patient"
local scale = require "spec.support.scale"

local SEED, HISTORIES, ROUNDS = tonumber(os.getenv "SEED" or 1), scale.count(2), 24

-- Every table has the columns a, b, u and v. An entry is their definition, and what follows it.
local KEYS = {
  { "a INTEGER PRIMARY KEY, b" },
  { "a INTEGER PRIMARY KEY DESC, b" }, -- not the rowid
  { "a TEXT PRIMARY KEY, b" },
  { "a TEXT COLLATE NOCASE PRIMARY KEY ON CONFLICT REPLACE, b" },
  { "a, b", ", PRIMARY KEY (a COLLATE RTRIM, b))" },
  { "a, b", ", PRIMARY KEY (b DESC, a COLLATE NOCASE)) WITHOUT ROWID" },
  { "a INTEGER PRIMARY KEY, b REFERENCES t1 ON DELETE CASCADE ON UPDATE SET NULL" },
}
-- The other columns, and a unique index.
local OTHERS = {
  { "u, v" },
  { "u UNIQUE ON CONFLICT REPLACE, v" },
  { "u TEXT COLLATE NOCASE UNIQUE, v UNIQUE" },
  { "u INTEGER, v", "(u, v COLLATE NOCASE)" },
  { "u, v", "(lower(u) DESC, b) WHERE v IS NOT NULL -- end" },
  { "u, v TEXT", "(u) WHERE v = 1" },
  { "u, v", "(json_extract(u, '$')) WHERE json_valid(u)" },
  { "u, v, g AS (length(quote(u) || quote(v))) UNIQUE" },
}
local NAMES = { "t1", "t2", "t3", "t4", "t5", "t6", "t7", "t8" }
local VALUES = { "1", "2", "3", "4", "'1'", "'x'", "'X'", "'x '", "'y'", "x'01'", "2.5", "NULL" }
local CLAUSES = { "", "OR REPLACE", "OR REPLACE", "OR REPLACE", "OR IGNORE", "OR FAIL" }

local nodes, admin, pool, random, shapes, receiver, migrations, backup, late

local function create(name, as)
  local key, others = shapes[name][1], shapes[name][2]
  return ("CREATE TABLE %s (%s, %s%s;"):format(as, key[1], others[1], key[2] or ")")
end

local function create_index(name)
  local terms = shapes[name][2][2]
  return terms and ("CREATE UNIQUE INDEX %s_u ON %s %s\n;"):format(name, name, terms) or ""
end

local function value() return random:pick(VALUES) end

local function statement()
  local name, clause = random:pick(NAMES), random:pick(CLAUSES)
  local insert = ("INSERT %s INTO %s (a, b, u, v) "):format(clause, name)
  local row = ("VALUES (%s, %s, %s, %s)"):format(value(), value(), value(), value())
  local update = ("UPDATE %s %s SET %s = %s WHERE %s IS NOT %s"):format(clause, name,
    random:pick { "a", "b", "u", "v" }, value(), random:pick { "a", "u" }, value())
  return random:pick { insert .. row, insert .. row, insert .. row, insert .. row,
    insert .. row .. " ON CONFLICT DO UPDATE SET u = " .. value(),
    insert .. "SELECT a, b, u, v FROM " .. random:pick(NAMES),
    update, (update:gsub(" IS NOT ", " IS ")), (update:gsub(" IS NOT ", " IS ")),
    ("REPLACE INTO %s (rowid, a, b) VALUES (%d, %s, 1)"):format(name, random:upto(4), value()),
    ("DELETE FROM %s%s"):format(name, random:chance(0.1) and "" or " WHERE a = " .. value()) }
end

local WAYS = {
  function() pool:atomic { { statement() }, { statement() } } end,
  function()
    pool:executemany(("INSERT %s INTO %s (a, b, u) VALUES (?, ?, ?)"):format(random:pick(CLAUSES),
      random:pick(NAMES)), coroutine.wrap(function()
        for _ = 1, 5 do coroutine.yield { random:upto(9), random:upto(2), random:upto(6) } end
      end))
  end,
  function()
    pool:transaction(function(conn)
      conn:transaction(function() return conn:execute(statement()) and nil, "undone" end)
      return conn:execute(statement())
    end)
  end,
}

local function write(count)
  for _ = 1, count do
    if random:chance(0.15) then random:pick(WAYS)() else pool:execute(statement()) end
  end
end

local function schema_change()
  local name = NAMES[1 + random:upto(#NAMES - 1)]
  local text = random:pick {
    ("ALTER TABLE T ADD COLUMN c%d DEFAULT 7"):format(random:upto(1e9)),
    "ALTER TABLE T RENAME TO away; DELETE FROM away WHERE a = 1; ALTER TABLE away RENAME TO T",
    "CREATE UNIQUE INDEX brief ON T (b IS NULL) WHERE a = 1 AND b = 1 OR a = 99;"
      .. "REPLACE INTO T (a, b) VALUES (99, 1); DELETE FROM T WHERE a = 99; DROP INDEX brief",
    create(name, "fresh") .. "INSERT INTO fresh (a, b, u, v) SELECT a, b, u, v FROM T WHERE a <> 2;"
      .. "DROP TABLE T; ALTER TABLE fresh RENAME TO T;" .. create_index(name),
    create_index(name) ~= "" and "DROP INDEX T_u; ALTER TABLE T DROP COLUMN u;"
      .. "ALTER TABLE T ADD COLUMN u;" .. create_index(name) or "DELETE FROM T WHERE a = 3",
  }
  return "INSERT OR IGNORE INTO t1 (a) VALUES (1);" .. text:gsub("%f[%w]T%f[%W]", name)
end

-- Without a consumer, nothing keeps NULL out of a key after a schema change.
local function delete_null_keys()
  for _, name in ipairs(NAMES) do
    local is_composite = shapes[name][1][2] and 1 or 0
    assert(pool:execute(("DELETE FROM %s WHERE a IS NULL OR b IS NULL AND %d")
      :format(name, is_composite)))
  end
end

-- Each returns true if it excuses the feed for sending all rows again.
local EVENTS = {
  function() end,
  function() end,
  function()
    migrations[#migrations + 1] = schema_change()
    assert(dqlite.migrate(pool, migrations))
    return true
  end,
  function()
    local text = schema_change()
    assert(pool:transaction(function(conn) return conn:script(text) end))
    return true
  end,
  function()
    assert(admin:restore(pool.settings.database, backup.files, { replace = true }))
    for i = #migrations, backup.migrations + 1, -1 do migrations[i] = nil end
    return true
  end,
  function() -- the consumer dies in a batch, and its writes arrive after those of its successor
    local dying = assert(dqlite.create_pool(nodes:addresses(),
      patient { database = pool.settings.database }))
    receiver:run(dying, function(changes)
      late = changes
      rawset(dying, "atomic", function() end)
      return nil, "killed"
    end)
    dying:close()
  end,
}

local function kill_leader()
  local leader = nodes:leader()
  leader:kill()
  nodes:wait_for_leader(leader)
  leader:restart()
end

-- Fails at times, before or after it has applied the changes, and lets others write meanwhile.
local function unreliable(changes)
  if random:chance(0.1) then return nil, "failed" end
  receiver:apply(changes)
  if random:chance(0.2) then write(2) end
  if random:chance(0.02) then kill_leader() end
  if random:chance(0.1) then return nil, "failed" end
end

local function catch_up()
  eventually("the feed is idle", function()
    delete_null_keys()
    local done, err = receiver:run(pool, unreliable, 1)
    local is_expected = done or type(err) == "string" or err.retryable or err.ambiguous
    assert(is_expected or err.message:find "has NULL in its primary key", tostring(err))
    return done, err
  end)
  receiver:compare(pool)
end

local function play_round()
  local resets = receiver.resets
  write(30)
  local may_reset = random:pick(EVENTS)()
  write(10)
  catch_up()
  if late then
    write(10)
    catch_up()
    receiver:apply(late)
    late = nil
    catch_up()
  end
  if random:chance(0.2) then
    backup = { files = assert(admin:dump(pool.settings.database)), migrations = #migrations }
  end
  return may_reset or receiver.resets == resets
end

describe("the copy of a feed's consumer", function()
  setup(function()
    nodes = cluster.start()
    admin = assert(dqlite.cluster(nodes:addresses(), patient()))
  end)
  teardown(function()
    admin:close()
    nodes:stop()
  end)
  after_each(function() pool:close() end)

  for seed = SEED, SEED + HISTORIES - 1 do
    it("equals the tables with SEED=" .. seed, function()
      random, receiver, shapes, migrations = new_random(seed), new_receiver(NAMES), {}, {}
      pool = assert(admin:pool(patient { database = "seed" .. seed }))
      for i, name in ipairs(NAMES) do
        shapes[name] = { i == 1 and KEYS[1] or random:pick(KEYS), OTHERS[(i + seed) % #OTHERS + 1] }
        migrations[i] = create(name, name) .. create_index(name)
      end
      assert(dqlite.migrate(pool, migrations))
      catch_up()
      backup = { files = assert(admin:dump(pool.settings.database)), migrations = #migrations }
      for round = 1, ROUNDS do assert(play_round(), "all rows were sent in round " .. round) end
    end)
  end
end)
