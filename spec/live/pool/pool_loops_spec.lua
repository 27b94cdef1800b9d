-- A pool that is made or first used in a different place than later.
-- Tags: #blocking (it starts the other loops itself)
local cqueues = require "cqueues"
local dqlite = require "dqlite"
local live = require "spec.support.live"
local selection = require "spec.support.selection"

if not selection.waits then return pending "a pool in several loops: Lua 5.1 cannot wait there" end

local function in_cqueues(fn)
  local controller = cqueues.new()
  controller:wrap(fn)
  assert(controller:loop())
end

local PLACES = {
  ["the main chunk"] = function(fn) fn() end,
  ["dqlite.run"] = dqlite.run,
  ["a controller of cqueues"] = in_cqueues,
}

live.each("a pool", function(server)
  local pool

  local function open(opts)
    pool = assert(dqlite.create_pool(server.address, server:options(opts)))
    return pool
  end
  after_each(function() pool:close(0) end)

  for first, run_first in pairs(PLACES) do
    for second, run_second in pairs(PLACES) do
      it(("works in %s, then in %s"):format(first, second), function()
        for min_size = 0, 2 do
          open { min_size = min_size }
          for _, run in ipairs { run_first, run_second, run_first } do
            run(function()
              assert.equal(1, pool:fetchval "SELECT 1")
              assert.equal(2, pool:transaction(function(conn) return conn:fetchval "SELECT 2" end))
              assert.equal(3, pool:with(function(conn) return conn:fetchval "SELECT 3" end))
            end)
          end
          pool:close(0)
        end
      end)
    end
  end

  it("serves coroutines that wait, even if it was made before their loop ran", function()
    open { max_size = 2 }
    dqlite.run(function()
      local tasks, sum = {}, 0
      for i = 1, 8 do tasks[i] = dqlite.spawn(pool.fetchval, pool, "SELECT ?", i) end
      for _, task in ipairs(tasks) do sum = sum + task:wait() end
      assert.equal(36, sum)
    end)
  end)

  it("waits for a busy node that it has reached from another loop", function()
    open { on_event = function() end } -- so that no other pool shares its cluster object
    function pool.cluster.reach(cluster)
      cluster.reach = nil
      return nil, require "dqlite.error".new { kind = "timeout", message = "no response in time" }
    end
    assert.equal(1, dqlite.run(pool.fetchval, pool, "SELECT 1"))
  end)

  it("says what to do if its connections are in use outside of the loop", function()
    local conn = assert(open():acquire())
    dqlite.run(function()
      local ok, message = pcall(pool.fetchval, pool, "SELECT 1")
      assert.is_false(ok)
      assert.matches("in use outside the current loop", message, 1, true)
    end)
    assert.equal(1, conn:fetchval "SELECT 1")
    conn:release()
    dqlite.run(function() assert.equal(1, pool:fetchval "SELECT 1") end)
  end)

  it("stays on the loop that its options name", function()
    open { loop = "blocking" }
    dqlite.run(function()
      local ok, message = pcall(pool.fetchval, pool, "SELECT 1")
      assert.is_false(ok)
      assert.matches("would freeze the running luv loop", message, 1, true)
    end)
  end)
end)
