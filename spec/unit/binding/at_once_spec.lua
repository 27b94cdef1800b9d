-- Calls on an idle connection whose statement is all there is to send. They are made in one step,
-- with the same results as others; all other calls are made in several steps.
local bare = require "spec.support.bare"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local state_of = require "dqlite.util.class".state_of
local wire = require "dqlite.wire"

local A_ROW = { fake.rows { columns = { "a", "b" }, { 1, dqlite.null } } }
local NO_ROW = { fake.rows { columns = { "a", "b" } } }
local TWO_FRAMES = {
  fake.rows { columns = { "a", "b" }, { 1, 2 }, { 3, 4 }, more = true },
  fake.rows { columns = { "a", "b" }, { 5, 6 } },
}
local CALLS = { "fetch", "fetchall", "fetchone", "fetchval", "fetchcol", "query" }

local function open(answers, opts)
  opts = opts or {}
  opts.statement_cache = opts.statement_cache or 0
  local conn, server = fake.open_scripted({ QUERY_SQL = answers }, opts)
  return conn, server
end

-- The results of each call: at first, when the session has yet to learn how to read them, and from
-- the second time on.
local function answers_of(conn, name)
  local first = { conn[name](conn, "SELECT a, b FROM t") }
  local second = { conn[name](conn, "SELECT a, b FROM t") }
  return first, second
end

describe("a call in one step", function()
  for what, answers in pairs { ["a row"] = A_ROW, ["no row"] = NO_ROW,
    ["two frames"] = TWO_FRAMES, ["a failure"] = { fake.failure(1, "no such table: t") } } do
    it("returns the same as the first call, with " .. what, function()
      for _, name in ipairs(CALLS) do
        for _, opts in ipairs { {}, { max_rows = 2 }, { max_result_bytes = 40 },
          { null = dqlite.null } } do
          local first, second = answers_of(open(answers, opts), name)
          if first[2] then first[2], second[2] = tostring(first[2]), tostring(second[2]) end
          assert.same(first, second)
        end
      end
    end)
  end

  it("leaves the connection idle", function()
    local conn = open(A_ROW)
    for _ = 1, 3 do assert.equal(1, conn:fetchval "SELECT a, b FROM t") end
    assert.is_true(state_of(conn).core:is_idle())
    conn:close()
    assert.has_error(function() conn:fetchval "SELECT a, b FROM t" end, "the connection is closed")
  end)

  it("accepts a table of parameters, and leaves options to the other path", function()
    local conn, server = open(A_ROW)
    for i = 1, 3 do assert(conn:fetchall("SELECT a, b FROM t WHERE a = ?", { i })) end
    assert.equal(3, server.sent[#server.sent].params[1])
    local list, err = conn:fetchall("SELECT a, b FROM t WHERE a = ?", { 1 },
      dqlite.options { max_result_bytes = 8 })
    assert.same({ nil, "policy" }, { list, err.kind })
    assert(conn:fetchall("SELECT a, b FROM t WHERE a = ?", { 1 }))
  end)

  it("refuses wrong parameters before anything is sent", function()
    local conn, server = open(A_ROW)
    for _ = 1, 2 do assert(conn:fetchval("SELECT a, b FROM t WHERE a = ?", 1)) end
    local before = server.bytes()
    local value, err = conn:fetchval("SELECT a, b FROM t WHERE a = ?", { 1, 2 })
    assert.same({ nil, "value" }, { value, err.kind })
    assert.has_error(function() conn:fetchval("SELECT a, b FROM t WHERE a = ?", print) end)
    assert.equal(before, server.bytes())
    assert.equal(1, conn:fetchval("SELECT a, b FROM t WHERE a = ?", 1))
  end)

  it("does not end rows that are being read", function()
    local conn = open(TWO_FRAMES)
    assert(conn:fetchval "SELECT a, b FROM t")
    local rows = conn:rows "SELECT a, b FROM t"
    rows()
    assert.equal(1, conn:fetchval "SELECT a, b FROM t")
    assert.has_error(rows)
  end)

  it("continues where a stream could not finish at once", function()
    local conn, server = open(TWO_FRAMES)
    assert(conn:fetchval "SELECT a, b FROM t")
    for _, chunk in ipairs { 1, 7, 8, 50 } do
      server.chunk = chunk
      assert.equal(3, #conn:fetchall "SELECT a, b FROM t")
    end
  end)
end)

-- ---- a single row ----

-- Runs another call of a session that gets these rows, or this frame.
local function ask(session, name, rows)
  local frame = type(rows) == "string" and rows or wire.encode("ROWS", { rows = rows })
  bare.run(session, name, "SELECT a, b FROM t")
  session:take()
  session:feed(frame)
  return core.resume(session)
end

local function row_of(session, name, rows)
  local want, row = ask(session, name, rows)
  assert.is_nil(want)
  return row
end

describe("a single row", function()
  it("is returned by name; the names are cached while they stay the same", function()
    local session = bare.open()
    local named = { columns = { "a", "b" }, { 1, dqlite.null }, { 2, 3 } }
    assert.same({ a = 1 }, row_of(session, "fetchone", named))
    local names = session:columns()
    assert.same({ a = 1 }, row_of(session, "fetchone", named))
    assert.equal(names, session:columns())
    assert.same({ a = 1, bc = 2 },
      row_of(session, "fetchone", { columns = { "a", "bc" }, { 1, 2 } }))
    assert.same({ a = 1, b = dqlite.null },
      row_of(bare.open { null = dqlite.null }, "fetchone", named))
  end)

  it("can be returned as its first value", function()
    local rows = { columns = { "a", "b" }, { dqlite.null, 7 } }
    assert.is_nil(row_of(bare.open(), "fetchval", rows))
    assert.equal(dqlite.null, row_of(bare.open { null = dqlite.null }, "fetchval", rows))
  end)

  it("is nil if there is none", function()
    local conn = open(NO_ROW, { null = dqlite.null })
    local function all(...) return { n = select("#", ...), ... } end
    for _ = 1, 2 do
      assert.same({ n = 1 }, all(conn:fetchone "SELECT a, b FROM t"))
      assert.same({ n = 1 }, all(conn:fetchval "SELECT a, b FROM t"))
    end
  end)

  it("that cannot be read ends the session", function()
    for _, name in ipairs { "fetchone", "fetchval" } do
      local frame = wire.encode("ROWS", { rows = { columns = { "a" }, { 1 } } })
      local session = bare.open()
      local lost = { core.wants.LOST, "protocol", "the server sent a row that cannot be read" }
      assert.same(lost, { ask(session, name, frame:sub(1, 24) .. "\12" .. frame:sub(26)) })
      assert.same(lost, { bare.run(session, name, "SELECT a, b FROM t") })
    end
  end)

  it("must come in an answer with rows", function()
    local session = bare.open()
    assert.same(
      { core.wants.LOST, "protocol", "the server sent a reply that does not match the request" },
      { ask(session, "fetchval", fake.result(1, 1)) })
  end)
end)
