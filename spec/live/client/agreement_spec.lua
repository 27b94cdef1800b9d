-- Every way to send a statement must give the same results on a real server, one after the other
-- on the same connection and pool. spec/support/ways.lua has the ways.
-- spec/unit/leader/agreement_spec.lua tests failures that a real server does not have on demand.
local dqlite = require "dqlite"
local live = require "spec.support.live"
local ways = require "spec.support.ways"

local null = dqlite.null

local SCHEMA = [[
  CREATE TABLE t (a INTEGER UNIQUE, b);
  CREATE TABLE u (id INTEGER PRIMARY KEY, x);
  INSERT INTO t VALUES (1, NULL), (2, 3)]]

local ROWS = { columns = { "a", "b" }, types = { "INTEGER", "NULL" }, { 1, null } }

local LOCKED = { kind = "busy", code = 5, message = "database is locked", applied = "no" }

local CASES = {
  { name = "a read", sql = "SELECT a, b FROM t WHERE a = ?", rows = ROWS },
  { name = "a read without a row", sql = "SELECT a, b FROM t WHERE a = ? + 7",
    rows = { columns = { "a", "b" } } },
  { name = "a write", sql = "UPDATE t SET b = b WHERE a = ?", writes = true,
    counts = { rows_affected = 1 } },
  { name = "an INSERT", sql = "REPLACE INTO u VALUES (5, ?)", writes = true,
    counts = { rows_affected = 1, last_insert_id = 5 } },
  { name = "RETURNING", sql = "UPDATE t SET b = b WHERE a = ? RETURNING a, b", writes = true,
    rows = ROWS, counts = { rows_affected = 1 } },
  { name = "a constraint", sql = "INSERT INTO t (a) VALUES (?)", writes = true, unknown = true,
    counts = {}, lasts = true,
    err = { kind = "constraint", code = 2067, message = "UNIQUE constraint failed: t.a" } },
  { name = "a wrong name", sql = "SELECT c FROM t WHERE a = ?", unknown = true, rows = ROWS,
    lasts = true, err = { kind = "sql", code = 1, message = "no such column: c" } },
  { name = "a lock", sql = "UPDATE t SET b = b WHERE a = ?", writes = true, locked = true,
    counts = {}, lasts = true, err = LOCKED },
  { name = "a lock before RETURNING", sql = "UPDATE t SET b = b WHERE a = ? RETURNING a, b",
    writes = true, locked = true, rows = ROWS, counts = {}, lasts = true, err = LOCKED },
}

-- Returns the same world for all places whose connections have the same options.
local function open_worlds(server)
  local worlds = {}
  return function(place)
    local key = place.opts or "usual"
    if worlds[key] then return worlds[key] end
    local opts = server:options { busy_timeout = 0.01 }
    for name, value in pairs(place.opts or {}) do opts[name] = value end
    local world = {}
    if not place.opts or not place.pooled then world.conn = server:connect(opts) end
    if not place.opts or place.pooled then
      world.pool = assert(dqlite.create_pool(server.address, opts))
    end
    worlds[key] = world
    return world
  end
end

-- A pool refuses to wait for a lock that the same coroutine holds, unless a raw session hides it.
local function execute(session, sql)
  assert(session:request("EXEC_SQL", { sql = sql }))
end

-- Runs a case in one way, while another connection holds the lock if the case says so.
local function check(way, world, case, holder)
  if not case.unknown then ways.prepare(way, world, case.sql, 1) end
  if case.locked then execute(holder, "BEGIN IMMEDIATE") end
  local ok, difference = pcall(ways.check, way, world, case.sql, 1, case)
  if case.locked then execute(holder, "ROLLBACK") end
  return not ok and tostring(difference) or difference
end

live.each("every way to send a statement", function(server)
  for _, case in ipairs(CASES) do
    it("gives the same results for " .. case.name, function()
      local other, world_of, differences = server:connect(), open_worlds(server), {}
      local holder = server:opened_session()
      assert(other:script(SCHEMA))
      case.is_old = not assert(other:features()).returning
      case.is_guarded = live.is_guarded(other)
      for _, way in ipairs(ways.of(case)) do
        local difference = check(way, world_of(way.place), case, holder)
        if difference then differences[#differences + 1] = way.name .. ": " .. difference end
      end
      assert.equal("", table.concat(differences, "\n"))
    end)
  end
end)
