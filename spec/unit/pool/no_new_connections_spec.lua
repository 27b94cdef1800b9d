-- A pool whose connections work while new ones fail, as after a change to a firewall.
-- Tags: #waits
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local guarded = require "spec.support.fake.guarded"
local network = require "spec.support.fake.network"
local virtual_loop = require "spec.support.virtual_loop"

local TIMEOUT, READ, WRITE = 3, "SELECT 1", "DELETE FROM t"

for fault, block in pairs {
  refused = function(net) net.any = nil end,
  dropped = function(net) net.deaf[fake.ADDRESS] = true end,
} do
  describe("while new connections are " .. fault .. ", a pool", function()
    local world, net, pool

    local function with_pool(opts, scenario)
      world = virtual_loop.new(1)
      net = network.new(world)
      function net.any() return guarded(fake.server()) end
      world:complete(function()
        opts.loop, opts.timeout = world.loop, TIMEOUT
        pool = assert(dqlite.create_pool({ fake.ADDRESS }, opts))
        scenario(world.loop.sleep)
        pool:close()
      end)
    end

    -- Returns a table that gets the call's `value` or `err`.
    local function start(name, argument)
      local outcome = {}
      world:spawn(function() outcome.value, outcome.err = pool[name](pool, argument) end)
      world.loop.sleep(0.05)
      return outcome
    end

    local function always_multiplex()
      pool.multiplex_from, pool.reads.min_in_use = 0, 0
    end

    it("keeps its last one, although it has asked for an extra one", function()
      with_pool({ max_size = 2, min_size = 1 }, function(sleep)
        block(net)
        for _ = 1, 2 do start("transaction", function() sleep(1.5) end) end
        start("fetchval", READ)
        sleep(2 * TIMEOUT)
        assert.equal(1, assert(pool:fetchval(READ)))
        assert.equal(1, pool:stats().connects)
      end)
    end)

    it("sends the reads that wait for a new one on one that has become idle", function()
      with_pool({ min_size = 1 }, function(sleep)
        local held = assert(pool:acquire())
        block(net)
        always_multiplex()
        local early = start("fetchval", READ)
        held:release()
        sleep(0.1)
        assert.same({ { value = 1 }, { value = 1 } }, { early, start("fetchval", READ) })
      end)
    end)

    it("does so for shared writes too", function()
      with_pool({ max_size = 2, min_size = 1 }, function(sleep)
        local held = assert(pool:acquire())
        block(net)
        pool.writes.active_until = math.huge
        local write = start("execute", WRITE)
        held:release()
        sleep(0.2)
        assert.equal(1, assert(write.value, write.err).rows_affected)
      end)
    end)

    it("does so if the idle one that it has tried first was dead", function()
      with_pool({ min_size = 2 }, function(sleep)
        sleep(1.5)
        pool.slots.idle[2].channel.stream:cut()
        block(net)
        always_multiplex()
        local read = start("fetchval", READ)
        sleep(0.1)
        assert.same({ value = 1 }, read)
      end)
    end)

    -- The sender remembers the entry of the read for which it connects, and entries are reused.
    it("does not fail another call when the attempt of a replaced sender ends", function()
      with_pool({ max_size = 2, min_size = 1 }, function(sleep)
        local held = assert(pool:acquire())
        block(net)
        always_multiplex()
        start("fetchval", READ)
        local entry = pool.queue:newest "read"
        held:release()
        sleep(0.1)
        held = assert(pool:acquire())
        local patient = { timeout = 10 * TIMEOUT }
        local first = start("acquire", patient) -- it has that entry for a while
        start("acquire", patient) -- it will get the sender's slot
        held:release()
        sleep(0.1)
        local last = start("acquire", patient)
        assert.is_true(pool.queue:newest "slot" == entry)
        sleep(TIMEOUT + 1)
        assert.same({}, last)
        first.value:release()
      end)
    end)
  end)
end
