-- Pipelines on a simulated server: which requests they send, and their results when the connection
-- is lost (docs/internals/server-hazards.md, "Never pipeline a transaction blindly").
-- spec/live/client/pipeline_spec.lua has the results on a real server.
local dqlite = require "dqlite"
local assert_raises = require "spec.support.raises"
local fake = require "spec.support.fake"
local guarded = require "spec.support.fake.guarded"
local own_rowid = require "dqlite.client.own_rowid"
local outcomes = require "spec.support.outcomes"
local sqlite_rules = require "spec.support.sqlite_rules"
local state_of = require "dqlite.util.class".state_of

local READ, WRITE = "SELECT a FROM t WHERE b = ?", "DELETE FROM t WHERE b = ?"
local STOP = { fake.failure(1811, "stop") }

local function open(version, opts)
  local conn, server = fake.open(version, opts)
  server.ahead = 0
  return conn, server
end

local function entries(n, text)
  local list = {}
  for i = 1, n do list[i] = { text or WRITE, i } end
  return list
end

-- Returns the largest number of statements in one write.
local function together(server)
  local most = 0
  for _, write in ipairs(server:log(true)) do
    local n = 0
    for _, line in ipairs(write) do
      if line:find "^EXEC" or line:find "^QUERY" then n = n + 1 end
    end
    most = math.max(most, n)
  end
  return most
end

