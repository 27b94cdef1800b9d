-- Atomic lists in the groups of a guarded node (docs/internals/group-commit.md).
local atomic = require "dqlite.client.atomic"
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local lifecycle = require "dqlite.client.lifecycle"
local patient = require "spec.support.patient"
local plain = require "spec.faults.harmful.plain"
local selection = require "spec.support.selection"
local state_of = require "dqlite.util.class".state_of
local window = require "dqlite.client.window"
local wire = require "dqlite.wire"

local MEMBER, REQUIRED, CONTINUES, HAS_MORE = 0x10, 0x20, 0x40, 0x80
local OPEN = wire.encode("OPEN", { database = "default" })
local FAILURES = { [4] = "skipped", [1005] = "never", [1100] = "refused", [2067] = "taken",
  [32787] = "no_row" }

local function statement(sql, flags)
  local frame = wire.encode(sql:find "^SELECT" and "QUERY_SQL" or "EXEC_SQL", { sql = sql })
  return frame:sub(1, 5) .. string.char(flags or 0) .. frame:sub(7)
end

local function list(...)
  local frames = { ... }
  for i, sql in ipairs(frames) do
    frames[i] = statement(sql,
      MEMBER + REQUIRED + (i > 1 and CONTINUES or 0) + (i < #frames and HAS_MORE or 0))
  end
  return table.concat(frames)
end

local function insert(a)
  return ("INSERT INTO t VALUES (%s)"):format(a)
end

describe("atomic lists on a node", function()
  local node, pool

  setup(function()
    node = cluster.start({ nodes = 1 }).nodes[1]
    pool = assert(dqlite.create_pool(node.address, patient()))
    assert(pool:execute "CREATE TABLE t (a UNIQUE)")
  end)

  teardown(function()
    pool:close()
    cluster.stop_all()
  end)

  -- Sends requests on one connection, and checks the responses and the table. Returns the number of
  -- commits and the last response.
  local function check(bytes, expected, values)
    assert(pool:execute "DELETE FROM t")
    local before, names = node:last_index(), {}
    local responses = plain.talk(node, bytes, 1 + select(2, expected:gsub("%S+", "")))
    for i = 2, #responses do names[i - 1] = FAILURES[responses[i].code] or responses[i].name end
    assert.equal(expected, table.concat(names, " "))
    assert.same(values, pool:fetchcol "SELECT a FROM t ORDER BY rowid")
    return node:last_index() - before, responses[#responses]
  end

  it("share a commit with the lists and writes around them, and fail independently", function()
    eventually("they take one commit", function() -- a group takes no more writes after 10 ms
      local commits = check(OPEN .. list("SELECT 1", insert(1)) .. statement(insert(2))
        .. list(insert(3), insert(1), insert(4)) .. list(insert(5), "SELECT 1 WHERE 0")
        .. list("SELECT a FROM t", insert(3)) .. list(insert(6)),
        "ROWS RESULT RESULT RESULT taken skipped RESULT no_row ROWS RESULT RESULT",
        { 1, 2, 3, 6 })
      return commits == 1, commits
    end)
  end)

  it("are refused as a whole, without disturbing their neighbors", function()
    for _, unusual in ipairs { "CREATE TABLE u (a)", "COMMIT", "DELETE FROM missing",
      "SELECT changes()", "INSERT OR ROLLBACK INTO t VALUES (1)", "SELECT zeroblob(70000)",
      "SELECT 1; DELETE FROM t", insert(9) .. (" "):rep(70000) } do
      check(OPEN .. list(insert(1)) .. list(insert(7), unusual, insert(8)) .. statement(insert(2))
        .. list(unusual, insert(8)) .. list(insert(3), insert(4)),
        "RESULT refused refused refused RESULT refused refused RESULT RESULT", { 1, 2, 3, 4 })
    end
  end)

  it("are refused in a transaction, and for good on a connection that joins no group", function()
    check(OPEN .. statement "BEGIN" .. list(insert(1)) .. statement "COMMIT",
      "RESULT refused RESULT", {})
    check(OPEN .. statement "PRAGMA recursive_triggers = 1" .. list(insert(1)), "RESULT never", {})
  end)

  it("may arrive in pieces, but never run without their end", function()
    local bytes, pieces = list("SELECT 1", insert(1), insert(2)), { wire.HANDSHAKE .. OPEN }
    for piece in bytes:gmatch "...." do pieces[#pieces + 1] = piece end
    check(pieces, "ROWS RESULT RESULT", { 1, 2 })
    assert.equal(1, #plain.talk(node, OPEN .. list(insert(3), insert(4)):sub(1, -2)))
    assert.equal(2, pool:fetchval "SELECT count(*) FROM t")
  end)

  it("end their group when its responses exceed 1 MB", function()
    local large = list("REPLACE INTO t VALUES (1)", "SELECT zeroblob(60000)")
    assert.is_true(check(OPEN .. large:rep(40), ("RESULT ROWS "):rep(40):sub(1, -2), { 1 }) >= 3)
  end)

  it("leave the counts of their last write", function()
    local _, last = check(OPEN .. list(insert(1), insert "2), (3", "SELECT 1")
      .. statement "SELECT last_insert_rowid() || changes() || total_changes()",
      "RESULT RESULT ROWS ROWS", { 1, 2, 3 })
    assert.equal("323", last.rows[1][1])
  end)

  it("can be pipelined by a sender, which runs the refused ones afterwards", function()
    local conn, plans, outcomes = state_of(node:connect()), {}, {}
    finally(function() conn:close() end)
    assert(conn:execute "DELETE FROM t")
    for i, text in ipairs { "SELECT 1", "SELECT changes()", insert(1), "SELECT 1" } do
      plans[i] = assert(atomic.plan({ { text }, { insert(i) } }, nil, conn.settings))
    end
    assert(lifecycle.begin(conn))
    lifecycle.leave(conn, window.run(conn, "lists", nil, {
      send = function(_, i) return plans[i] and assert(atomic.enqueue(conn, plans[i])) end,
      receive = function(_, i)
        local results, err = atomic.receive(conn, plans[i])
        outcomes[i] = err and err.kind or results and #results
      end,
    }))
    assert.same({ 2, false, "constraint", 2 }, outcomes)
    atomic.mark_refused(plans[2], 1)
    assert(atomic.perform(conn, plans[2]))
    assert.same({ 1, 4, 2 }, conn:fetchcol "SELECT a FROM t ORDER BY rowid")
  end)

  it("fall back above each limit, which the pool counts", function()
    local SIZED, RETURNS = "SELECT length(?)", "SELECT zeroblob(?)"
    for _, case in ipairs { -- fallbacks, number of further entries, that entry
      { 0, 99, { SIZED, "" } }, { 1, 100, { SIZED, "" } }, { 1, 600, { SIZED, "" } },
      { 0, 4, { SIZED, ("x"):rep(60000) } }, { 1, 5, { SIZED, ("x"):rep(60000) } },
      { 1, 5, { "SELECT /*" .. (" "):rep(60000) .. "*/ 1" } },
      { 1, 1, { SIZED, ("x"):rep(70000) } }, { 0, 4, { RETURNS, 60000 } },
      { 1, 5, { RETURNS, 60000 } }, { 0, 1, { "DELETE FROM t RETURNING *" } },
      { 0, 9, { insert "randomblob(30000)" } },
    } do
      local entries, before = { { "DELETE FROM t" } }, pool:stats().atomic_fallbacks
      for i = 1, case[2] do entries[i + 1] = case[3] end
      assert.equal(#entries, #assert(pool:atomic(entries)))
      assert.equal(case[1], pool:stats().atomic_fallbacks - before)
    end
    assert.matches("\ndqlite_pool_atomic_fallbacks_total 6\n", pool:metrics())
  end)
end)

describe("a leader whose followers are silent", function()
  if not selection.waits then return pending "in Lua 5.1 coroutines cannot wait" end
  after_each(cluster.stop_all)

  it("reports no outcome of a list that changes nothing or fails", function()
    local nodes = cluster.start { latency = cluster.STEADY }
    local leader, followers, calls = nodes:leader(), nodes:followers(), {}
    local NONE, UNUSUAL = "DELETE FROM t WHERE a = 2", { "PRAGMA user_version" }
    dqlite.run(function()
      for _, entry in ipairs { { NONE }, { NONE, required = true }, { insert(1) } } do
        for _, first in ipairs { { "SELECT 1" }, UNUSUAL } do
          local conn = leader:connect { direct = true, database = "db" .. #calls }
          assert(conn:script("CREATE TABLE t (a UNIQUE);" .. insert(1)))
          assert(conn:fetch "SELECT 1")
          calls[#calls + 1] = function() return select(2, conn:atomic { first, entry }) end
        end
      end
      for _, follower in ipairs(followers) do follower:freeze() end
      for i, call in ipairs(calls) do calls[i] = dqlite.spawn(call) end
      for _, task in ipairs(calls) do assert.equal("not_leader", task:wait().kind) end
    end)
  end)
end)
