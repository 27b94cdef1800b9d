-- The totals of statements, and `luadqlite statements` (docs/monitoring.md).
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local operator = require "spec.live.command.operator"
local patient = require "spec.support.patient"
local probe = require "dqlite.cluster.probe"
local scratch = require "spec.support.scratch"
local selection = require "spec.support.selection"
local session = require "dqlite.session"

local SCHEMA = [[
  CREATE TABLE t (id INTEGER PRIMARY KEY, a, "b c"); CREATE TABLE u (id INTEGER PRIMARY KEY, d);
  CREATE VIEW v AS SELECT a AS e FROM t;
  WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 5000)
  INSERT INTO t SELECT i, i, i FROM n]]
local SLOW = "WITH RECURSIVE n (i) AS (SELECT ? UNION ALL SELECT i + ? FROM n LIMIT ?)"
  .. " SELECT max(i) FROM n"

local place, shell, nodes, conn

local function connect(database)
  return assert(dqlite.connect(nodes:addresses(), patient { database = database }))
end

local function list(node)
  return assert(probe.show((node or nodes.nodes[1]).address, patient(), "STATEMENTS"))
end

local function total_of(sql, database)
  for _, each in ipairs(list()) do
    if each.sql == sql and each.database == (database or "shop") then return each end
  end
end

local function counts_of(sql)
  local total = assert(total_of(sql), sql)
  return { total.calls, total.rows, total.rows_scanned }
end

local function open_session(database)
  local raw = assert(session.connect(nodes.nodes[1].address, patient()))
  if database then assert(raw:request("OPEN", { database = database })) end
  return raw
end

local function reset()
  local raw = open_session()
  assert(probe.reset_statements(raw))
  raw:close()
end

local function start(options)
  place = scratch.new()
  shell, nodes = operator(place.path, options)
  conn = connect "shop"
  assert(conn:script(SCHEMA))
end

local function stop()
  conn:close()
  cluster.stop_all()
  place:close()
end

local function explain(text)
  scratch.write(place.path .. "/input", "EXPLAIN QUERY PLAN " .. text)
  return shell "luadqlite sql shop <input"
end