describe("a pipeline", function()
  after_each(fake.verify)

  it("is sent in a single write", function()
    local conn, server = open()
    local list = { { READ, 1 }, { WRITE, 2 }, { "CREATE TABLE u (a)" }, { "PRAGMA user_version" } }
    assert.same({ { { a = 1 } }, { rows_affected = 1 }, {}, { { a = 1 } } }, conn:pipeline(list))
    assert.equal(1, #server:log(true))
    assert.same({ { { a = 1 } } }, conn:pipeline { { "DELETE FROM t RETURNING a" } })
    assert.equal(3, #server:log(true)) -- RETURNING needs two features of the server
  end)

  it("accepts many values for named parameters, by position", function()
    local conn, names, entry = open(), {}, {}
    for i = 1, 60 do names[i], entry[i + 1] = ":p" .. i, i end
    entry[1] = "DELETE FROM t WHERE b IN (" .. table.concat(names, ", ") .. ")"
    assert.is_nil(assert(conn:pipeline { entry })[1].error)
  end)

  it("accepts as many parameters as a statement may have", function()
    local conn = open()
    local entry = { "SELECT ?20000" }
    for i = 1, 20000 do entry[i + 1] = i end
    assert.same({ { { a = 1 } } }, conn:pipeline { entry })
  end)

  it("that is empty sends nothing", function()
    local conn, server = open()
    assert.same({}, conn:pipeline {})
    assert.equal(0, server.bytes())
  end)

  it("uses the cache, and prepares repeated texts", function()
    for _, version in ipairs { "1.11.1", "1.14", "1.18.6" } do
      local conn, server = open(version)
      for _ = 1, 4 do
        assert(conn:pipeline { { READ, 1 }, { READ, 2 }, { WRITE, 3 }, { READ, 4 }, { WRITE, 5 } })
      end
      assert.equal(8, #server.applied)
      local log = server:log()
      assert.matches("^EXEC %d " .. WRITE:gsub("%p", "%%%0"), log[#log])
    end
  end)

  it("does not use ids that an executemany no longer needs", function()
    local conn, server = open()
    local replace = "REPLACE INTO t VALUES (5, ?)"
    server:on(replace, { fake.result(5, 1) })
    assert.equal(2, conn:executemany(replace, { { 1 }, { 2 } }).rows_affected)
    assert.equal(1, conn:pipeline({ { replace, 1 } })[1].rows_affected)
  end)

  it("reads the answer to a PREPARE after a failure", function()
    local conn, server = open()
    server:on(READ, { fake.rows { columns = { "a" }, { 1 }, more = true },
      fake.failure(1, "overflow") })
    for _ = 1, 3 do
      local results =
        outcomes(conn:pipeline { { READ, 1 }, { READ, 2 }, { WRITE, 3 }, { READ, 4 } })
      assert.equal("overflow", results[1].error.message)
      assert.same({ rows_affected = 1 }, results[3])
    end
    assert.equal(1, conn:fetchval "SELECT 1")
  end)

  it("limits what is under way in number and in bytes, and reads while it writes", function()
    local conn, server = open()
    local results = assert(conn:pipeline(entries(2000)))
    assert.equal(2000, #results)
    assert.is_true(server.ahead > 16 and server.ahead <= 512, server.ahead)
    for _, size in ipairs { 20000, 100000, 300000 } do
      local blob, list = dqlite.blob(("x"):rep(size)), {}
      conn, server = open()
      for i = 1, 30 do list[i] = { WRITE, blob } end
      assert.equal(30, #assert(conn:pipeline(list)))
      for _, bytes in ipairs(server.writes) do
        assert.is_true(#bytes < 256 * 1024 + size + 200, #bytes)
      end
    end
  end)
end)

describe("a pipeline is refused as a whole, before anything is sent,", function()
  after_each(fake.verify)

  local REFUSED = {
    ["transaction control"] = { { "BEGIN" }, { "COMMIT" }, { "end" }, { "ROLLBACK" },
      { "SAVEPOINT a" }, { "RELEASE a" }, { "ROLLBACK TO a" }, { " /* x */ begin immediate" } },
    ["a statement that no server may get"] = { kind = "unsupported",
      { "PRAGMA journal_mode = DELETE" }, { "ATTACH 'x' AS x" } },
    ["a text that is not one statement"] = { { "" }, { "SELECT 1; SELECT 2" }, { "SELECT 1\0" },
      { "SELECT '\0'" } },
    ["a wrong number of parameters"] = { message = "1 parameter",
      { READ }, { READ, 1, 2 }, { READ, n = 0 }, { READ, 1, n = 2 } },
    ["parameters that cannot be sent"] = { { READ, "a\0b" }, { READ, { b = 1 } },
      { "SELECT :a", { b = 1 } } },
  }

  for what, refused in pairs(REFUSED) do
    it("if it contains " .. what, function()
      local conn, server = open()
      for _, entry in ipairs(refused) do
        for index = 1, 3 do
          local list = entries(2)
          table.insert(list, index, entry)
          local results, err = conn:pipeline(list)
          assert.is_nil(results)
          assert.same({ refused.kind or "value", index }, { err.kind, err.index })
          assert.matches(refused.message or "", err.message)
        end
      end
      assert.equal(0, server.bytes())
      assert.equal(1, conn:fetchval(READ, 1))
    end)
  end

  it("if an entry is malformed", function()
    local conn, server = open()
    for _, entry in ipairs { 7, "SELECT 1", {}, { 7 }, { READ, print }, { READ, 1, {} },
      { READ, {}, {} }, { READ, { nil, 1 } } } do
      assert_raises("entry 2 of a pipeline", function() conn:pipeline { { READ, 1 }, entry } end)
    end
    assert_raises("a list of entries", function() conn:pipeline "SELECT 1" end)
    assert_raises("a list of entries", function() conn:pipeline() end)
    assert_raises("unknown option 'x'", function() conn:pipeline({}, { x = 1 }) end)
    assert.equal(0, server.bytes())
  end)

  it("if a number of parameters is invalid", function()
    local conn, server = open()
    for _, n in ipairs { 0.5, -1, 1e8, 1 / 0, 0 / 0, "1" } do
      local ok, results, err = pcall(conn.pipeline, conn, { { READ, 1 }, { READ, 1, n = n } })
      if ok then
        assert.is_nil(results)
        assert.equal("value", err.kind)
      else
        assert.matches("pipeline_spec.lua:%d+: entry 2", results)
      end
    end
    assert.equal(0, server.bytes())
  end)
end)

describe("a pipeline in a transaction", function()
  after_each(fake.verify)

  local function inside(version, list, prepare)
    local conn, server = open(version)
    assert(conn:begin())
    if prepare then prepare(conn, server) end
    server.ahead = 0
    server:log()
    return conn, server, assert(conn:pipeline(list))
  end

  it("is sent at once if nothing in it can end the transaction", function()
    local _, server, results = inside(nil, entries(20))
    assert.equal(20, #results)
    assert.is_true(server.ahead >= 20)
    assert.is_true(fake.asks_for_triggers(server:log()[1]))
  end)

  it("of reads is sent at once, without a question before", function()
    local _, server = inside(nil, entries(20, READ), function(_, s) s.triggers = true end)
    assert.is_true(server.ahead >= 20)
    local log = server:log()
    assert.equal(20 + 1, #log) -- plus a PREPARE
    for _, request in ipairs(log) do assert.is_nil(fake.asks_for_triggers(request)) end
  end)

  it("is sent a few statements at a time, while the others are encoded", function()
    local _, server = inside(nil, entries(40, READ))
    local sizes = {}
    for i, write in ipairs(server:log(true)) do sizes[i] = #write end
    assert.same({ 16 + 1, 16, 8 }, sizes) -- plus a PREPARE
  end)

  it("waits for each answer if a statement may end the transaction", function()
    local rolls_back = "INSERT OR ROLLBACK INTO t VALUES (?)"
    for name, case in pairs {
      ["a trigger"] = { text = WRITE, prepare = function(_, s) s.triggers = true end },
      ["the text"] = { text = rolls_back },
    } do
      local conn, server = open()
      assert(conn:execute "BEGIN")
      if case.prepare then case.prepare(conn, server) end
      local n = 0
      server:on(case.text, function()
        n = n + 1
        if n < 3 then return nil end
        server:roll_back()
        return STOP
      end)
      local results = outcomes(conn:pipeline(entries(6, case.text)))
      assert.equal(1, together(server), name)
      assert.equal(3, n, name)
      assert.same({ rows_affected = 1 }, { rows_affected = results[2].rows_affected }, name)
      assert.equal(1811, results[3].error.code, name)
      for i = 4, 6 do
        local err = results[i].error
        assert.same({ false, true, false }, { err.fatal, err.retryable, err.ambiguous }, name)
        assert.matches("not sent", err.message)
      end
      assert.same({}, server.applied, name)
    end
  end)

  it("checks first whether an uncertain transaction still exists", function()
    for _, gone in ipairs { false, true } do
      local conn, server = sqlite_rules(open())
      assert(conn:execute "BEGIN")
      server:on("DELETE FROM stops", function()
        if gone then server:roll_back() end
        return STOP
      end)
      assert.is_nil(conn:execute "DELETE FROM stops")
      server:log()
      assert(conn:pipeline(entries(3)))
      assert.equal("EXEC_SQL BEGIN", server:log()[1])
      assert.equal(not gone, server.in_transaction)
      assert.equal(not gone, conn:in_transaction())
      assert.equal(gone and 3 or 0, #server.applied)
    end
  end)

  it("waits for the answer to each RETURNING before 1.15", function()
    for version, most in pairs { ["1.11.1"] = 1, ["1.14"] = 1, ["1.18.6"] = 6 } do
      local conn, server = inside(version, entries(6, "DELETE FROM t WHERE b = ? RETURNING a"))
      assert.equal(most, together(server), version)
      assert(conn:commit())
      assert.equal(6, #server.applied)
    end
  end)
end)

describe("a pipeline whose connection is lost", function()
  after_each(fake.verify)

  -- Returns "ok", or the flags of the error, for each statement.
  local function shown(results)
    local list = {}
    for i, result in ipairs(results) do
      local err = result.error
      list[i] = not err and "ok" or (err.fatal and "fatal" or "alive")
        .. (err.retryable and " retryable" or "") .. (err.ambiguous and " ambiguous" or "")
        .. (err.partial and " partial" or "")
    end
    return list
  end

  local LIST = { { READ, 1 }, { WRITE, 2 }, { "SELECT b FROM lost" }, { WRITE, 4 }, { READ, 5 } }
  local ANSWERS = { { "close" }, {}, { fake.failure(10506, "leadership lost") },
    { fake.failure(10, "disk I/O error") }, { fake.failure(10250, "not leader") } }

  it("has an error for each statement without an answer: ambiguous if it writes", function()
    for i = 1, 2 do
      local conn, server = fake.open()
      server:on("SELECT b FROM lost", ANSWERS[i])
      assert.same({ "ok", "ok", "fatal partial", "fatal ambiguous", "fatal partial" },
        shown(outcomes(conn:pipeline(LIST))))
      assert.is_false(conn:is_open())
    end
  end)

  it("fails with the first ambiguous error, or else the first fatal one", function()
    local stops = { "SELECT b FROM stops" }
    for index, list in pairs { [3] = { stops, LIST[3], LIST[4] }, [2] = { stops, LIST[3] } } do
      local conn, server = fake.open()
      server:on(stops[1], STOP)
      server:on("SELECT b FROM lost", { "close" })
      local _, err = conn:pipeline(list)
      assert.same({ index, true, index == 3 }, { err.index, err.fatal, err.ambiguous })
    end
  end)

  it("still reads the responses that follow a fatal error", function()
    for i = 3, #ANSWERS do
      local conn, server = fake.open()
      server:on("SELECT b FROM lost", ANSWERS[i])
      assert.same({ "ok", "ok", "fatal partial", "ok", "ok" }, shown(outcomes(conn:pipeline(LIST))))
      assert.is_false(conn:is_open())
    end
  end)

  it("has no ambiguous error inside a transaction, which is lost as a whole", function()
    for _, answer in ipairs(ANSWERS) do
      local conn, server = fake.open()
      assert(conn:execute "BEGIN")
      server:on("SELECT b FROM lost", answer)
      assert.same({ "ok", "ok", "fatal retryable", "fatal retryable", "fatal retryable" },
        shown(outcomes(conn:pipeline(LIST))))
    end
  end)

  it("distinguishes statements that were never sent", function()
    local conn, server = fake.open()
    server:on("SELECT b FROM lost", { "close" })
    local list = entries(1000)
    list[1] = { "SELECT b FROM lost" }
    local results = outcomes(conn:pipeline(list))
    assert.equal(1000, #results)
    local sent = {}
    for _, request in ipairs(server.sent) do
      if request.params and request.params.n > 0 then sent[request.params[1]] = true end
    end
    for i = 2, 1000 do
      local err = results[i].error
      assert.same({ sent[i] or false, false, not sent[i] or nil },
        { err.ambiguous, err.retryable, err.partial }, i)
    end
    assert.is_nil(sent[1000])
  end)

  it("by a timeout is drained by close, without a limit if a transaction is open", function()
    local part = fake.rows { columns = { "a" }, { 1 }, more = true }
    local frames = {}
    for i = 1, 60 do frames[i] = part end
    frames[61] = fake.rows { columns = { "a" }, { 1 } }
    for _, begin in ipairs { false, "BEGIN" } do
      local conn, server = fake.open()
      if begin then assert(conn:execute(begin)) end
      server:on("SELECT a FROM many", frames)
      local stream = state_of(conn).channel.stream
      server.delay = 20
      local results = outcomes(conn:pipeline { { READ, 1 }, { "SELECT a FROM many" } })
      assert.equal("timeout", results[1].error.kind)
      server.delay = 0.5
      assert.is_true(conn:close())
      assert.equal(begin ~= false, #stream.incoming == 0)
      assert.equal(1, server.closed)
    end
  end)

  it("before anything was sent has no ambiguous error", function()
    local conn, server = fake.open()
    server.refuse_send = "closed"
    assert.same({ "fatal retryable", "fatal retryable", "fatal retryable", "fatal retryable",
      "fatal retryable" }, shown(outcomes(conn:pipeline(LIST))))
  end)

  it("has ambiguous errors only for what was sent", function()
    local conn, server = fake.open()
    for _ = 1, 3 do assert(conn:execute(WRITE, 1)) end
    local n = 0
    server:on(WRITE, function()
      n = n + 1
      if n == 256 then server.refuse_send = "closed" end
    end)
    local results, failed = outcomes(conn:pipeline(entries(257))), 0
    for i = 1, 256 do
      local err = results[i].error
      if err then
        failed = failed + 1
        assert.same({ false, true }, { err.retryable, err.ambiguous }, i)
      end
    end
    assert.is_true(failed > 0)
  end)

  it("has one timeout for all of its statements", function()
    local conn, server = fake.open()
    server.delay = 0.01
    local started = server.time
    local results = outcomes(conn:pipeline(entries(2000), { timeout = 2 }))
    local first = 1
    while not results[first].error do first = first + 1 end
    assert.same({ "timeout", true }, { results[first].error.kind, results[first].error.ambiguous })
    local last = results[2000].error
    assert.same({ true, true, false }, { last.fatal, last.partial, last.ambiguous })
    assert.is_true(server.time - started < 2.1)
  end)
end)

describe("an entry with too few parameters", function()
  local TWO = "SELECT ?, ?"

  local function message_of(entry)
    return select(2, open():pipeline { entry }).message
  end

  it("gets a hint if it may have ended in nil", function()
    for _, entry in ipairs { { READ, nil }, { READ, { nil } }, { TWO, 1, nil },
      { "SELECT :a, :b", 1, nil }, { TWO, params = { 1, nil } } } do
      assert.matches("given; if the last value is nil, use dqlite.null instead$", message_of(entry))
    end
  end)

  it("gets no hint if it states its length", function()
    assert.matches("given$", message_of { TWO, 1, n = 1 })
  end)
end)

describe("a pipeline whose uses of last_insert_rowid() are checked", function()
  local INSERT, USE = "INSERT INTO t VALUES (1)", "UPDATE t SET a = last_insert_rowid()"
  local BEFORE, AFTER = "UPDATE t SET b = 1", "UPDATE t SET b = 2"
  local LIST = { { INSERT }, { BEFORE }, { USE }, { AFTER } }
  local server, conn

  before_each(function()
    server = guarded(fake.server())
    conn = fake.connect(server)
    own_rowid.reset(state_of(conn))
    server:on(INSERT, { fake.result(7, 1) })
    server:log()
  end)

  after_each(fake.verify)

  it("waits only before each use", function()
    assert(conn:pipeline(LIST))
    assert.same({ { "EXEC_SQL " .. INSERT, "EXEC_SQL " .. BEFORE },
      { "EXEC_SQL " .. USE, "EXEC_SQL " .. AFTER } }, server:log(true))
  end)

  it("reports the rest as not sent if the connection is lost during that wait", function()
    server:on(INSERT, { "close" })
    local results = select(2, conn:pipeline(LIST)).results
    assert.is_true(results[2].error.ambiguous)
    for i = 3, 4 do assert.matches("was not sent", results[i].error.message) end
  end)

  it("reports the rest as not sent if it is lost while an INSERT's table is looked up", function()
    server:on(INSERT, { fake.failure(19, "constraint failed") })
    server.answers.table_list = { "close" }
    local results = select(2, conn:pipeline(LIST)).results
    assert.equal("closed", results[3].error.kind)
    assert.matches("was not sent", results[4].error.message)
  end)
end)
