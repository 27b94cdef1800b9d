-- docs/internals/server-hazards.md, "Transactions and writes": the error for a lost or invalid
-- answer, in each state of a transaction.
local fake = require "spec.support.fake"
local paths = require "spec.support.paths"
local sqlite_rules = require "spec.support.sqlite_rules"

-- ---- ambiguous, retryable, fatal ----

-- When a lost answer is ambiguous: never, always, or only outside of a transaction, since a
-- transaction is lost with the session.
local STATEMENTS = {
  ["SELECT a FROM t"] = "never",
  ["WITH n AS (SELECT 1) SELECT a FROM n"] = "never",
  ["VALUES (1)"] = "never",
  ["EXPLAIN DELETE FROM t"] = "never",
  ["PRAGMA user_version"] = "never",
  ["BEGIN"] = "never",
  ["BEGIN IMMEDIATE"] = "never",
  ["SAVEPOINT a"] = "never",
  ["ROLLBACK"] = "never",
  ["ROLLBACK TO a"] = "never",
  ["INSERT INTO t VALUES (1)"] = "outside",
  ["WITH n AS (SELECT 1) INSERT INTO t SELECT 1 FROM n"] = "outside",
  ["UPDATE t SET a = 1"] = "outside",
  ["DELETE FROM t"] = "outside",
  ["REPLACE INTO t VALUES (1)"] = "outside",
  ["DELETE FROM t RETURNING a"] = "outside",
  ["CREATE TABLE u (a)"] = "outside",
  ["DROP TABLE t"] = "outside",
  ["ALTER TABLE t ADD b"] = "outside",
  ["PRAGMA user_version = 2"] = "outside",
  ["PRAGMA encoding('x')"] = "outside", -- it might change a setting
  ["ANALYZE"] = "outside",
  ["FROBNICATE t"] = "outside",
  ["COMMIT"] = "always",
  ["END TRANSACTION"] = "always",
  ["RELEASE a"] = "always",
}

local FAILS = "DELETE FROM broken"

local STATES = {
  autocommit = function() end,
  ["surely open"] = function(conn)
    assert(conn:execute "BEGIN")
  end,
  ["maybe open"] = function(conn, server)
    assert(conn:execute "BEGIN")
    server:on(FAILS, { fake.failure(1, "no such table: broken") })
    assert(not conn:execute(FAILS))
  end,
}

local function in_doubt(rule, state)
  return rule == "always" or rule == "outside" and state ~= "surely open"
end

-- What the server does instead of answering, and the expected error. `certain`: the statement was
-- refused in any case.
local LOSSES = {
  ["closed"] = { answer = { "close" }, kind = "closed", fatal = true },
  ["timeout"] = { answer = {}, kind = "timeout", fatal = true },
  ["torn"] = { answer = { ("\1\0\0\0\0"), "close" }, kind = "closed", fatal = true },
  ["unreadable"] = { answer = { "\0\0\0\0\6\0\0\0" }, kind = "protocol", fatal = true },
  ["leadership lost"] = { code = 10506, kind = "not_leader", fatal = true },
  ["leadership lost of old"] = { code = 8458, kind = "not_leader", fatal = true },
  ["disk I/O error"] = { code = 10, kind = "sql", fatal = true },
  ["a relative of it"] = { code = 522, kind = "sql", fatal = true },
  ["interrupted"] = { code = 9, kind = "sql", fatal = true },
  ["not leader"] = { code = 10250, kind = "not_leader", fatal = true, certain = true },
  ["no database opened"] = { code = 12, kind = "not_leader", fatal = true, certain = true },
  ["barrier error"] = { code = 1, kind = "not_leader", fatal = true, certain = true },
  ["busy"] = { code = 5, kind = "busy", fatal = false, certain = true },
  ["busy snapshot"] = { code = 517, kind = "busy", fatal = false, certain = true },
}

local function answer_of(loss, name)
  return loss.answer or { fake.failure(loss.code, name) }
end

local function show(kind, fatal, retryable, ambiguous)
  return kind .. (fatal and ", fatal" or "") .. (retryable and ", retryable" or "")
    .. (ambiguous and ", ambiguous" or "")
end

local function flags(err)
  return show(err.kind, err.fatal, err.retryable, err.ambiguous)
end

local function expected(loss, doubt)
  doubt = doubt and not loss.certain
  return show(loss.kind, loss.fatal, not doubt, doubt)
end

-- A call is made in one step if nothing has to be found out first. That excludes the first call of
-- a connection, and texts that the cache might have prepared.
local WAYS = {
  fully = {},
  ["at once"] = { statement_cache = 0 },
}

local function prepared_state(state, way)
  local opts = { busy_timeout = 0, statement_cache = WAYS[way].statement_cache }
  local conn, server = sqlite_rules(fake.open(nil, opts))
  STATES[state](conn, server)
  if way == "at once" then assert(conn:fetchval "SELECT 1") end
  return conn, server
end

local function check_one(prepare, wanted, state, way, text)
  local conn, server = prepared_state(state, way)
  prepare(server, text)
  local result, err = conn:execute(text)
  local want = wanted(in_doubt(STATEMENTS[text], state))
  local got = result and "success" or flags(err)
  if want:find("fatal", 1, true) then assert.is_false(conn:is_open()) end
  if not want:find("fatal", 1, true) then assert.equal(1, conn:fetchval "SELECT 1") end
  if got == want then return nil end
  return ("%s, %s, %s: %s instead of %s"):format(state, way, text, got, want)