describe("the text of a total", function()
  setup(function() start() end)
  teardown(stop)

  -- Runs a statement without values for its parameters, and returns the one text that is listed.
  local function normalize(text)
    local raw = open_session "shop"
    local is_query = text:find "^SELECT" or text:find "^WITH" or text:find "table_info"
    assert(raw:request("EXEC_SQL", { sql = "BEGIN" }))
    reset()
    assert(raw:request(is_query and "QUERY_SQL" or "EXEC_SQL", { sql = text }))
    local totals = list()
    assert(raw:request("EXEC_SQL", { sql = "ROLLBACK" }))
    raw:close()
    assert.equal(1, #totals)
    return totals[1].sql
  end

  local wide = "SELECT a FROM t WHERE " .. ("(a = 7 OR id = 7) AND "):rep(400) .. "a"

  for _, case in ipairs {
    { "SELECT 'it''s', x'AB', X'', 7, -7, .5, 1., 1.5e+10, 2E-3, 0xFE, NULL, a -7 FROM t LIMIT 0",
      "SELECT ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, a -? FROM t LIMIT ?" },
    { "SELECT a -- secret\n\tFROM/* secret */t WHERE a = TRUE AND a IS NOT NULL; -- secret",
      "SELECT a FROM t WHERE a = ? AND a IS NOT NULL" },
    { "SELECT 7, $1, :a, @b, ?9, ?, $c::d(e)", "SELECT ?, $1, :a, @b, ?9, ?, $c::d(e)" },
    { 'SELECT "A", "b c", "secret" x, `a`, [a] FROM "t" WHERE "id" IN ("secret") OR a = "secret"',
      'SELECT "A", "b c", ? x, `a`, [a] FROM "t" WHERE "id" IN (?) OR a = ?' },
    { 'SELECT `t`/*"*/.`a`/*"*/, `a`/*"*/ AS `"```/*"*/, `a`/**/, `a` /*"*/ FROM `t`/*"*/',
      'SELECT "t"."a", "a" AS """`", `a` , `a` FROM "t"' },
    { 'SELECT "e", "o"."d" "f" FROM "u" "o", "v" WHERE e IS DISTINCT FROM "secret" ORDER BY "f"',
      'SELECT "e", "o"."d" "f" FROM "u" "o", "v" WHERE e IS DISTINCT FROM ? ORDER BY "f"' },
    { 'SELECT "g" FROM (SELECT 2 * "secret" AS g) ORDER BY "secret"',
      'SELECT "g" FROM (SELECT ? * ? AS g) ORDER BY ?' },
    { 'WITH "w" ("h") AS (VALUES (7), (8)), "y" AS (SELECT "secret") SELECT "h" FROM "w", "y"',
      'WITH "w" ("h") AS (VALUES (?)), "y" AS (SELECT ?) SELECT "h" FROM "w", "y"' },
    { "SELECT a AS 'n' FROM 't' WHERE a LIKE 'secret' ESCAPE '!' COLLATE 'nocase'",
      "SELECT a AS 'n' FROM 't' WHERE a LIKE ? ESCAPE ? COLLATE 'nocase'" },
    { "SELECT d, 7 FROM u GROUP BY 1, 2 UNION SELECT 7, 8 ORDER BY 2 DESC, 1 LIMIT 7, 8",
      "SELECT d, ? FROM u GROUP BY 1, 2 UNION SELECT ?, ? ORDER BY 2 DESC, 1 LIMIT ?, ?" },
    { "SELECT rank() OVER (ORDER BY 123456) FROM u ORDER BY 7 * d, 7 IN (d), max(d, 7, d)",
      "SELECT rank() OVER (ORDER BY ?) FROM u ORDER BY ? * d, ? IN (d), max(d, ?, d)" },
    { "SELECT CAST(7 AS DECIMAL(10, 2)), likelihood(7, 0.5), 7",
      "SELECT CAST(? AS DECIMAL(10, 2)), likelihood(?, 0.5), ?" },
    { "SELECT a FROM t WHERE a IN (1, -2, NULL, ?, abs(?2)) AND 7 IN (id, a, 8) AND id IN ()",
      "SELECT a FROM t WHERE a IN (?) AND ? IN (id, a) AND id IN ()" },
    { "SELECT a FROM t WHERE a IN (1, 'a,)', 2, 3 , id, 4, 5, 't'.'a', 6, 7, 8 /* , */ - a, 9)",
      "SELECT a FROM t WHERE a IN (? , id, 't'.'a', ? - a)" },
    { "SELECT 7 WHERE (7, 8) IN (SELECT 7, 8) OR (7, 8) IN (VALUES (1, 2), (3, 4))",
      "SELECT ? WHERE (?, ?) IN (SELECT ?, ?) OR (?, ?) IN (VALUES (?, ?))" },
    { 'INSERT INTO "u" ("id", "d") VALUES (1, "secret")' .. (", (NULL, random())"):rep(9000) .. ";",
      'INSERT INTO "u" ("id", "d") VALUES (?, ?)' },
    { "INSERT INTO u VALUES (1, 2), (3, 4) ON CONFLICT (id) WHERE d = 'secret' DO UPDATE SET d = 7",
      "INSERT INTO u VALUES (?, ?) ON CONFLICT (id) WHERE d = ? DO UPDATE SET d = ?" },
    { 'UPDATE u SET "d" = "secret" WHERE id = 7', 'UPDATE u SET "d" = ? WHERE id = ?' },
    { wide, (wide:gsub("7", "?")) },
  } do
    it("has no values, and can be explained: " .. case[2]:sub(1, 60), function()
      assert.equal(case[2], normalize(case[1]))
      assert.matches("^id +parent +notused +detail", explain(case[2]))
      assert.not_matches("status", explain(case[2]))
    end)
  end

  for text, expected in pairs {
    ["PRAGMA user_version=secret"] = "PRAGMA user_version= ?",
    ["PRAGMA main.table_info(secret)"] = "PRAGMA main.table_info(?)",
    ["CREATE VIRTUAL TABLE f USING fts5(secret)"] = "CREATE VIRTUAL TABLE f USING fts5(?)",
    ['CREATE TABLE "x" (a DEFAULT secret, b DEFAULT "a", c CHECK (c <> 7))'] =
      'CREATE TABLE "x" (a DEFAULT ?, b DEFAULT ?, c CHECK (c <> ?))',
  } do
    it("has no values: " .. expected, function() assert.equal(expected, normalize(text)) end)
  end

  it("is cut off after 64 KB, without the start of a value", function()
    local text = normalize("SELECT CASE 7" .. (" WHEN 7 THEN 'secret'"):rep(5000) .. " END x")
    assert.equal(("SELECT CASE ?" .. (" WHEN ? THEN ?"):rep(5000)):sub(1, 65532) .. "...", text)
  end)
end)

describe("the totals", function()
  setup(function() start() end)
  teardown(stop)
  before_each(reset)

  it("count calls, rows and scans, whatever the literals and the lengths of lists", function()
    for i = 1, 5 do
      assert(conn:fetch("SELECT a FROM t WHERE id = " .. i))
      assert(conn:fetch("SELECT * FROM t WHERE a > ?", 1000)) -- in many frames
      assert(conn:execute("UPDATE t SET a = a WHERE a <= ?", 3))
      assert(conn:script "CREATE TABLE x (a); DROP TABLE x")
      assert(conn:fetch("SELECT a FROM t WHERE id IN (" .. ("1, "):rep(i) .. "2)"))
    end
    assert.same({ 5, 5, 0 }, counts_of "SELECT a FROM t WHERE id = ?")
    assert.same({ 5, 5 * 4000, 5 * 4999 }, counts_of "SELECT * FROM t WHERE a > ?")
    assert.same({ 5, 15, 5 * 4999 }, counts_of "UPDATE t SET a = a WHERE a <= ?")
    assert.same({ 5, 10, 0 }, counts_of "SELECT a FROM t WHERE id IN (?)")
    assert.equal(0, total_of "CREATE TABLE x (a)".rows)
    local join = "SELECT count(*) FROM t, t AS s WHERE t.a = s.a"
    assert(conn:fetch(join))
    assert.same({ 1, 1, 2 * 4999 }, counts_of(join))
  end)

  it("count each write once, also in groups that have to start over", function()
    if not selection.waits then return pending "in Lua 5.1 coroutines cannot wait" end
    local insert, update = "INSERT INTO u (d) VALUES (?)", "UPDATE t SET a = a WHERE id = ?"
    local read, skipped = "SELECT a FROM t WHERE id < ?", "DELETE FROM u WHERE id = ?"
    local slow, tasks = "UPDATE t SET a = a WHERE id = (" .. SLOW .. ") - ?", {}
    dqlite.run(function()
      local pool = assert(dqlite.create_pool(nodes:addresses(), patient { database = "shop" }))
      for i = 1, 40 do
        tasks[i] = dqlite.spawn(function()
          if i % 20 == 0 then assert(pool:execute(slow, { 1, 1, 100000, 99999 })) end
          assert(pool:execute(update, i))
          assert(pool:atomic { { update, { i } }, { read, { 3 } } })
          assert.is_nil(pool:atomic { { "INSERT INTO t (id) VALUES (1)" }, { skipped, { 0 } } })
          return true
        end)
      end
      for _, task in ipairs(tasks) do assert(task:wait()) end
      assert(pool:executemany(insert, { { "a" }, { "b" }, { "c" } }))
      pool:close()
    end)
    assert.same({ 80, 80, 0 }, counts_of(update))
    assert.same({ 40, 80, 0 }, counts_of(read))
    assert.same({ 40, 0, 0 }, counts_of "INSERT INTO t (id) VALUES (?)")
    assert.equal(2, total_of(slow).calls)
    assert.equal(3, total_of(insert).rows)
    assert.is_nil(total_of(skipped))
  end)

  it("count the trials of a transaction, but not the BEGIN of a group", function()
    local pool = assert(dqlite.create_pool(nodes:addresses(), patient { database = "shop" }))
    finally(function() pool:close() end)
    local read, write = "SELECT a FROM t WHERE id = ?", "UPDATE t SET a = ? WHERE id = ?"
    assert(pool:transaction(function(tx) tx:execute(write, { tx:fetchval(read, 1), 1 }) end,
      { mode = "optimistic" }))
    assert.same({ 2, 2, 0 }, counts_of(read))
    assert.same({ 1, 1, 0 }, counts_of(write))
    assert.is_nil(total_of "BEGIN IMMEDIATE" or total_of "BEGIN")
  end)

  it("exclude the waits for the lock and for the client", function()
    local write, read = "UPDATE t SET a = a WHERE id = ?", "SELECT zeroblob(?) FROM t"
    if not selection.waits then return pending "in Lua 5.1 coroutines cannot wait" end
    local began = core.now()
    dqlite.run(function()
      local holder, waiter = connect "shop", connect "shop"
      assert(holder:execute "BEGIN IMMEDIATE")
      local task = dqlite.spawn(waiter.execute, waiter, write, 1)
      dqlite.sleep(0.5)
      assert(holder:execute "ROLLBACK")
      assert(task:wait())
      holder:close()
      waiter:close()
    end)
    assert.same({ 1, 1, 0 }, counts_of(write))
    assert.is_true(total_of(write).seconds < core.now() - began - 0.4)
    began = core.now()
    local has_slept = false
    for _ in conn:rows(read, 4000) do
      if not has_slept then dqlite.sleep(0.5) end
      has_slept = true
    end
    assert.same({ 1, 5000, 4999 }, counts_of(read))
    assert.is_true(total_of(read).seconds < core.now() - began - 0.4)
  end)

  it("omit a write that has not got the lock", function()
    local other, write = open_session "shop", { sql = "DELETE FROM u" }
    finally(function() other:close() end)
    assert(other:request("EXEC_SQL", { sql = "BEGIN" }))
    assert(other:request("QUERY_SQL", { sql = "SELECT * FROM u" }))
    assert(conn:execute "INSERT INTO u (d) VALUES (0)")
    assert.equal("busy", select(2, other:request("EXEC_SQL", write)).kind)
    assert.is_nil(total_of(write.sql))
  end)

  it("keep an expensive statement through a flood of texts, and say what is missing", function()
    assert(conn:fetch(SLOW, { 1, 1, 1000000 }))
    assert.not_matches("incomplete", shell "luadqlite statements")
    for _, flood in ipairs { { 9000, "" }, { 300, ("x"):rep(20000) } } do
      local texts, bytes = {}, 0
      for i = 1, flood[1] do texts[i] = ("SELECT d FROM u AS x%s%d"):format(flood[2], i) end
      for _, text in ipairs(texts) do assert(conn:fetch(text)) end
      for _, each in ipairs(list()) do bytes = bytes + #each.sql end
      assert.is_true(#list() <= 4096 and bytes <= 2 ^ 21)
      assert.equal(1, total_of(SLOW).calls)
      assert.equal(1, total_of(texts[#texts]).calls)
    end
    assert.is_true(list()[1].evicted_seconds > 0)
    assert.matches("The totals are incomplete", shell "luadqlite statements shop | tail -n 1")
    reset()
    assert(conn:fetch "SELECT 7")
    assert.equal(0, list()[1].evicted_seconds)
  end)

  it("are kept by database, outlast one, and are reset for one or for all", function()
    local blog = connect "blog"
    assert(blog:script "CREATE TABLE t (a); SELECT a FROM t; SELECT a FROM t")
    blog:close()
    assert(conn:fetch "SELECT a FROM t")
    assert.matches("dropped", shell "luadqlite drop blog")
    assert.equal(2, total_of("SELECT a FROM t", "blog").calls)
    assert.matches("blog", shell "luadqlite statements")
    assert.not_matches("blog", shell "luadqlite statements shop")
    assert.matches("blog +SELECT a FROM t", shell "luadqlite statements blog --reset")
    assert.equal("[]\n", shell "luadqlite --json statements blog")
    assert.equal(1, total_of "SELECT a FROM t".calls)
    assert.matches("shop +SELECT a FROM t", shell "luadqlite statements --reset")
    assert.same({}, list())
  end)

  it("are printed in each format, the most expensive first", function()
    assert(conn:fetch "SELECT 7 AS [\27[2J]")
    assert(conn:fetch(SLOW, { 1, 1, 1000000 }))
    assert.matches("^SHARE +CALLS +MEAN +ROWS +SCANNED +DATABASE +STATEMENT\n"
      .. "[%d.]+%% +1 +[%d.]+ ms +1 +0 +shop +WITH.*AS %[\\x1b", shell "luadqlite statements")
    assert.matches("STATEMENT = WITH.*\\x1b", shell "luadqlite statements --format vertical")
    assert.matches("^share,calls,mean_seconds,rows,rows_scanned,database,sql,seconds,"
      .. "evicted_seconds\n", shell "luadqlite statements --format csv")
    assert.matches('^%[{"share":[%d.]+,"calls":1,.*"sql":"WITH.*\\u001b',
      shell "luadqlite statements --format json")
  end)

  it("can be explained in an argument, while other statements still need their values", function()
    local query = "SELECT a FROM t WHERE id = :id"
    assert.matches("SEARCH t", shell(("luadqlite sql shop 'explain query plan %s'"):format(query)))
    assert.matches("status 1", shell(("luadqlite sql shop '%s'"):format(query)))
    assert.matches("SEARCH t",
      shell(("luadqlite sql shop 'EXPLAIN QUERY PLAN %s' --param id=7"):format(query)))
  end)
end)

describe("`luadqlite statements`", function()
  after_each(stop)

  it("asks the leader, and a former one with --node", function()
    start { nodes = 2, latency = cluster.STEADY }
    local first, second = nodes:leader(), nodes:followers()[1]
    assert(conn:fetch "SELECT 7 AS first")
    nodes:transfer_to(second)
    assert.matches("7", shell "luadqlite sql shop 'SELECT 7 AS second'")
    assert.matches("second", shell "luadqlite statements")
    assert.not_matches("first", shell "luadqlite statements")
    assert.matches("first", shell("luadqlite statements --node " .. first.address))
  end)

  it("says that an unguarded node has no totals", function()
    start { nodes = 1, guarded = false }
    for _, flag in ipairs { "", "--reset" } do
      assert.matches("keeps no totals.*status 1", shell("luadqlite statements " .. flag))
    end
  end)
end)
