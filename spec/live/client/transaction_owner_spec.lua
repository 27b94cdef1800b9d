-- A transaction belongs to the coroutine that began it (docs/transactions-and-errors.md,
-- "Transactions and coroutines"). The connections block, so that the specs decide who runs.
-- Tags: #quick #blocking
local live = require "spec.support.live"
local lsqlite3 = require "dqlite.lsqlite3"
local luasql = require "dqlite.luasql"
local raises = require "spec.support.raises"

local INSERT = "INSERT INTO t VALUES (1)"
local IS_WAITING, HAS_ENDED = "transaction: wait for it to finish", "that coroutine has ended"

local BEGINS = {
  ["begin()"] = function(conn) return conn:begin() end,
  ["a strict begin()"] = function(conn) return conn:strict():begin() end,
  ["BEGIN"] = function(conn) return conn:execute "BEGIN" end,
  ["SAVEPOINT"] = function(conn) return conn:execute "SAVEPOINT s" end,
  ["a script"] = function(conn) return conn:script "BEGIN; COMMIT; BEGIN IMMEDIATE" end,
}

local function insert(conn) return conn:execute(INSERT) end

-- Each inserts one row.
local WRITES = {
  insert,
  function(conn) return conn:strict():execute(INSERT) end,
  function(_, prepared) return prepared:execute() end,
  function(conn) return conn:executemany("INSERT INTO t VALUES (?)", { { 1 } }) end,
  function(conn) return conn:pipeline { { INSERT } } end,
  function(conn) return conn:atomic { { INSERT } } end,
  function(conn) return conn:script(INSERT) end,
  function(conn) return conn:transaction(insert) end,
}

local OTHERS = {
  function(conn) return conn:fetchval "SELECT count(*) FROM t" end,
  function(conn) return conn:rows "SELECT a FROM t" end,
  function(conn) return conn:execute "SAVEPOINT other" end,
  function(conn) return conn:execute "ROLLBACK TO s" end,
  function(conn) return conn:script("COMMIT; " .. INSERT) end,
  function(conn) return conn:begin() end,
}

-- Runs a function in a new coroutine until it yields or ends.
local function start(fn)
  local thread = coroutine.create(fn)
  assert(coroutine.resume(thread))
  return thread
end

live.each("a transaction", function(server)
  local conn, prepared

  before_each(function()
    conn = server:connect()
    assert(conn:execute "CREATE TABLE t (a)")
    prepared = assert(conn:prepare(INSERT))
  end)

  local function write_all()
    for _, write in ipairs(WRITES) do assert(write(conn, prepared)) end
  end

  local function refuses_all(message)
    for _, list in ipairs { WRITES, OTHERS } do
      for _, call in ipairs(list) do raises(message, function() call(conn, prepared) end) end
    end
  end

  local function count() return conn:fetchval "SELECT count(*) FROM t" end

  for name, begin in pairs(BEGINS) do
    it(("from %s refuses the statements of other coroutines"):format(name), function()
      local owner = start(function()
        assert(begin(conn))
        assert(insert(conn))
        coroutine.yield()
        write_all()
      end)
      refuses_all(IS_WAITING)
      start(function() refuses_all(IS_WAITING) end)
      assert(coroutine.resume(owner))
      refuses_all(HAS_ENDED)
      assert(conn:execute "COMMIT")
      assert.equal(1 + #WRITES, count())
    end)

    it(("from %s serves a coroutine that its owner resumes, but only then"):format(name), function()
      local generator
      local function generate()
        write_all()
        coroutine.yield()
        raises(HAS_ENDED, function() insert(conn) end)
      end
      start(function()
        assert(begin(conn))
        generator = start(generate)
      end)
      assert(coroutine.resume(generator))
      assert(conn:commit())
      assert.equal(#WRITES, count())
    end)

    it(("from %s in the main program serves its coroutines"):format(name), function()
      assert(begin(conn))
      start(write_all)
      assert(conn:commit())
      assert.equal(#WRITES, count())
    end)
  end

  it("can be ended by anyone, after which the connection serves everyone", function()
    local handle
    local ends = {
      function() return handle:commit() end,
      function() return conn:commit() end,
      function() return conn:script "END;" end,
      function() return handle:rollback() end,
      function() return conn:rollback() end,
      function() return conn:execute "ROLLBACK" end,
    }
    for _, finish in ipairs(ends) do
      start(function()
        handle = assert(conn:begin())
        assert(insert(conn))
        coroutine.yield()
      end)
      assert(finish())
      assert(insert(conn))
    end
    assert.equal(3 + #ends, count())
  end)

  it("that has ended leaves the next one to its own coroutine", function()
    local first = start(function()
      assert(conn:execute "BEGIN")
      assert(conn:execute "COMMIT")
      coroutine.yield()
      raises(HAS_ENDED, function() insert(conn) end)
      assert(conn:rollback())
    end)
    start(function() assert(conn:execute "BEGIN") end)
    assert(coroutine.resume(first))
  end)

  it("does not pass to a new coroutine once its own is garbage", function()
    start(function() assert(conn:execute "BEGIN") end)
    for _ = 1, 20 do
      collectgarbage()
      start(function() raises(HAS_ENDED, function() insert(conn) end) end)
    end
  end)

  it("that has ended does not keep its coroutine from being collected", function()
    local threads = setmetatable({}, { __mode = "v" })
    start(function() threads[1] = start(function() assert(conn:script "BEGIN; COMMIT") end) end)
    collectgarbage()
    collectgarbage()
    assert.is_nil(threads[1])
  end)

  it("of LuaSQL belongs to the caller of setautocommit or commit, not to its generator", function()
    local manual = assert(luasql.dqlite():connect(server.address, server:options()))
    finally(function() manual:close() end)
    assert(manual:setautocommit(false))
    for i = 1, 2 do
      start(function() assert(manual:execute(INSERT)) end)
      assert(manual:execute(INSERT) and manual:commit())
      assert.equal(2 * i, count())
    end
    start(function() assert(manual:setautocommit(false)) end)
    assert(manual:execute(INSERT) and manual:execute(INSERT))
  end)

  it("of LuaSQL or lsqlite3 refuses other coroutines too", function()
    local manual = assert(luasql.dqlite():connect(server.address, server:options()))
    lsqlite3.configure(server.address, server:options())
    local db = assert(lsqlite3.open(conn.database))
    finally(function() return manual:close(), db:close() end)
    start(function()
      assert(manual:setautocommit(false))
      assert(manual:execute(INSERT))
      assert.equal(lsqlite3.OK, db:exec "BEGIN DEFERRED")
    end)
    raises(HAS_ENDED, function() manual:execute(INSERT) end)
    raises(HAS_ENDED, function() db:exec(INSERT) end)
    assert(manual:execute "COMMIT")
    assert.equal(lsqlite3.OK, db:exec "ROLLBACK")
    assert.equal(lsqlite3.OK, db:exec(INSERT))
    assert.equal(2, count())
  end)
end)