end

-- Runs every statement in every state, in both ways. `wanted` maps whether it is ambiguous to the
-- expected flags.
local function check_all(prepare, wanted)
  local wrong = {}
  for state in pairs(STATES) do
    for way in pairs(WAYS) do
      for text in pairs(STATEMENTS) do
        wrong[#wrong + 1] = check_one(prepare, wanted, state, way, text)
      end
    end
  end
  assert.same({}, wrong)
end

describe("a statement whose answer is lost", function()
  after_each(fake.verify)

  for name, loss in pairs(LOSSES) do
    it("by: " .. name, function()
      check_all(function(server, text) server:on(text, answer_of(loss, name)) end,
        function(doubt) return expected(loss, doubt) end)
    end)
  end

  it("with \"not an error\" was refused by the server, or returns no rows", function()
    for text, kind in pairs { ["DELETE FROM t"] = "not_leader", ["SELECT a FROM t"] = "not_leader",
      ["PRAGMA foreign_keys = 0"] = "sql", ["PRAGMA no_such_name"] = "sql" } do
      local conn, server = fake.open "1.11.1"
      server:on(text, { fake.failure(1, "not an error") })
      local _, err = conn:query(text)
      assert.same({ kind, kind ~= "sql" }, { err.kind, err.retryable }, text)
    end
  end)

  it("is certainly not applied if the connection is lost before anything was sent", function()
    check_all(function(server) server.refuse_send = "closed" end,
      function() return "closed, fatal, retryable" end)
  end)

  it("is not sent later either if nothing was sent, by close or the next call", function()
    for _, text in ipairs { "DELETE FROM t RETURNING a", "DELETE FROM t", "SELECT a FROM t" } do
      for _, ends in ipairs {
        function(conn) conn:close() end,
        function(conn) assert.is_nil((conn:fetch "SELECT 1")) end,
      } do
        local conn, server = fake.open()
        assert(conn:execute(text))
        server.refuse_send, server.applied = "timeout", {}
        server:log()
        local result, err = conn:execute(text)
        assert.is_nil(result)
        assert.equal("timeout, fatal, retryable", flags(err))
        server.refuse_send = nil
        ends(conn)
        assert.same({}, server:log())
        assert.same({}, server.applied)
        assert.equal(1, server.closed)
      end
    end
  end)

  it("with an ordinary error was not applied, and cannot be repeated", function()
    check_all(function(server, text) server:on(text, { fake.failure(1, "no such table") }) end,
      function() return "sql" end)
  end)

  it("leads to the same error if it was sent by its id", function()
    for state in pairs(STATES) do
      local conn, server = prepared_state(state, "fully")
      for _ = 1, 3 do assert(conn:execute "DELETE FROM t") end
      server:on("DELETE FROM t", { fake.failure(10506, "leadership lost") })
      local _, err = conn:execute "DELETE FROM t"
      assert.equal("EXEC 0 DELETE FROM t", table.remove(server:log()))
      assert.equal(state ~= "surely open", err.ambiguous)
    end
  end)

  it("leads to the same error on every path", function()
    local rows = { "SELECT a FROM t", false }
    local write = { "DELETE FROM t", true }
    local returning = { "DELETE FROM t RETURNING a", true }
    local setter = { "PRAGMA user_version = 2", true }
    local function check(path, text, doubt)
      local conn, server = fake.open()
      server:on(text, { "close" })
      local answer, err = path.run(conn, text)
      assert.is_nil(answer)
      assert.equal(show("closed", true, not doubt, doubt), flags(err), path.name .. ": " .. text)
    end
    paths.each(function(path)
      if path.many then return end -- it has its own transaction
      if path.rows then
        check(path, rows[1], rows[2])
      else
        check(path, write[1], write[2])
      end
      check(path, returning[1], returning[2])
      if not path.prepared then check(path, setter[1], setter[2]) end
    end)
  end)

  it("does not make earlier statements ambiguous", function()
    local conn, server = fake.open()
    assert(conn:execute "DELETE FROM t")
    server:on("SELECT a FROM t", { "close" })
    local _, err = conn:fetch "SELECT a FROM t"
    assert.same({ true, false }, { err.retryable, err.ambiguous })
    _, err = conn:execute "DELETE FROM t"
    assert.same({ "closed", true, false }, { err.kind, err.retryable, err.ambiguous })
  end)
end)

describe("a failure", function()
  after_each(fake.verify)

  it("is recognized whatever its code", function()
    for code, message in pairs { [0] = "empty statement", [12] = "no statement with the given id",
      [4711] = "something new" } do
      local conn, server = fake.open()
      server:on("DELETE FROM t", { fake.failure(code, message) })
      local result, err = conn:execute "DELETE FROM t"
      assert.is_nil(result)
      assert.same({ code, message, "sql" }, { err.code, err.message, flags(err) })
      assert.equal(1, conn:fetchval "SELECT 1")
    end
  end)
end)

describe("a request that accompanies a statement", function()
  after_each(fake.verify)

  it("may be lost silently if the statement was answered", function()
    for _, answer in ipairs { { "close" }, {}, { fake.failure(10506, "leadership lost") },
      { fake.failure(1, "no such table: t") } } do
      local conn, server = fake.open(nil, { timeout = 1 })
      assert(conn:execute "DELETE FROM t")
      server:on_prepare("DELETE FROM t", answer)
      assert.same({ rows_affected = 1 }, conn:execute "DELETE FROM t")
    end
  end)
end)
