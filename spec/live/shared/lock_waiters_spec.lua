-- A caller that is far behind the waiters of other pools rarely asks for the lock.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"

local CROWD = live.NUMBERS .. [[INSERT INTO dqlite_dict
  SELECT 'dqlite.waiters:' || ?, n, 0, 'number', 0, ?, n FROM c]]
local NEVER, EXPIRED = 1e12, 1

live.each("a waiter for a lock", function(server)
  local pool, other

  before_each(function()
    pool = assert(dqlite.create_pool(server.address, server:options()))
    other = assert(dqlite.create_pool(server.address, server:options()))
    assert(other:lock("a", { ttl = live.FOREVER }))
    assert(other:script [[INSERT INTO dqlite_dict VALUES
      ('dqlite.turns', 'a', 0, 'number', 0, 1e12, 1); DROP TRIGGER dqlite_dict_insert]])
  end)

  after_each(function()
    pool:close(0)
    other:close(0)
  end)

  local function count_statements()
    local before = pool:stats().queries
    assert.same({ nil, "timeout" }, { pool:lock("a", { timeout = 0.9 }) })
    return pool:stats().queries - before
  end

  it("pauses for those ahead of it, and then removes its entry", function()
    assert(other:execute(CROWD, { 200, "a", NEVER }))
    assert.is_true(count_statements() <= 15)
    assert.equal(202, other:fetchval "SELECT count(*) FROM dqlite_dict")
  end)

  it("does not pause for dead waiters, nor for those of another lock", function()
    assert(other:execute(CROWD, { 200, "a", EXPIRED }))
    assert(other:execute(CROWD, { 200, "b", NEVER }))
    eventually("it polls often", function() return count_statements() > 20 end)
  end)

  it("renews the lock of its function while it pauses", function()
    assert(other:execute(CROWD, { 200, "a", NEVER }))
    assert(pool:lock("outer", function()
      eventually("it is renewed often", function() return count_statements() > 24 end)
    end, { ttl = 0.15 }))
  end)

  it("gets the lock although those ahead of it never do", function()
    assert(other:execute(CROWD, { 5000, "a", NEVER }))
    assert(other:execute [[UPDATE dqlite_dict SET expires = unixepoch() + 2
      WHERE key = 'a']])
    assert(pool:lock("a", { timeout = live.FOREVER }))
  end)
end)
