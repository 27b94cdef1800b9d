-- resty.dqlite without nginx: when send_query sends a statement, and its outcome.
-- spec/nginx/resty_spec.lua has the other tests.
local clusters = require "dqlite.cluster"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local resty = require "resty.dqlite"

local ONE = { fake.rows { columns = { "n" }, { 1 } } }
local DONE = { fake.result(4, 1) }
local WRITTEN = { affected_rows = 1, insert_id = 4 }

local INSERT = "INSERT INTO t VALUES (1)"

-- Returns an object that is connected to a server, and the server: one with these answers, or a
-- simulated one.
local function open(answers)
  local server = answers and fake.scripted(answers) or fake.server()
  local find, db = clusters.resty_pool, resty:new()
  clusters.resty_pool = function(where, opts)
    opts.loop, opts.statement_cache = server.loop, 0
    return find(where, opts)
  end
  local ok, err = db:connect { host = "127.0.0.1", port = 9001, compact_arrays = true }
  clusters.resty_pool = find
  assert(ok, err)
  assert(db.pool:acquire()):set_keepalive() -- the requests that open it are not counted
  return db, server
end

local function names_of(server, from)
  local names = {}
  for i = from, #server.sent do names[#names + 1] = server.sent[i].name end
  return table.concat(names, " ")
end

local function assert_failed(db, kind, ambiguous, retryable, ok, err)
  assert.is_nil(ok)
  assert.equal("string", type(err))
  local failure = db:last_error()
  assert.same({ kind, ambiguous, retryable },
    { failure.kind, failure.ambiguous, failure.retryable }, err)
end

describe("a statement that send_query sends", function()
  it("is sent at once, and its answer is read later", function()
    local db, server = open { QUERY_SQL = ONE, EXEC_SQL = DONE }
    local before = #server.sent + 1
    assert(db:send_query("SELECT n FROM t WHERE n = ?", 1))
    assert.equal("QUERY_SQL", names_of(server, before))
    assert.same({ { 1 } }, db:read_result())
    assert(db:send_query("INSERT INTO t VALUES (?)", 1))
    assert.equal("QUERY_SQL EXEC_SQL", names_of(server, before))
    assert.same(WRITTEN, db:read_result())
  end)

  it("is sent with the requests that accompany a SELECT *", function()
    local db, server = open { QUERY_SQL = ONE, EXEC_SQL = DONE }
    local before = #server.sent + 1
    assert(db:send_query "SELECT * FROM t")
    assert.equal("EXEC_SQL QUERY_SQL QUERY_SQL EXEC_SQL", names_of(server, before))
    assert.same({ { 1 } }, db:read_result())
    assert.equal(1, db.pool:stats().idle)
    assert.same({ { 1 } }, db:query "SELECT n FROM t")
  end)

  it("is sent by read_result if the server must be asked first, or if it is long", function()
    for _, case in ipairs { { "INSERT INTO t VALUES (1) RETURNING *" },
      { "UPDATE OR FAIL t SET n = 1" }, { "SELECT ?", ("x"):rep(40000) } } do
      local db, server = open()
      local before = fake.bytes_sent(server)
      assert(db:send_query(case[1], case[2]))
      assert.equal(before, fake.bytes_sent(server))
      assert.is_table(db:read_result())
      assert.is_true(fake.bytes_sent(server) > before)
      assert.same({ { 1 } }, db:query "SELECT n FROM t")
    end
  end)

  it("keeps its parameters if it is sent later", function()
    local text = "UPDATE OR FAIL t SET a = ?, b = :b, c = ?, d = ?"
    local function check(send)
      local db, server = open { EXEC_SQL = DONE }
      assert(send(db))
      assert.equal(1, db:read_result().affected_rows)
      for _, request in ipairs(server.sent) do
        if request.sql == text then
          request.params.types = nil
          return assert.same({ dqlite.null, false, 3, dqlite.null, n = 4 }, request.params)
        end
      end
      error "it was not sent"
    end
    check(function(db) return db:send_query(text, { dqlite.null, false, 3, dqlite.null }) end)
    check(function(db)
      return db:send_query(text, { dqlite.null, b = false, [3] = 3, [4] = dqlite.null })
    end)
  end)

  it("is repeated while another connection holds the lock", function()
    local tries = 0
    local db = open { EXEC_SQL = function()
      tries = tries + 1
      return tries < 3 and { fake.failure(5, "database is locked") } or DONE
    end }
    assert(db:send_query(INSERT))
    assert.equal(1, tries)
    assert.same(WRITTEN, db:read_result())
    assert.equal(3, tries)
  end)

  it("has a separate deadline for read_result", function()
    local db, server = open { EXEC_SQL = {} }
    assert(db:send_query(INSERT))
    db:set_timeout(3000)
    server.time = server.time + 100
    local began = server.time
    assert_failed(db, "timeout", true, false, db:read_result())
    assert.equal(3, server.time - began)
  end)

  it("has the same deadline with query", function()
    local db, server = open { EXEC_SQL = {} }
    db:set_timeouts(1000, 2000, 3000)
    local began = server.time
    assert_failed(db, "timeout", true, false, db:query(INSERT))
    assert.equal(3, server.time - began)
    db:set_timeout(1000) -- possible on a lost connection, before the next connect
  end)

  it("is ambiguous if its connection ends before the answer", function()
    for _, ends in ipairs { "by the server", "by its user" } do
      local db = open { EXEC_SQL = { "close" }, QUERY_SQL = { "close" } }
      assert(db:send_query(INSERT))
      if ends == "by its user" then db.conn:close() end
      assert_failed(db, "closed", true, false, db:read_result())
      assert.is_true(db:last_error().fatal)
    end
  end)

  it("is certainly not applied if nothing was sent", function()
    local db, server = open { EXEC_SQL = DONE }
    server.refuse_send = "closed"
    assert_failed(db, "closed", false, true, db:send_query(INSERT))
    server.refuse_send = nil
    assert.same(WRITTEN, db:query(INSERT))
  end)

  it("is not sent if it is forbidden", function()
    local db, server = open { EXEC_SQL = DONE, QUERY_SQL = ONE }
    local before = fake.bytes_sent(server)
    for text, kind in pairs { ["SELECT 1; SELECT 2"] = "value", [" ; "] = "value",
      ["ATTACH 'x' AS y"] = "unsupported" } do
      assert_failed(db, kind, false, false, db:send_query(text))
    end
    assert.equal(before, fake.bytes_sent(server))
    assert.same({ { 1 } }, db:query "SELECT n FROM t")
  end)

  it("is not sent with wrong parameters", function()
    local db, server = open { EXEC_SQL = DONE, QUERY_SQL = ONE }
    local before = fake.bytes_sent(server)
    assert_failed(db, "value", false, false, db:send_query("INSERT INTO t VALUES (?, ?)", 1))
    assert.same({ nil, "parameter 1: a function is not an SQL value" },
      { db:send_query("INSERT INTO t VALUES (?)", print) })
    assert.equal(before, fake.bytes_sent(server))
    assert.same({ { 1 } }, db:query "SELECT n FROM t")
  end)
end)
