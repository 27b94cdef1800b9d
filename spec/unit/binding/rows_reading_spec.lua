-- Reading rows one by one from a frame, in C, for conn:rows.
local bare = require "spec.support.bare"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local wire = require "dqlite.wire"

local null = dqlite.null

local function frame_of(rows)
  return type(rows) == "string" and rows or wire.encode("ROWS", { rows = rows })
end

-- Runs a query with these frames as its answer, and begins to read the first one. Returns the
-- ticket for its rows.
local function stream(session, ...)
  bare.run(session, "stream", "SELECT a")
  session:take()
  for _, rows in ipairs { ... } do session:feed(frame_of(rows)) end
  local want, ticket = core.resume(session)
  assert.is_nil(want)
  session:leave(false)
  return ticket
end

local function reading(...)
  local session = bare.open()
  return session, stream(session, ...)
end

local function two_rows()
  return reading { columns = { "a", "b" }, { 1, "x" }, { null, 2.5 } }
end

-- A row, and another one whose value has a type that does not exist.
local function malformed()
  local frame = wire.encode("ROWS", { rows = { columns = { "a" }, { 1 }, { 2 } } })
  return frame:sub(1, 40) .. "\12" .. frame:sub(42)
end

local function nothing(...)
  assert.equal(0, select("#", ...))
end

-- Checks the end of a result: false once, then nothing.
local function over(next_row)
  assert.same({ false }, { next_row() })
  nothing(next_row())
end

-- Reads by position, or by name if there are columns.
local function reader(session, ticket, null_value, columns, into)
  return function()
    return session:next_row(ticket, null_value, columns, into)
  end
end

describe("a reader of rows by name", function()
  it("returns one row after the other", function()
    local session, ticket = two_rows()
    local next_row = reader(session, ticket, nil, session:columns())
    local one, two = next_row(), next_row()
    assert.same({ { a = 1, b = "x" }, { b = 2.5 } }, { one, two })
    assert.not_equal(one, two)
    over(next_row)
  end)

  it("fills the given table", function()
    local session, ticket = two_rows()
    local row = { c = 3 }
    local next_row = reader(session, ticket, nil, session:columns(), row)
    assert.equal(row, next_row())
    assert.same({ a = 1, b = "x", c = 3 }, row)
    assert.equal(row, next_row())
    assert.same({ b = 2.5, c = 3 }, row)
    over(next_row)
  end)

  it("returns the given value for NULL", function()
    local session, ticket = two_rows()
    local next_row = reader(session, ticket, null, session:columns(), {})
    next_row()
    assert.same({ a = null, b = 2.5 }, next_row())
  end)

  it("keeps the last of several columns with one name", function()
    local session, ticket = reading { columns = { "a", "a" }, { 1, 2 }, { 1, null } }
    local next_row = reader(session, ticket, nil, session:columns(), {})
    assert.same({ a = 2 }, next_row())
    assert.same({}, next_row())
  end)

  it("ignores metamethods", function()
    local session, ticket = two_rows()
    local row = setmetatable({}, { __newindex = function() error "asked" end })
    assert.equal(1, rawget(reader(session, ticket, nil, session:columns(), row)(), "a"))
  end)
end)

