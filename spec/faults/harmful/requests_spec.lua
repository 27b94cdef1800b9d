-- Requests that harm nodes which are not guarded (docs/internals/server-hazards.md), and clients
-- that go away, sent to a node that is.
-- Tags: #quick
local eventually = require "spec.support.eventually"
local plain = require "spec.faults.harmful.plain"
local session = require "dqlite.session"
local watchdog = require "spec.support.watchdog"
local wire = require "dqlite.wire"

local pack = string.pack -- luacheck: ignore

local MANY = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c)"
  .. " SELECT n, zeroblob(500) FROM c"

-- Returns a request of any type, with a body of whole words.
local function frame(type, body, schema)
  local words = #body // 8
  return pack("<I4 B B I2", words, type, schema or 0, 0) .. body
end

local function word(n) return pack("<i8", n) end

local function text(s) return s .. ("\0"):rep(8 - #s % 8) end

local OPEN = wire.encode("OPEN", { database = "test" })

-- ---- atomic lists (src/core/extensions.h) ----

local REQUIRED, CONTINUES, HAS_MORE = 0x20, 0x40, 0x80
local ADDS = { 8, "INSERT INTO listed VALUES (%d)" }
local LIST_REQUESTS = { ADDS, ADDS, ADDS, ADDS, ADDS, ADDS, ADDS, ADDS, { 9, "SELECT 1" },
  { 9, "SELECT 1 WHERE 0", is_empty = true }, { 8, "DELETE FROM listed WHERE 0", is_empty = true },
  { 8, "INSERT INTO listed VALUES (NULL)", fails = true }, { 8, "COMMIT", fails = true },
  { 8, "INSERT OR ROLLBACK INTO listed VALUES (NULL)", fails = true }, { 0, "", fails = true } }

-- Returns requests with random flags, and the values that they must insert.
local function random_lists(count)
  local frames, applied, pending = {}, {}, nil
  for i = 1, count do
    local request, flags = LIST_REQUESTS[math.random(#LIST_REQUESTS)], math.random(0, 15) << 4
    frames[i] = frame(request[1], word(0) .. text(request[2]:format(i)), flags)
    if flags & CONTINUES == 0 then pending = {} end
    if request.fails or request.is_empty and flags & REQUIRED ~= 0 then pending = nil end
    if pending and request == ADDS then pending[#pending + 1] = i end
    if pending and flags & HAS_MORE == 0 then
      table.move(pending, 1, #pending, #applied + 1, applied) -- luacheck: ignore
      pending = nil
    end
  end
  return table.concat(frames), applied
end

describe("a guarded node", function()
  local server, raw

  plain.around(function(started)
    server = started
    raw = plain.open(server)
    assert.equal("RESULT", plain.execute(raw, "CREATE TABLE t (a)").name)
  end)

  -- Sends it on a connection of its own.
  local function refuses(expected, bytes, wanted)
    local answers = plain.talk(server, bytes, wanted or 1)
    local last = answers[#answers]
    assert.equal("FAILURE", last and last.name)
    assert.matches(expected, last.message)
    server:assert_lives "test"
  end

  it("answers requests that are malformed", function()
    refuses("between 8 bytes and 1 GB", frame(0, ""))
    refuses("between 8 bytes and 1 GB", pack("<I4 I4", 0xffffffff, 0) .. ("\0"):rep(64))
    refuses("between 8 bytes and 1 GB", pack("<I4 I4", 1 << 29, 0) .. ("\0"):rep(64))
    refuses("malformed", frame(3, ("x"):rep(64)))
    refuses("malformed", OPEN .. frame(9, word(0) .. ("x"):rep(64)), 2)
    refuses("does not support", frame(99, word(0)))
    refuses("does not support", frame(2, word(0)))
    refuses("does not support", frame(0, word(0), 7))
    refuses("only be the first", OPEN .. frame(11, word(5) .. text "127.0.0.1:9"), 2)
  end)

  it("reads requests that arrive in pieces of any size", function()
    local bytes = wire.HANDSHAKE .. OPEN .. frame(99, word(0))
      .. wire.encode("QUERY_SQL", { sql = "SELECT 42" }) .. frame(0, "")
    for _, size in ipairs { 1, 3, 8, 13, 40 } do
      local pieces, names = {}, {}
      for at = 1, #bytes, size do pieces[#pieces + 1] = bytes:sub(at, at + size - 1) end
      for i, answer in ipairs((plain.talk(server, pieces, 4))) do names[i] = answer.name end
      assert.same({ "DB", "FAILURE", "ROWS", "FAILURE" }, names)
    end
  end)

  it("answers requests with wrong values", function()
    refuses("not a valid node id", frame(11, word(0) .. text "127.0.0.1:1"))
    refuses("only format 0", frame(18, word(7)))
    refuses("cannot be 0", frame(12, word(0) .. text "127.0.0.1:1"))
    refuses("cannot be 0", frame(13, word(0) .. word(0)))
    refuses("cannot be 0", frame(14, word(0)))
    refuses("unknown role", frame(13, word(1) .. word(9)))
    for _, name in ipairs { "", ":memory:", "file:x?mode=memory", ("x"):rep(505), ("x"):rep(2000),
      "test-wal", "x-journal" } do
      refuses("database", frame(3, text(name) .. word(0) .. text ""))
    end
  end)

  it("goes on with the connection after a request that it does not know", function()
    local answers, is_closed = plain.talk(server, frame(99, word(0)) .. OPEN, 2)
    assert.equal("FAILURE", answers[1].name)
    assert.equal("DB", answers[2].name)
    assert.is_false(is_closed)
  end)

  it("refuses statements that are not prepared", function()
    local function prepare(sql) return plain.request(raw, "PREPARE", { sql = sql }) end
    local function use(way, id)
      local answer = plain.request(raw, way, { stmt = id })
      return answer.name == "FAILURE" and answer.message or answer.name
    end
    local first, second = prepare "SELECT 1", prepare "SELECT 2"
    assert.equal("FAILURE", prepare("nonsense").name)
    assert.equal("EMPTY", use("FINALIZE", first.stmt))
    for _, id in ipairs { first.stmt, second.stmt + 1, 5000, 4294967295 } do
      for _, way in ipairs { "EXEC", "QUERY", "FINALIZE" } do
        assert.equal("no statement with the given id", use(way, id))
      end
    end
    assert.equal("ROWS", use("QUERY", second.stmt))
    assert.equal(first.stmt, prepare("SELECT 3").stmt)
    assert.equal("ROWS", use("QUERY", first.stmt))
  end)

  -- Since 1.18.2, several threads run statements, and each keeps the result of a first step.
  it("runs each statement, also after one whose columns have too long names", function()
    local other = plain.open(server)
    local function prepare(sql) return plain.request(raw, "PREPARE", { sql = sql }).stmt end
    for round = 1, 30 do
      local star, name, inserts = prepare "SELECT * FROM t", ("x"):rep(4090), {}
      assert.equal("RESULT", plain.execute(other, "ALTER TABLE t ADD COLUMN " .. name).name)
      assert.equal("FAILURE", plain.request(raw, "QUERY", { stmt = star }).name)
      plain.request(raw, "FINALIZE", { stmt = star })
      for i = 1, 12 do inserts[i] = prepare "INSERT INTO t (a) VALUES (1)" end
      for _, id in ipairs(inserts) do
        for _ = 1, 4 do plain.request(raw, "EXEC", { stmt = id }) end
        plain.request(raw, "FINALIZE", { stmt = id })
      end
      assert.equal(48 * round, plain.query(raw, "SELECT count(*) FROM t").rows[1][1])
      assert.equal("RESULT", plain.execute(other, "ALTER TABLE t DROP COLUMN " .. name).name)
    end
    other:close()
  end)

  it("refuses a blob whose length is negative", function()
    local insert = word(0) .. text "INSERT INTO t VALUES (?)"
    refuses("", OPEN .. frame(8, insert .. "\1\4" .. ("\0"):rep(6) .. word(-1) .. ("A"):rep(64)), 2)
    assert.equal(0, plain.query(raw, "SELECT count(*) FROM t").rows[1][1])
  end)

  it("never mixes up more than 255 parameters", function()
    local sql = "INSERT INTO t SELECT count(*) FROM (VALUES " .. ("(?),"):rep(255) .. "(?))"
      .. " WHERE column1 = 7"
    local params = pack("<I4", 256) .. ("\1"):rep(256) .. ("\0"):rep(4) .. word(7):rep(256)
    local answers = plain.talk(server, OPEN .. frame(8, word(0) .. text(sql) .. params, 1), 2)
    local stored = plain.query(raw, "SELECT a FROM t").rows[1]
    if answers[2].name == "FAILURE" then
      assert.matches("1%.12", answers[2].message)
      assert.is_nil(stored)
    else
      assert.equal(256, stored[1])
    end
  end)

  it("survives random requests", function()
    math.randomseed(7)
    local types = { 0, 1, 3, 4, 5, 6, 7, 8, 9, 10, 13, 14, 15, 16, 18, 19 }
    for i = 1, 500 do
      local body = {}
      for j = 1, 8 * math.random(8) do
        body[j] = string.char(math.random(3) == 1 and math.random(0, 255) or 0)
      end
      local type, bytes = types[math.random(#types)], table.concat(body)
      if i % 2 == 0 and (type == 4 or type == 8 or type == 9) then
        bytes = word(0) .. text "SELECT ?, ?" .. bytes
      end
      plain.talk(server, OPEN .. frame(type, bytes))
      local flagged = frame(type, bytes, math.random(15) << 4 | math.random(0, 1))
      if type >= 4 and type <= 9 then plain.talk(server, OPEN .. flagged:rep(math.random(3))) end
    end
    server:assert_lives "test"
  end)

  it("applies exactly the well-formed lists among statements with random flags", function()
    math.randomseed(tonumber(os.getenv "SEED") or 7)
    local conn = server:connect { database = "test" }
    finally(function() conn:close() end)
    assert(conn:execute "CREATE TABLE listed (a NOT NULL)")
    for _ = 1, 20 do
      local bytes, applied = random_lists(200)
      assert.equal(202, #plain.talk(server, OPEN .. bytes .. frame(0, word(0)), 202))
      assert.same(applied, conn:fetchcol "SELECT a FROM listed")
      assert(conn:execute "DELETE FROM listed")
    end
  end)

  it("sends an error without the rows before it", function()
    local sql = "SELECT abs(column1) FROM (VALUES (1), (2), (-9223372036854775808))"
    local answers, _, bytes = plain.talk(server, OPEN .. frame(9, word(0) .. text(sql)), 2)
    assert.equal("integer overflow", answers[2].message)
    assert.equal(word(1) .. text "integer overflow", bytes:sub(-32))
    assert.equal(pack("<I4 I2", 4, 0), bytes:sub(-40, -35))
  end)

  it("sends all rows to a client that sends nothing any more", function()
    local sql = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 100000)"
      .. " SELECT n, 'x' FROM c"
    local answers, _, bytes = plain.talk(server, OPEN .. frame(9, word(0) .. text(sql)))
    local count = 0
    for i = 2, #answers do count = count + #answers[i].rows end
    assert.equal(100000, count)
    assert.equal(word(-1), bytes:sub(-8)) -- no more rows follow
  end)

  it("ends a long result at an INTERRUPT", function()
    assert(raw:send("QUERY_SQL", { sql = MANY }))
    assert(raw:receive())
    assert(raw:send "INTERRUPT")
    local last
    repeat last = assert(raw:receive()) until last.name == "EMPTY"
    assert.equal("ROWS", plain.query(raw, "SELECT 1").name)
  end)

  it("ends a statement that has no rows yet at an INTERRUPT", function()
    plain.begin(raw, "SELECT count(*) FROM (" .. MANY .. ")")
    assert(raw:send "INTERRUPT")
    assert.equal("FAILURE", assert(raw:receive()).name)
    assert.equal("EMPTY", assert(raw:receive()).name)
  end)

  it("completes a write whose rows are interrupted", function()
    assert.equal("RESULT", plain.execute(raw, "BEGIN").name)
    assert(raw:send("QUERY_SQL", { sql = "INSERT INTO t WITH RECURSIVE c (n) AS (SELECT 1"
      .. " UNION ALL SELECT n + 1 FROM c LIMIT 90000) SELECT n FROM c RETURNING a" }))
    assert(raw:receive())
    assert(raw:send "INTERRUPT")
    repeat until assert(raw:receive()).name == "EMPTY"
    assert.equal("RESULT", plain.execute(raw, "COMMIT").name)
    assert.equal(90000, plain.query(raw, "SELECT count(*) FROM t").rows[1][1])
  end)

  it("keeps descriptors for its own files", function()
    os.execute(("prlimit --nofile=100 --pid %d"):format(server.pid))
    local clients = {}
    for i = 1, 100 do
      clients[i] = session.connect(server.address, { timeout = watchdog.SECONDS })
    end
    assert.is_true(#clients > 10)
    for _ = 1, 1100 do -- so that a snapshot is written
      assert.equal("RESULT", plain.execute(raw, "INSERT INTO t VALUES (1)").name)
    end
    for _, client in pairs(clients) do client:close() end
    server:assert_lives "test"
  end)

  describe("whose client goes away", function()
    local function is_free()
      local other = plain.open(server)
      eventually("the lock is free", function()
        return plain.execute(other, "BEGIN IMMEDIATE").name == "RESULT"
      end)
      other:close()
    end

    for title, sql in pairs {
      ["in the middle of a result"] = MANY,
      ["before the first row"] = "SELECT count(*) FROM (" .. MANY .. ")",
      ["in a long write"] = "INSERT INTO t SELECT n FROM (" .. MANY .. ") WHERE n < 0",
      ["while rows of a write come"] = "INSERT INTO t WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL"
        .. " SELECT n + 1 FROM c LIMIT 90000) SELECT n FROM c RETURNING a",
    } do
      local has_rows = not sql:find "count" and not sql:find "< 0"

      it(title .. " keeps no lock", function()
        assert.equal("RESULT", plain.execute(raw, "BEGIN IMMEDIATE").name)
        plain.begin(raw, sql)
        if has_rows then assert(raw:receive()) end
        raw:close()
        is_free()
      end)

      it(title .. " can be stopped", function()
        plain.begin(raw, sql)
        if has_rows then assert(raw:receive()) end
        server:stop()
        assert.equal("", (select(2, server.process:output())))
        server:restart()
        server:assert_lives "test"
      end)
    end
  end)
end)
