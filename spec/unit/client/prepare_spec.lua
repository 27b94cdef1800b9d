local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local finalizers = require "spec.support.finalizers"
local guarded = require "spec.support.fake.guarded"
local paths = require "spec.support.paths"
local assert_raises = require "spec.support.raises"

local VERSIONS = { "1.11.1", "1.14", "1.18.6" }
local READ, WRITE = "SELECT a FROM t WHERE b = ?", "INSERT INTO t VALUES (?1)"

local function each_version(fn)
  for _, version in ipairs(VERSIONS) do fn(fake.open(version)) end
end

describe("the cache of texts, after many that never repeat,", function()
  after_each(fake.verify)

  local SIZE = 16

  local function count(server, request)
    return select(2, ("\n" .. table.concat(server:log(), "\n")):gsub("\n" .. request, ""))
  end

  it("has kept a prepared statement until it is the oldest", function()
    for period = 1, SIZE - 1 do
      local conn, server = fake.open("1.18.6", { statement_cache = SIZE })
      for _ = 1, 3 do assert(conn:fetch(READ, 1)) end
      server:log()
      for i = 1, 5 * SIZE do
        assert(conn:fetch(READ .. " OR b = " .. i, 1))
        if i % period == 0 then assert(conn:fetch(READ, 1)) end
      end
      assert.equal(5 * SIZE, count(server, "QUERY_SQL"), period)
    end
  end)

  it("has room for as many statements as before", function()
    local conn, server = fake.open("1.18.6", { statement_cache = SIZE })
    for i = 1, 20 * SIZE do assert(conn:fetch(READ .. " OR b = " .. i, 1)) end
    for _ = 1, 4 do
      server:log()
      for i = 1, SIZE do assert(conn:fetch(READ .. " AND a = " .. i, 1)) end
    end
    assert.equal(SIZE, count(server, "QUERY %d"))
  end)
end)

