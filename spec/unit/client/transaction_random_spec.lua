-- Random transactions, and random statements that control them, on a server that sometimes rolls
-- back.
local fake = require "spec.support.fake"
local new_random = require "spec.support.random"
local outcomes = require "spec.support.outcomes"
local state_of = require "dqlite.util.class".state_of

local unpack = table.unpack or rawget(_G, "unpack")

local STOP = { fake.failure(1811, "stop") }
local BUSY = { fake.failure(5, "database is locked") }

local ENDS, ENDS_MANY = "DELETE FROM ends", "INSERT OR ROLLBACK INTO ends VALUES (?)"

local function open(version, statement_cache)
  local conn, server =
    fake.open(version, { busy_timeout = 0, statement_cache = statement_cache })
  server:on("DELETE FROM stops", STOP)
  server:on("DELETE FROM stops RETURNING a", STOP)
  server:on("DELETE FROM locked", BUSY)
  server:roll_back_on(ENDS, STOP)
  server:roll_back_on(ENDS_MANY, STOP)
  server:on("SELECT a FROM many", {
    fake.rows { columns = { "a" }, { 1 }, more = true },
    fake.rows { columns = { "a" }, { 2 } },
  })
  return conn, server
end

-- ---- transactions ----

-- If a transaction reports success, all of its writes are applied, in order; if it reports an
-- error, none is.
local Run = {}
Run.__index = Run

-- Makes a different text for each write, so that the applied writes can be identified.
function Run:text()
  self.count = self.count + 1
  return ("INSERT INTO t VALUES (%d)"):format(self.count)
end

local function write(self, conn, unit)
  local text = self:text()
  if conn:execute(text) then unit[#unit + 1] = text end
end

local STEPS = {
  write,
  write,
  function(self, conn, unit)
    local text = self:text() .. " RETURNING a"
    if conn:fetch(text) then unit[#unit + 1] = text end
  end,
  function(self, conn, unit)
    local text = self:text():gsub("%)$", " + ?)")
    if not conn:executemany(text, { { 1 }, { 2 }, { 3 } }) then return end
    for _ = 1, 3 do unit[#unit + 1] = text end
  end,
  function(self, conn, unit)
    local list = { { self:text() }, { "SELECT 1" }, { self:text() } }
    local results = outcomes(conn:pipeline(list)) or {}
    for i = 1, 3, 2 do
      if results[i] and not results[i].error then unit[#unit + 1] = list[i][1] end
    end
  end,
  function(self, conn, unit)
    local one, two = self:text(), self:text()
    if not conn:script(one .. ";" .. two) then return end
    unit[#unit + 1], unit[#unit + 2] = one, two
  end,
  function(self, conn, unit)
    local statement = conn:prepare "INSERT INTO p VALUES (?)"
    if not statement then return end
    if statement:execute(self.count) then unit[#unit + 1] = "INSERT INTO p VALUES (?)" end
    statement:close()
  end,
  function(_, conn) conn:execute "DELETE FROM stops" end,
  function(_, conn) conn:execute "DELETE FROM locked" end,
  function(_, conn) conn:execute(ENDS) end,
  function(_, conn) conn:executemany(ENDS_MANY, { { 1 } }) end,
  function(_, conn) conn:pipeline { { "SELECT 1" }, { "DELETE FROM stops" } } end,
  function(_, conn) conn:rows "SELECT a FROM many"() end,
  function(_, conn) conn:fetch "SELECT 1" end,
}

local OUTCOMES = {
  function() return true end,
  function() return true end,
  function() return true end,
  function() return nil, "no" end,
  function() error("raised", 0) end,
}

-- Runs a transaction and returns whether it was kept. If so, its writes are appended to those of
-- the surrounding transaction.
function Run:transaction(conn, around, depth)
  local unit, random = {}, self.random
  local ok, result = pcall(conn.transaction, conn, function()
    for _ = 1, random:upto(4) do
      if depth < 3 and random:upto(4) == 1 then
        self:transaction(conn, unit, depth + 1)
      else
        random:pick(STEPS)(self, conn, unit)
      end
    end
    return random:pick(OUTCOMES)()
  end, { on_error = random:upto(2) == 1 and "commit" or nil })
  if not ok or not result then return false end
  for _, text in ipairs(unit) do around[#around + 1] = text end
  return true
end

local function run(seed, version)
  local conn, server = open(version, 3)
  local self = setmetatable({ random = new_random(seed), count = 0 }, Run)
  local expected, kept = {}, 0
  for _ = 1, 6 do
    if self:transaction(conn, expected, 1) then kept = kept + 1 end
    assert.is_true(conn:is_open())
    assert.is_false(server.in_transaction, seed)
    assert.is_false(conn:in_transaction(), seed)
    assert.same(expected, server.applied, seed)
  end
  return kept
end

describe("any transaction", function()
  after_each(fake.verify)

  for _, version in ipairs { "1.11.1", "1.14", "1.18.6" } do
    it("is durable as a whole or not at all, on " .. version, function()
      local kept, seeds = 0, 60
      for seed = 1, seeds do kept = kept + run(seed * 7919, version) end
      -- the spec would prove little if nothing or everything succeeded
      assert.is_true(kept > seeds and kept < 5 * seeds, kept)
    end)
  end
end)

-- ---- statements ----

-- A method of a connection, and its arguments.
local CALLS = {
  { "execute", "BEGIN" },
  { "execute", "BEGIN IMMEDIATE" },
  { "execute", "COMMIT" },
  { "execute", "ROLLBACK" },
  { "execute", "SAVEPOINT a" },
  { "execute", "RELEASE a" },
  { "execute", "ROLLBACK TO a" },
  { "execute", "DELETE FROM t" },
  { "execute", "DELETE FROM stops" },
  { "execute", ENDS },
  { "execute", "DELETE FROM locked" },
  { "fetch", "DELETE FROM t RETURNING a" },
  { "fetch", "DELETE FROM stops RETURNING a" },
  { "executemany", "INSERT INTO t VALUES (?)", { { 1 }, { 2 } } },
  { "executemany", ENDS_MANY, { { 1 }, { 2 } } },
  { "script", "SAVEPOINT b; DELETE FROM t; RELEASE b" },
  { "script", "BEGIN; DELETE FROM stops; COMMIT" },
  { "pipeline", { { "DELETE FROM t" }, { ENDS }, { "SELECT 1" } } },
  { "transaction", function(conn)
    conn:execute "DELETE FROM t"
    conn:execute(ENDS)
    conn:fetch "DELETE FROM t RETURNING a"
  end },
  { "transaction", function(conn) conn:execute "DELETE FROM t" end },
}

describe("any sequence of statements", function()
  after_each(fake.verify)

  for _, version in ipairs { "1.11.1", "1.18.6" } do
    it("leads neither to a transaction that does not exist nor to a forgotten one, on " .. version,
      function()
        for seed = 1, 60 do
          local random, conn, server = new_random(seed), open(version)
          for step = 1, 30 do
            local call = random:pick(CALLS)
            conn[call[1]](conn, unpack(call, 2))
            local where = ("seed %d, step %d"):format(seed, step)
            local _, is_surely_open = state_of(conn).core:transaction()
            assert(conn:is_open(), where)
            assert(server.in_transaction or not is_surely_open, where)
            assert(conn:in_transaction() or not server.in_transaction, where)
          end
        end
      end)
  end
end)
