-- See spec/support/matrix/callers.lua. SCALE=n SEED=n runs more.
-- Tags: #concurrent
local callers = require "spec.support.matrix.callers"
local dqlite = require "dqlite"
local in_loop = require "spec.support.in_loop"
local live = require "spec.support.live"
local servers = require "spec.support.atomic.servers"

describe("forty callers", function()
  local server, cluster

  lazy_setup(function()
    server, cluster = servers.start(servers.KINDS[1])
    server.run_all = live.run_all
  end)
  lazy_teardown(function() cluster:stop() end)

  for seed = servers.FIRST_SEED, servers.LAST_SEED do
    for i, pool in ipairs(callers.POOLS) do
      it(("get what they would get alone with %s, SEED=%d"):format(pool.name, seed), function()
        callers.run(server, pool, seed * 10 + i)
      end)
    end
  end
end)

-- In nginx, other callers can run while a pool finds out whether it has a timer for its sender.
live.each("a call that shares a connection", function(server)
  it("has copied its arguments before it chooses a sender", function()
    local loop, params, opts = in_loop.hooked {}, {}, {}
    function loop.can_run_background()
      params[1], opts.timeout = "overwritten", 1e-9
      return true
    end
    local pool =
      assert(dqlite.create_pool(server.address, server:options { loop = loop, max_size = 1 }))
    finally(function() pool:close() end)
    assert(pool:execute "CREATE TABLE t (a)")
    local function while_full(call)
      local held = assert(pool:acquire())
      local task = dqlite.spawn(function()
        params[1], opts.timeout = "given", nil
        return assert(call())
      end)
      dqlite.spawn(function() held:release() end)
      return assert(task:wait())
    end
    assert.equal("given", while_full(function()
      return pool:fetchval("SELECT ?", params, dqlite.options(opts))
    end))
    while_full(function() return pool:atomic({ { "INSERT INTO t VALUES (?)", params } }, opts) end)
    assert.equal("given", pool:fetchval "SELECT a FROM t")
  end)
end)
