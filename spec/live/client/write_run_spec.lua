-- Scripts whose writes are pipelined end exactly as if they were sent one at a time. Needs no
-- DQLITE_SERVERS.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local embedded = require "spec.support.nodes"
local patient = require "spec.support.patient"
local request = require "dqlite.client.request"
local write_run = require "dqlite.client.write_run"

local function inserts(first, last, form)
  local lines = {}
  for i = first, last do
    lines[#lines + 1] = (form or "INSERT INTO t VALUES (%d, 'x');"):format(i)
  end
  return table.concat(lines, "\n") .. "\n"
end

local databases, enqueued = 0, 0
local enqueue, next_result = request.enqueue, request.next_result
local is_possible = write_run.is_possible

local function options()
  databases = databases + 1
  return patient { database = ("run_%d_"):format(databases) }
end

before_each(function()
  enqueued = 0
  request.enqueue = function(...)
    enqueued = enqueued + 1
    return enqueue(...)
  end
end)

after_each(function()
  request.enqueue, request.next_result, write_run.is_possible = enqueue, next_result, is_possible
end)

describe("the writes of a script", function()
  local nodes

  setup(function()
    nodes = cluster.start { nodes = 1, latency = cluster.NO_ELECTIONS }
  end)
  teardown(cluster.stop_all)

  local TABLE = "CREATE TABLE t (a UNIQUE, b);"

  -- Returns what a caller can see of `run`, also after it has tried to commit.
  local function outcome(schema, run, text)
    local pool = assert(dqlite.create_pool(nodes:addresses(), options()))
    local conn = assert(pool:acquire())
    assert(conn:script(schema))
    local done, err = run(conn, text)
    conn:execute "COMMIT"
    err = err or {}
    local rows = assert(conn:fetchall "SELECT a, length(b) FROM t ORDER BY rowid")
    conn:close()
    pool:close()
    return { done, err.index, err.sql, err.name, err.message, err.retryable, err.ambiguous, rows }
  end

  local function in_transaction(opts)
    return function(conn, text)
      local done, err
      conn:transaction(function() done, err = conn:script(text) end, opts)
      return done, err
    end
  end

  -- Only if a failure rolls everything back may the writes behind it have been sent.
  local CALLERS = {
    ["its own transaction"] = { true, function(conn, text)
      return conn:script("BEGIN;" .. text .. "COMMIT")
    end },
    ["its own savepoint"] = { true, function(conn, text)
      return conn:script("SAVEPOINT a;" .. text .. "RELEASE a")
    end },
    ["transaction()"] = { true, in_transaction() },
    ["transaction() that commits on errors"] = { false, in_transaction { on_error = "commit" } },
    ["a nested transaction()"] = { false, function(conn, text)
      local done, err
      conn:transaction(function() done, err = in_transaction()(conn, text) end)
      return done, err
    end },
    ["the caller's BEGIN"] = { false, function(conn, text)
      assert(conn:execute "BEGIN")
      return conn:script(text)
    end },
    ["no transaction"] = { false, function(conn, text)
      assert(conn:script "BEGIN; DELETE FROM t; COMMIT")
      return conn:script(text)
    end },
  }

  local MIDDLES = {
    { "nothing wrong", "UPDATE t SET b = 'yy' WHERE a = 3; DELETE FROM t WHERE a = 4;" },
    { "a query and a counter", "SELECT 1; INSERT INTO t VALUES (-last_insert_rowid(), 1);" },
    { "a violation", "INSERT INTO t VALUES (1, 'x');" },
    { "a syntax error", "INSERT INTO t VALUES (,);" },
    { "OR ROLLBACK", "INSERT OR ROLLBACK INTO t VALUES (1, 'x');" },
    { "OR FAIL", "INSERT OR FAIL INTO t VALUES (-1, 'x'), (1, 'x');" },
    { "a full database", "INSERT INTO t VALUES (0, zeroblob(500000));",
      TABLE .. "PRAGMA max_page_count = 50" },
    { "ON CONFLICT ROLLBACK", "INSERT INTO t VALUES (1, 'x');",
      "CREATE TABLE t (a UNIQUE ON CONFLICT ROLLBACK, b)", is_unsafe = true },
    { "a new trigger that rolls back", [[CREATE TRIGGER g BEFORE INSERT ON t WHEN new.a = 30 BEGIN
      SELECT RAISE(ROLLBACK, 'no'); END;]] },
  }

  for name, caller in pairs(CALLERS) do
    for _, middle in ipairs(MIDDLES) do
      it(("in %s, with %s, end as single ones do"):format(name, middle[1]), function()
        local text = inserts(1, 20) .. middle[2] .. inserts(21, 40)
        local pipelined = outcome(middle[3] or TABLE, caller[2], text)
        assert.equal(caller[1] and not middle.is_unsafe, enqueued >= 19)
        write_run.is_possible = function() return false end
        assert.same(outcome(middle[3] or TABLE, caller[2], text), pipelined)
      end)
    end
  end

  it("do not each wait for a write lock that someone else holds", function()
    local opts = options()
    opts.busy_timeout = 0
    local conn = assert(dqlite.connect(nodes:addresses(), opts))
    local other = assert(dqlite.connect(nodes:addresses(), opts))
    assert(other:script(TABLE .. "BEGIN IMMEDIATE"))
    local _, err = conn:script("BEGIN;" .. inserts(1, 20) .. "COMMIT")
    conn:close()
    other:close()
    assert.same({ "busy", 2, 0 }, { err.kind, err.index, enqueued })
  end)

  it("keep their position beyond one run", function()
    local text = inserts(1, 4500) .. "INSERT INTO t VALUES (1, 'x');" .. inserts(4501, 5000)
    local found = outcome(TABLE, CALLERS["its own transaction"][2], text)
    assert.same({ 4502, "INSERT INTO t VALUES (1, 'x')", {} }, { found[2], found[3], found[8] })
  end)

  it("are pipelined in a migration, unless a \"name\" has to be checked", function()
    local pool = assert(dqlite.create_pool(nodes:addresses(), options()))
    finally(function() pool:close() end)
    local list = { TABLE .. inserts(1, 50, [[INSERT INTO "t" ("a", "b") VALUES (%d, '"');]]) }
    assert.equal(1, dqlite.migrate(pool, list))
    assert.equal(50, enqueued)
    for wrong, message in pairs { ['"typo"'] = "no such column: typo", ["1"] = "UNIQUE" } do
      list[2] = inserts(51, 70) .. ("INSERT INTO t VALUES (%s, 1);"):format(wrong)
        .. inserts(71, 90)
      local _, err = dqlite.migrate(pool, list)
      assert.matches("migration 2, line 21: " .. message, err.message, 1, true)
      assert.equal(50, pool:fetchval "SELECT count(*) FROM t")
    end
  end)

  it("take no memory for each statement", function()
    local conn = assert(dqlite.connect(nodes:addresses(), options()))
    assert(conn:script(TABLE))
    local text = "BEGIN;" .. inserts(1, 20000) .. inserts(1, 2000, "SELECT %d;") .. "SELECT 'end'"
    collectgarbage()
    local before, run, growth = collectgarbage "count", request.run, nil
    finally(function()
      request.run = run
      conn:close()
    end)
    request.run = function(state, name, statement, ...)
      if statement == "SELECT 'end'" then
        collectgarbage()
        growth = collectgarbage "count" - before
      end
      return run(state, name, statement, ...)
    end
    assert.equal(22002, conn:script(text))
    assert.is_true(growth < 4000, growth .. " kB") -- the cache of 512 statements takes half of that
  end)
end)

describe("the writes of a script that exceeds transaction_size", function()
  setup(embedded.open)
  after_each(embedded.stop_all)
  teardown(embedded.close)

  it("are not committed, although the node has rolled back before the last ones arrive", function()
    local node = embedded.start { transaction_size = 1000000 }
    local conn = assert(dqlite.connect(node.address, options()))
    finally(function() conn:close() end)
    assert(conn:script "CREATE TABLE t (a, b)")
    local text = "BEGIN;" .. inserts(1, 40, "INSERT INTO t VALUES (%d, zeroblob(200000));")
      .. inserts(41, 200) .. "COMMIT"
    local _, err = conn:script(text)
    assert.same({ "SQLITE_TOOBIG", 0 }, { err.name, (conn:fetchval "SELECT count(*) FROM t") })
    write_run.is_possible = function() return false end
    assert.same(select(2, conn:script(text)), err)
  end)
end)

describe("the writes of a script on an unguarded node", function()
  after_each(cluster.stop_all)

  it("are sent one at a time", function()
    local conn = cluster.start_one():connect()
    assert.equal(23, conn:script("BEGIN; CREATE TABLE t (a, b);" .. inserts(1, 20) .. "COMMIT"))
    conn:close()
    assert.equal(0, enqueued)
  end)
end)

describe("a failover amid the writes of a script", function()
  after_each(cluster.stop_all)

  for name, depose in pairs {
    killed = function(_, leader) leader:kill() end,
    ["frozen until it is replaced"] = function(three, leader)
      leader:freeze()
      three:wait_for_leader(leader)
      leader:thaw()
    end,
  } do
    it("commits none of them if the leader is " .. name, function()
      local three, opts = cluster.start(), options()
      local conn, leader = assert(dqlite.connect(three:addresses(), opts)), three:leader()
      assert(conn:script "CREATE TABLE t (a UNIQUE, b)")
      local text, responses = "BEGIN;" .. inserts(1, 5000) .. "COMMIT", 0
      request.next_result = function(...)
        responses = responses + 1
        if responses == 700 then depose(three, leader) end
        return next_result(...)
      end
      local done, err = conn:script(text)
      conn:close()
      assert.is_nil(done)
      assert.is_true(err.index > 700)
      assert.is_true(err.retryable or err.index == 5002, tostring(err))
      conn = assert(dqlite.connect(three:addresses(), opts))
      finally(function() conn:close() end)
      assert.equal(0, conn:fetchval "SELECT count(*) FROM t")
      assert.equal(5002, conn:script(text))
      assert.equal(5000, conn:fetchval "SELECT count(*) FROM t")
    end)
  end
end)