describe("a reader of rows by position", function()
  it("returns one row after the other", function()
    local session, ticket = two_rows()
    local next_row = reader(session, ticket, null)
    local one, two = next_row(), next_row()
    assert.same({ { 1, "x" }, { null, 2.5 } }, { one, two })
    over(next_row)
  end)

  it("fills the given table", function()
    local row, session, ticket = {}, two_rows()
    local next_row = reader(session, ticket, null, nil, row)
    assert.equal(row, next_row())
    assert.same({ 1, "x" }, row)
    assert.equal(row, next_row())
    assert.same({ null, 2.5 }, row)
    assert.equal(2, #row)
  end)

  it("may leave out NULL", function()
    local session, ticket = two_rows()
    local next_row = reader(session, ticket, nil, nil, {})
    next_row()
    assert.same({ nil, 2.5 }, next_row())
  end)
end)

describe("a reader of rows", function()
  local function two_frames()
    return reading({ columns = { "a" }, { 1 }, more = true }, { columns = { "a" }, { 2 }, { 3 } })
  end

  -- Returns the ticket for the next frame.
  local function go_on(session)
    bare.enter(session)
    local want, ticket = core.next_result(session)
    assert.is_nil(want)
    session:leave(false)
    return ticket
  end

  it("moves to the next frame on request", function()
    local session, ticket = two_frames()
    local first = reader(session, ticket, null)
    assert.same({ 1 }, first())
    nothing(first())
    nothing(first())
    local second = reader(session, go_on(session), null)
    nothing(first())
    assert.same({ 2 }, second())
    nothing(first())
    assert.same({ 3 }, second())
    over(second)
    assert.equal(0, session:outstanding())
  end)

  it("has no frame after the last one", function()
    local session, ticket = reading({ columns = { "a" }, { 1 }, more = true },
      { columns = { "a" } })
    assert.same({ 1 }, session:next_row(ticket, null))
    over(reader(session, go_on(session), null))
  end)

  it("is ended by the next call", function()
    local session, ticket = two_rows()
    bare.enter(session)
    nothing(session:next_row(ticket, null))
    session:leave(false)
    nothing(session:next_row(ticket, null))
  end)

  it("returns nothing once bytes have arrived or the session is closed", function()
    for _, act in ipairs { function(s) s:feed "x" end, function(s) s:close() end } do
      local session, ticket = two_rows()
      assert.equal(ticket, session:cursor_id())
      session:next_row(ticket, null)
      act(session)
      nothing(session:next_row(ticket, null))
      assert.is_nil(session:cursor_id())
    end
  end)
end)

describe("reading rows", function()
  it("does not change what the whole message contains", function()
    local session, ticket = reading { columns = { "a" }, { 1 }, { 2 }, { 3 } }
    assert.same({ 1 }, session:next_row(ticket, null))
    local rows = session:message().rows
    assert.same({ 2, 2, 3 }, { #rows, rows[1][1], rows[2][1] })
    assert.same({ a = 2 }, session:next_row(ticket, nil, { "a" }))
    assert.same({ 3 }, session:next_row(ticket, null))
  end)

  it("uses the session's options for values", function()
    local session = bare.open { int64 = "string-all", blobs = "wrap", dates = "raw" }
    local ticket = stream(session, { columns = { "a", "b" },
      { "x", 10 ^ 15, types = { "BLOB", "INTEGER" } }, { "x", "", types = { "BLOB", "ISO8601" } } })
    assert.same({ dqlite.blob "x", "1000000000000000" }, session:next_row(ticket, null))
    assert.same({ dqlite.blob "x", "" }, session:next_row(ticket, null))
  end)

  it("caches the last column names while they stay the same", function()
    local session = two_rows()
    local names = session:columns()
    assert.equal(names, session:columns())
    for _, columns in ipairs { { "a" }, { "a", "c" }, { "a", "b", "c" }, { "b", "a" }, { "ab" },
      { "a", "bc" } } do
      for _, each in ipairs { columns, { "a", "b" } } do
        bare.enter(session)
        session:next_row(stream(session, { columns = each }))
        local found = session:columns()
        assert.same(each, found)
        assert.not_equal(names, found)
      end
    end
    assert.same({ "a", "b" }, names)
  end)

  it("allows rows to be read while others are written", function()
    local session, ticket = two_rows()
    assert.same({ 1, "x" }, session:next_row(ticket, null))
    assert.equal(16, session:send("FINALIZE", { stmt = 1 }))
    assert.is_nil(session:send("EXEC_SQL", { sql = "a\0b" }))
    assert.same({ null, 2.5 }, session:next_row(ticket, null))
    assert.equal(1, session:outstanding())
  end)

  it("returns the encoded rows up to one that cannot be read", function()
    local session, ticket = reading(malformed())
    assert.equal(malformed():sub(25, 40), session:next_row(ticket, null, nil, nil, true))
    assert.same({ nil, "protocol", "the server sent a row that cannot be read" },
      { session:next_row(ticket, null, nil, nil, true) })
  end)

  it("ends the session at a row that cannot be read", function()
    for _, how in ipairs { { null }, { null, nil, {} }, { nil, { "a" } } } do
      local session, ticket = reading(malformed())
      assert.same({ 1 }, session:next_row(ticket, null))
      assert.same({ nil, "protocol", "the server sent a row that cannot be read" },
        { session:next_row(ticket, how[1], how[2], how[3]) })
      assert.equal("protocol", select(2, session:next()))
      nothing(session:next_row(ticket, null))
    end
  end)

  it("returns nothing if there are no rows", function()
    local session = bare.open()
    assert.has_error(function() session:columns() end)
    bare.run(session, "stream", "DELETE FROM t")
    assert.equal(0, session:pending())
    bare.run(session, "execute", "DELETE FROM t")
    bare.taken(session)
    session:feed(wire.encode("RESULT", {}))
    assert.same({ nil, { rows_affected = 0 } }, { core.resume(session) })
    session:leave(false)
    assert.has_error(function() session:columns() end)
    for ticket = 0, 2 do nothing(session:next_row(ticket, null)) end
  end)

  it("refuses a wrong ticket, and stays usable", function()
    local session, ticket = two_rows()
    for _, wrong in ipairs { 0, -1, ticket + 1, ticket + 0.5, 0 / 0, 2 ^ 40, "x", null } do
      nothing(session:next_row(wrong, null))
    end
    nothing(session:next_row())
    assert.has_error(function() session.next_row(1, 1) end)
    assert.same({ 1, "x" }, session:next_row(ticket, null, 7, 8))
    assert.same({ nil, 2.5 }, session:next_row(ticket))
  end)

  it("ends when the session is closed", function()
    local session, ticket = two_rows()
    session:close()
    assert.has_error(function() session:columns() end)
    nothing(session:next_row(ticket, null))
    assert.equal("closed", select(2, session:next()))
  end)
end)