describe("prepare", function()
  after_each(fake.verify)

  it("returns a statement with the fetch functions of a connection", function()
    each_version(function(conn, server)
      local read, write = assert(conn:prepare(READ)), assert(conn:prepare(WRITE))
      server:log()
      assert.same({ { a = 1 } }, read:fetch(1))
      assert.same({ { 1 } }, read:fetchall(1))
      assert.same({ a = 1 }, read:fetchone(1))
      assert.equal(1, read:fetchval(1))
      assert.same({ 1 }, read:fetchcol(1))
      assert.same({ { 1 }, columns = { "a" }, types = { "INTEGER" } }, read:query(1))
      assert.same({}, read:execute(1))
      local n = 0
      for row in read:rows({ 1 }, dqlite.options { arrays = true }) do
        n = n + row[1]
      end
      assert.equal(1, n)
      assert.same({ rows_affected = 1, last_insert_id = 1 }, write:execute(1))
      assert.same({ rows_affected = 2 }, write:executemany { { 1 }, { 2 } })
      for _, line in ipairs(server:log()) do
        assert.is_nil(line:find(" " .. READ, 1, true) and not line:find "^QUERY 0" or nil, line)
        assert.is_nil(line:find(" " .. WRITE, 1, true) and not line:find "^EXEC 1" or nil, line)
      end
    end)
  end)

  it("returns the number of parameters", function()
    local conn = fake.open()
    for text, n in pairs { ["SELECT 1"] = 0, [READ] = 1, ["SELECT ?5, :a"] = 6 } do
      assert.equal(n, assert(conn:prepare(text)).nparams)
    end
  end)

  it("tries schema 1 first, and schema 0 if the server does not know it", function()
    for version, schemas in pairs { ["1.11.1"] = { 1, 1 }, ["1.14"] = { 1, 0, 0 },
      ["1.18.6"] = { 1, 1 } } do
      local conn, server = fake.open(version)
      assert(conn:prepare(READ))
      assert(conn:prepare(WRITE))
      local found = {}
      for _, request in ipairs(server.sent) do
        if request.name == "PREPARE" then found[#found + 1] = request.schema end
      end
      assert.same(schemas, found)
    end
  end)

  it("closes statements that were dropped, when the next one is prepared", function()
    each_version(function(conn, server)
      for i = 1, 20 do
        assert(conn:prepare(READ .. " AND a = " .. i))
        if i % 6 == 0 then collectgarbage() end
      end
      local finalized = 0
      for _, line in ipairs(server:log()) do
        if line:find "^FINALIZE" then finalized = finalized + 1 end
      end
      assert.is_true(finalized > 15, finalized)
    end)
  end)

  it("leaves the rows of a dropped statement readable", function()
    each_version(function(conn)
      local n = 0
      for row in conn:prepare(READ):rows(1) do
        finalizers.collect()
        n = n + row.a
      end
      assert.equal(1, n)
    end)
  end)

  it("refuses statements that act while being prepared, without a request", function()
    local conn, server = fake.open()
    for _, text in ipairs { "PRAGMA user_version", "PRAGMA user_version = 1", "EXPLAIN SELECT 1",
      "CREATE TABLE t (a)", "BEGIN", "COMMIT", "ANALYZE", "VACUUM", "SAVEPOINT a" } do
      local statement, err = conn:prepare(text)
      assert.is_nil(statement)
      assert.equal("value", err.kind)
      assert.matches("execute or fetch", err.message)
    end
    assert.equal(0, server.bytes())
    assert_raises("must be a string, not a nil", function() conn:prepare() end)
  end)

  it("returns the server's error, and no id is lost", function()
    each_version(function(conn, server)
      server:on_prepare(READ, { fake.failure(1, "no such table: t") })
      for _ = 1, 2 do
        local statement, err = conn:prepare(READ)
        assert.is_nil(statement)
        assert.same({ "sql", "no such table: t", false }, { err.kind, err.raw, err.ambiguous })
      end
      server:on_prepare(READ, nil)
      assert.equal(1, assert(conn:prepare(READ)):fetchval(1))
    end)
  end)

  it("refuses a text that the server reads differently, and finalizes its id", function()
    each_version(function(conn, server)
      server.miscount = 3
      local statement, err = conn:prepare(READ)
      assert.is_nil(statement)
      assert.equal("unsupported", err.kind)
      assert.matches("3 parameters", err.message)
      assert.equal(1, conn:fetchval "SELECT 1")
      assert.is_nil(next(server.slots))
    end)
  end)

  it("can be repeated after a lost answer: nothing was applied", function()
    for _, answer in ipairs { { "close" }, {}, { fake.failure(10506, "leadership lost") } } do
      local conn, server = fake.open()
      server:on_prepare(WRITE, answer)
      local statement, err = conn:prepare(WRITE)
      assert.is_nil(statement)
      assert.same({ true, true, false }, { err.fatal, err.retryable, err.ambiguous })
      assert.is_false(conn:is_open())
    end
  end)

  it("returns separate statements for the same text", function()
    local conn, server = fake.open()
    local one, two = assert(conn:prepare(READ)), assert(conn:prepare(READ))
    one:close()
    assert.equal(1, two:fetchval(1))
    assert.equal(1, two:fetchval(1))
    assert.same({ "PREPARE " .. READ, "PREPARE " .. READ, "QUERY 1 " .. READ, "FINALIZE 0",
      "QUERY 1 " .. READ }, server:log())
  end)

  it("does not use the cache of texts", function()
    local conn, server = fake.open(nil, { statement_cache = 1 })
    local statement = assert(conn:prepare(READ))
    for i = 1, 9 do
      for _ = 1, 3 do assert(conn:fetch("SELECT " .. i)) end
      assert.equal(1, statement:fetchval(1))
    end
    assert.is_not_nil(server.slots[0])
  end)
end)

describe("a prepared statement", function()
  after_each(fake.verify)

  it("is not used after close, since its id may belong to another", function()
    each_version(function(conn, server)
      local statement = assert(conn:prepare(READ))
      assert.equal("dqlite statement (open)", tostring(statement))
      assert.is_true(statement:close())
      assert.is_true(statement:close())
      assert.equal("dqlite statement (closed)", tostring(statement))
      local before = server.bytes()
      paths.each(function(path)
        local method, argument = statement[path.method], paths.arguments(path, READ, 1)
        assert_raises("statement is closed", function() method(statement, argument) end)
      end, "prepared")
      assert.equal(before, server.bytes())
      assert(conn:fetch "SELECT 1")
      assert.is_nil(next(server.slots))
    end)
  end)

  it("is not used after it was closed during its own call", function()
    for name, call in pairs {
      execute = function(statement) return statement:execute(1) end,
      executemany = function(statement) return statement:executemany { { 1 }, { 2 } } end,
    } do
      for _, version in ipairs(VERSIONS) do
        local conn, server = fake.open(version)
        local statement = assert(conn:prepare(WRITE))
        local busy = { fake.failure(5, "database is locked") }
        server:sequence(WRITE, busy, busy)
        server:sequence("BEGIN IMMEDIATE", busy, busy)
        local sleep = server.loop.sleep
        server.loop.sleep = function(seconds)
          pcall(statement.close, statement) -- as another coroutine would
          sleep(seconds)
        end
        call(statement)
        assert.is_true(conn:is_open(), name)
        assert.equal(1, conn:fetchval "SELECT 1")
        assert.equal(1, conn:fetchval "SELECT 1")
      end
    end
  end)

  it("ends with its connection, and closing it later does no harm", function()
    local conn, server = fake.open()
    local statement = assert(conn:prepare(READ))
    server:on(READ, { "close" })
    local row, err = statement:fetchone(1)
    assert.is_nil(row)
    assert.same({ "closed", true }, { err.kind, err.retryable })
    row, err = statement:fetchone(1)
    assert.is_nil(row)
    assert.equal("closed", err.kind)
    assert.is_true(statement:close())
    conn:close()
    assert_raises("statement is closed", function() statement:fetchone(1) end)

    conn = fake.open()
    statement = assert(conn:prepare(READ))
    conn:close()
    assert_raises("connection is closed", function() statement:fetchone(1) end)
    assert.is_true(statement:close())
  end)

  it("refuses invalid parameters without a request, and stays usable", function()
    each_version(function(conn, server)
      local read, write = assert(conn:prepare(READ)), assert(conn:prepare(WRITE))
      local before = server.bytes()
      for _, call in ipairs {
        function() return read:fetch() end,
        function() return read:fetch { 1, 2 } end,
        function() return read:fetch { a = 1 } end,
        function() return read:fetchval "a\0b" end,
        function() return write:execute() end,
        function() return write:execute { 1, 2 } end,
        function() return write:fetch(1) end,
      } do
        local answer, err = call()
        assert.is_nil(answer)
        assert.equal("value", err.kind)
      end
      assert_raises("a function is not an SQL value", function() read:fetch(print) end)
      assert.equal(before, server.bytes())
      assert.equal(1, read:fetchval(1))
    end)
  end)

  it("with RETURNING is sent as a query, within a transaction before 1.15", function()
    local text = "INSERT INTO t VALUES (?) RETURNING a"
    each_version(function(conn, server)
      local statement = assert(conn:prepare(text))
      assert.same({ { 1 } }, statement:fetchall(1))
      assert.same({ rows_affected = 1 }, statement:execute(2))
      local n = 0
      for _ in statement:rows(3) do n = n + 1 end
      assert.equal(1, n)
      assert.same({ rows_affected = 2 }, statement:executemany { { 1 }, { 2 } })
      assert.equal(5, #server.applied)
    end)
  end)

  it("with a star uses the column names of each answer", function()
    local conn, server = fake.open()
    local statement = assert(conn:prepare "SELECT * FROM t")
    assert.same({ { a = 1 } }, statement:fetch())
    server:on("SELECT * FROM t", { fake.rows { columns = { "b", "c" }, { 2, 3 } } })
    assert.same({ { b = 2, c = 3 } }, statement:fetch())
    assert.same({ { 2, 3 }, columns = { "b", "c" }, types = { "INTEGER", "INTEGER" } },
      statement:query())
    for row in statement:rows() do assert.same({ b = 2, c = 3 }, row) end
  end)
end)

describe("a repeated statement with a star", function()
  after_each(fake.verify)

  local function is_prepared(server, text)
    local conn = fake.connect(server)
    for _ = 1, 3 do assert(conn:fetch(text)) end
    local has_sent_prepare = table.concat(server:log()):find("PREPARE " .. text, 1, true) ~= nil
    local statement = assert(conn:prepare(text))
    server:log()
    assert(conn:fetch(text) and statement:fetch())
    local _, by_id = table.concat(server:log()):gsub("QUERY %d", "")
    assert.equal(has_sent_prepare and 2 or 0, by_id)
    return has_sent_prepare
  end

  it("is prepared only if it is a query on a guarded node", function()
    assert.is_true(is_prepared(guarded(fake.server "1.18.6"), "SELECT * FROM t"))
    assert.is_false(is_prepared(guarded(fake.server "1.18.6"), "DELETE FROM t RETURNING *"))
    assert.is_false(is_prepared(fake.server "1.18.6", "SELECT * FROM t"))
  end)
end)

if _VERSION >= "Lua 5.4" then
  describe("a prepared statement that goes out of scope", function()
    after_each(fake.verify)

    it("is closed", function()
      local conn, server = fake.open()
      local use = assert(load "local s <close> = ... return s:fetchval(1)")
      assert.equal(1, use(assert(conn:prepare(READ))))
      assert(conn:fetch "SELECT 1")
      assert.is_nil(next(server.slots))
    end)
  end)
end
