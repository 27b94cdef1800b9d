-- The trials and checked statements of optimistic transactions (docs/internals/group-commit.md).
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local patient = require "spec.support.patient"
local plain = require "spec.faults.harmful.plain"
local state_of = require "dqlite.util.class".state_of
local wire = require "dqlite.wire"

local READS, TRIAL, CHECKED, MEMBER, CONTINUES, HAS_MORE = 0x02, 0x04, 0x08, 0x10, 0x40, 0x80
local OPEN = wire.encode("OPEN", { database = "default" })
local FAILURES = { [4] = "skipped", [1100] = "refused", [33043] = "changed" }
local GET, ADD = "SELECT a FROM t", "UPDATE t SET a = a + 1"

local function word(n) return string.char(n) .. ("\0"):rep(7) end

local function rows(a) return word(1) .. word(97) .. word(1) .. word(a) .. ("\255"):rep(8) end

-- An entry is SQL, or { sql, expected }.
local function list(flags, ...)
  local frames = { ... }
  for i, entry in ipairs(frames) do
    local sql, expected = entry[1] or entry, entry[2]
    local frame = wire.encode(sql:find "^SELECT" and "QUERY_SQL" or "EXEC_SQL",
      { sql = sql, params = { expected and dqlite.blob(expected) } })
    frames[i] = frame:sub(1, 5) .. string.char(flags + MEMBER + (expected and CHECKED or 0)
      + (i > 1 and CONTINUES or 0) + (i < #frames and HAS_MORE or 0)) .. frame:sub(7)
  end
  return table.concat(frames)
end

describe("trials on a node", function()
  local node, conn

  setup(function()
    node = cluster.start({ nodes = 1 }).nodes[1]
    conn = assert(dqlite.connect(node.address, patient()))
    assert(conn:execute "CREATE TABLE t (a)")
  end)

  before_each(function() assert(conn:script "DELETE FROM t; INSERT INTO t VALUES (1)") end)

  teardown(function()
    conn:close()
    cluster.stop_all()
  end)

  local function talk(bytes, expected)
    local names = {}
    local responses = plain.talk(node, OPEN .. bytes, 1 + select(2, expected:gsub("%S+", "")))
    for i = 2, #responses do
      local response = responses[i]
      names[i - 1] = FAILURES[response.code] or response.rows and response.rows[1][1]
        or response.name
    end
    assert.equal(expected, table.concat(names, " "))
  end

  it("are announced", function()
    assert.is_true(state_of(conn).core:runs_trials())
  end)

  it("see only their own writes, and commit nothing", function()
    local before = node:last_index()
    talk(list(TRIAL, ADD, GET):rep(2) .. list(TRIAL + READS, GET), "RESULT 2 RESULT 2 1")
    assert.equal(before, node:last_index())
  end)

  it("keep their order among writes", function()
    talk(list(TRIAL, ADD) .. list(0, ADD) .. list(TRIAL + READS, GET) .. list(0, ADD)
      .. list(TRIAL, GET), "RESULT RESULT 2 RESULT 3")
  end)

  it("fail a list whose rows, count or rowid have changed", function()
    talk(list(0, ADD, { GET, rows(1) }, ADD) .. list(TRIAL + READS, { GET, rows(2) }, GET)
      .. list(0, { ADD, word(2) }) .. list(0, { "INSERT INTO t VALUES (0)", word(3) .. word(1) })
      .. list(0, { ADD, word(0) .. word(1) }),
      "RESULT changed skipped changed skipped changed changed changed")
    talk(list(0, { GET, rows(1) }, { ADD, word(1) },
      { "INSERT INTO t VALUES (0)", word(2) .. word(1) }), "1 RESULT RESULT")
    assert.same({ 2, 0 }, conn:fetchcol(GET))
  end)

  it("that only read do not wait for the lock, or see its holder's writes", function()
    assert(conn:transaction(function()
      conn:execute(ADD)
      talk(list(TRIAL + READS, GET, GET):rep(2), "1 1 1 1")
    end))
  end)

  it("are refused if they write without the lock, or lack what they expect", function()
    talk(list(TRIAL + READS, GET) .. list(TRIAL + READS, GET, ADD) .. list(READS, GET)
      .. list(TRIAL + READS, "SELECT a FROM missing") .. list(CHECKED, ADD)
      .. list(TRIAL + READS, GET), "1 refused refused refused refused refused 1")
  end)
end)
