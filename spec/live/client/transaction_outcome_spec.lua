-- What a transaction returns if a statement has failed and its function has reacted to that.
-- spec/live/pool/fault_pairs_spec.lua has the lost connections.
-- Tags: #quick
local dqlite = require "dqlite"
local live = require "spec.support.live"
local proxy = require "spec.support.proxy"
local state_of = require "dqlite.util.class".state_of

local VIOLATE, MISSPELL = "INSERT INTO t VALUES (1)", "SELECT nobody FROM t"
local ROLL_BACK = "INSERT OR ROLLBACK INTO t VALUES (1)"
local COMMIT = { on_error = "commit" }

-- Returns a function that runs statements, and then returns an error of its own.
local function giving_up(...)
  local texts = { ... }
  return function(conn)
    for _, text in ipairs(texts) do conn:execute(text) end
    return nil, "mine"
  end
end

local function nesting(fn)
  return function(conn)
    conn:transaction(fn)
    return nil, "mine"
  end
end

live.each("the outcome of a transaction", function(server)
  local pool

  local function open(opts)
    pool = assert(dqlite.create_pool(server.address, server:options(opts)))
  end

  before_each(function()
    open { max_size = 1 }
    assert(pool:script "CREATE TABLE t (a UNIQUE); INSERT INTO t VALUES (1)")
  end)
  after_each(function() pool:close(0) end)

  local function raised_by(fn, opts)
    local ok, raised = pcall(pool.transaction, pool, fn, opts)
    assert.is_false(ok)
    return raised
  end

  it("is the function's error after a constraint violation", function()
    assert.same({ nil, "mine" }, { pool:transaction(giving_up(VIOLATE)) })
  end)

  it("is the statement's error after any other failure", function()
    live.fails("sql", pool:transaction(giving_up(MISSPELL)))
    live.fails("sql", pool:transaction(giving_up(VIOLATE, MISSPELL)))
    live.fails("sql", pool:once("id", giving_up(MISSPELL)))
    live.fails("sql", assert(pool:lock "name"):transaction(giving_up(MISSPELL)))
  end)

  it("ignores such a failure at another level, and with on_error", function()
    assert.same({ nil, "mine" }, { pool:transaction(nesting(giving_up(MISSPELL))) })
    assert.same({ nil, "mine" }, { pool:transaction(giving_up(MISSPELL), COMMIT) })
  end)

  it("is a rollback by the server, at any level", function()
    live.fails("constraint", pool:transaction(giving_up(ROLL_BACK)))
    live.fails("constraint", pool:transaction(giving_up(ROLL_BACK, "SELECT 1")))
    live.fails("constraint", pool:transaction(function(conn) return conn:execute(ROLL_BACK).x end))
    for _, next_text in ipairs { ROLL_BACK, "SELECT 1" } do
      live.fails("constraint", pool:transaction(function(conn)
        if next_text ~= ROLL_BACK then conn:execute(ROLL_BACK) end
        assert(conn:execute(next_text))
      end))
    end
    for _, fn in ipairs { giving_up(ROLL_BACK), nesting(giving_up(ROLL_BACK)) } do
      assert.matches("rolled back", live.fails("sql", pool:transaction(fn, COMMIT)).message)
    end
  end)

  it("is what the function raises, which names the failed statement if it is a string", function()
    assert.matches("attempt to index.*no such column: nobody",
      raised_by(function(conn) return conn:fetchone(MISSPELL).a end))
    local own = {}
    assert.equal(own, raised_by(function(conn) return conn:fetchone(MISSPELL) or error(own) end))
    assert.equal("constraint", dqlite.error_behind(raised_by(function(conn)
      conn:execute(MISSPELL)
      conn:strict():execute(VIOLATE)
    end)).kind)
    local _, count = raised_by(function(conn)
      error("cannot read: " .. select(2, conn:fetchone(MISSPELL)))
    end):gsub("no such column", "")
    assert.equal(1, count)
  end)

  it("is the end of the deadline, unless the function raises without having met it", function()
    local function late(fn)
      return function(conn)
        live.advance_clock(pool.settings.timeout)
        return fn(conn)
      end
    end
    live.fails("timeout", pool:transaction(late(giving_up()), COMMIT))
    live.fails("timeout", pool:transaction(function(conn)
      return conn:transaction(late(function() end)).x
    end))
    live.fails("timeout", pool:transaction(late(function(conn) return #conn:fetch "SELECT 1" end)))
    assert.equal("a bug", raised_by(late(function() error("a bug", 0) end)))
  end)

  it("is an interrupt, even after a lost connection", function()
    assert.equal("interrupted!", raised_by(function(conn)
      state_of(conn).channel:fail("closed", "injected")
      error("interrupted!", 0)
    end))
  end)

  it("is a statement's own timeout, without a retry", function()
    local runs, front = 0, proxy.start(server.address)
    finally(function() front:stop() end)
    pool:close(0)
    pool = assert(dqlite.create_pool(front.address,
      server:options { translate = function() return front.address end }))
    live.fails("timeout", pool:transaction(function(conn)
      runs = runs + 1
      front:hang_after(0)
      conn:fetchval("SELECT 1", dqlite.options { timeout = 0.01 })
      front:pass()
      return nil, "mine"
    end))
    assert.equal(1, runs)
  end)

  it("allows statements the time of the whole call, and no later user of the connection", function()
    local function check(seconds)
      return function(conn)
        assert(conn:execute("SELECT 1", dqlite.options { max_rows = 1 }))
        local began, deadline = state_of(conn).core:times()
        assert.near(seconds, deadline - began, seconds / 2)
      end
    end
    local usual, LONG = pool.settings.timeout, { timeout = 100 * pool.settings.timeout }
    assert(pool:transaction(check(LONG.timeout), LONG))
    assert(pool:once("id", check(LONG.timeout), LONG))
    pool:with(check(usual))
    assert.equal(1, pool:stats().connects)
    assert(pool:execute "DROP TABLE t")
    assert(dqlite.migrate(pool, { { name = "check", check(LONG.timeout) } },
      { timeout = LONG.timeout, baseline = "none" }))
    pool:with(check(usual))
    assert.equal(2, pool:stats().connects) -- a migration's connection is replaced
  end)
end)
