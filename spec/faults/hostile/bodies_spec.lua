-- Wrong bodies: the golden hostile frames, for every call that reads them, and impossible numbers
-- of columns.
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local hostile = require "spec.faults.hostile.hostile"
local vectors = require "spec.vectors.read"

-- ---- golden frames ----

local FIELDS = {
  OPEN = { database = "d" },
  DUMP = { database = "d" },
  CLUSTER = { format = 1 },
  PREPARE = { sql = "SELECT 1" },
  EXEC_SQL = { sql = "DELETE FROM t" },
  QUERY_SQL = { sql = "SELECT a FROM t" },
}
local WRITES = { EXEC_SQL = true, QUERY_SQL = true }

-- Those that answer a request.
local function answers(request)
  return hostile.list(function(add)
    for _, vector in ipairs(vectors.read "hostile") do
      local after = vector.after
      if vector.direction == "response" and after ~= "nothing"
        and (not request or after == request) then
        add { name = vector.name, bytes = vector.bytes, request = after, by = vector.by }
      end
    end
  end)
end

-- Leaves a script that sends the frame as the answer to the first request.
local function leave(case, raw)
  local steps = raw and {} or hostile.opened()
  steps[#steps + 1] = { "await", 1 }
  steps[#steps + 1] = { "send", case.bytes }
  -- with too many frames, the client might notice the end first
  if case.by == "codec" then steps[#steps + 1] = { "fin" } end
  hostile.script(steps)
end

-- An additional frame is noticed only by the next request.
local function unless_answered(kind, in_doubt, answer, again)
  local result, err = answer()
  if result then result, err = again() end
  hostile.ended(kind, in_doubt, result, err)
end

-- Every way to read rows.
local function iterate(...)
  local opts = ... and dqlite.options(...)
  return function(conn)
    local ok, err = pcall(function()
      for _ in conn:rows("SELECT a FROM t", {}, opts) do end -- luacheck: ignore 542
    end)
    if ok then return {} end
    return nil, err
  end
end

local READERS = {
  ["rows by position"] = iterate { arrays = true },
  ["rows in one table"] = iterate { reuse = true },
  rows = iterate(),
  ["types of each row"] = function(conn)
    return conn:query("SELECT a FROM t", dqlite.options { row_types = true })
  end,
  pipeline = function(conn)
    local results, err = conn:pipeline { { "SELECT a FROM t" } }
    if not results then return nil, err end
    return results[1]
  end,
}
for _, name in ipairs { "fetch", "fetchall", "fetchcol", "query", "execute" } do
  READERS[name] = function(conn) return conn[name](conn, "SELECT a FROM t") end
end

hostile.describe("golden hostile frames", function()
  it("end a raw session", function()
    hostile.each(answers(), function(case)
      leave(case, true)
      local raw = hostile.session()
      local function ask() return raw:request(case.request, FIELDS[case.request]) end
      local result, err = ask()
      local in_doubt = WRITES[case.request] or false
      if result and case.by == "session" then
        result, err = ask()
        in_doubt = false -- the request was never sent
      end
      hostile.ended("protocol", in_doubt, result, err)
      hostile.ended("closed", false, ask())
      raw:close()
    end)
  end)

  for name, read in pairs(READERS) do
    it("end a connection that reads them by " .. name, function()
      hostile.each(answers "QUERY_SQL", function(case)
        leave(case)
        local conn = hostile.connect()
        unless_answered("protocol", false,
          function() return read(conn) end, function() return read(conn) end)
        hostile.lost(conn)
      end)
    end)
  end

  it("end a connection that prepares", function()
    hostile.each(answers "PREPARE", function(case)
      leave(case)
      local conn = hostile.connect()
      hostile.ended("protocol", false, conn:prepare "SELECT a FROM t")
      hostile.lost(conn)
    end)
  end)

  it("end the opening of a connection", function()
    local cases = hostile.list(function(add)
      for place, request in ipairs(hostile.OPENING) do
        local valid = table.concat(hostile.opening_frames(), "", 1, place - 1)
        for _, case in ipairs(answers(request)) do
          add { name = case.name, bytes = valid .. case.bytes }
        end
      end
    end)
    hostile.each(cases, function(case)
      hostile.script { { "await", 6 }, { "send", case.bytes } }
      hostile.ended("protocol", false, hostile.try())
    end)
  end)
end)

-- ---- columns ----

local WELL = fake.rows { columns = { "a" }, { 42 } }

-- Returns a connection whose first request gets this answer, and the next one a valid one.
local function connect(bytes)
  hostile.script(hostile.opened({ "await", 1 }, { "send", bytes },
    { "await", 1 }, { "send", WELL }))
  return hostile.connect()
end

local function check_usable(conn)
  hostile.usable(conn)
  conn:close()
end

hostile.describe("columns", function()
  it("may be none", function()
    local none = fake.rows { columns = {} }
    hostile.run(function()
      for _, name in ipairs { "fetch", "fetchall", "fetchcol", "query", "execute" } do
        local conn = connect(none)
        assert.equal(0, #assert(conn[name](conn, "SELECT a FROM t")))
        check_usable(conn)
      end
      local conn = connect(none)
      assert.is_nil(conn:fetchval "SELECT a FROM t")
      check_usable(conn)
    end)
  end)

  it("may be more than any table has", function()
    local columns, row = {}, {}
    for i = 1, 8191 do columns[i], row[i] = "c" .. i, i end
    local bytes = fake.rows { columns = columns, row }
    hostile.each(hostile.list(function(add)
      for name, read in pairs(READERS) do add { name = name, read = read } end
    end), function(case)
      local conn = connect(bytes)
      assert(case.read(conn))
      check_usable(conn)
    end)
  end)
end)
