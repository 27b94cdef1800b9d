-- A row above max_message_size stays so, and is therefore read only once.
local dqlite = require "dqlite"
local live = require "spec.support.live"

local LIMIT, READ = 65536, "SELECT a FROM t"
local GROW = ("UPDATE t SET a = zeroblob(%d)"):format(LIMIT + 1000)

live.each("a row above max_message_size", function(server)
  local pool, retries

  local function open(limit)
    return assert(dqlite.create_pool(server.address, server:options {
      max_message_size = limit,
      max_size = 2,
      on_event = function(event)
        if event.name == "retry" then retries = retries + 1 end
      end,
    }))
  end

  before_each(function()
    pool, retries = open(LIMIT), 0
    assert(pool:once("creates its table", function() end))
    retries = 0
    assert(pool:script "CREATE TABLE t (a); INSERT INTO t VALUES ('small')")
  end)
  after_each(function() pool:close(0) end)

  local function assert_refused(result, err)
    assert.is_falsy(result)
    assert.matches("a row of the result is larger than max_message_size", err.message)
    assert.same({ "protocol", false }, { err.kind, err.retryable })
  end

  local function read(db) return db:fetchval(READ) end

  for name, call in pairs {
    ["a read"] = function() return read(pool) end,
    ["an idempotent read"] = function()
      return pool:fetch(READ, {}, dqlite.options { idempotent = true })
    end,
    ["a cached read"] = function() return pool:fetch(READ, {}, dqlite.options { max_age = 1 }) end,
    ["a pipeline"] = function() return pool:pipeline { { READ } } end,
    ["an atomic list"] = function() return pool:atomic { { READ } } end,
    ["a transaction"] = function() return pool:transaction(read) end,
    ["once"] = function() return pool:once("request", read) end,
    ["a migration that ignores the error"] = function()
      return dqlite.migrate(pool, { { name = "reads", function(conn) read(conn) end } },
        { baseline = "none" })
    end,
    ["an iterator"] = function()
      return pool:with(function(conn) return pcall(function() conn:rows(READ)() end) end)
    end,
    ["a watch"] = function() return pcall(pool:watch(READ)) end,
  } do
    it("fails " .. name .. " without a retry", function()
      assert(pool:execute(GROW))
      assert_refused(call())
      assert.equal(0, retries)
    end)
  end

  it("is not hidden by a stale result", function()
    local opts = dqlite.options { max_age = 1, stale = 3600 }
    assert.equal("small", pool:fetchval(READ, {}, opts))
    assert(server:connect():execute(GROW))
    live.advance_clock(2)
    assert_refused(pool:fetchval(READ, {}, opts))
  end)

  it("fails none of the other reads that share its connection", function()
    assert(pool:execute(GROW))
    local jobs = {}
    for i = 1, 40 do
      jobs[i] = function()
        if i % 10 == 5 then return assert_refused(read(pool)) end
        assert.equal(i, assert(pool:fetchval("SELECT ?", i)))
      end
    end
    live.run_all(jobs)
  end)

  it("can be read as the error advises", function()
    assert(pool:execute(GROW))
    assert.equal(100, #pool:fetchval "SELECT substr(a, 1, 100) FROM t")
    pool:close(0)
    pool = open(2 * LIMIT)
    assert.equal(LIMIT + 1000, #read(pool))
  end)
end)
