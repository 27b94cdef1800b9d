-- An id that repeats the previous one is checked by a query, during which the connection is lost.
-- Tags: #waits
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local network = require "spec.support.fake.network"
local virtual_loop = require "spec.support.virtual_loop"

local INSERT, NOT_LEADER = "REPLACE INTO t VALUES (7)", 10250

local function execute(pool, opts) return pool:execute(INSERT, {}, opts) end

local ROUTES = {
  ["an idle connection"] = { execute },
  ["a connection that needs setup"] = { execute, setup = function() end },
  ["a pipeline"] = { function(pool, opts) return pool:pipeline({ { INSERT } }, opts)[1] end },
}

describe("a pool keeps last_insert_id in a failover", function()
  after_each(fake.verify)

  for name, route in pairs(ROUTES) do
    it("on " .. name, function()
      local world, nodes = virtual_loop.new(1), {}
      network.new(world).any = function()
        nodes[#nodes + 1] = fake.server()
        nodes[#nodes]:on(INSERT, { fake.result(7, 1) })
        return nodes[#nodes]
      end
      world:complete(function()
        local pool = assert(dqlite.create_pool(fake.ADDRESS,
          { loop = world.loop, setup = route.setup }))
        assert(execute(pool))
        local count = #nodes
        nodes[count].answers.table_list = { fake.failure(NOT_LEADER, "not leader") }
        assert.equal(7, route[1](pool).last_insert_id)
        assert.is_true(#nodes > count)
        pool:close(0)
      end)
    end)

    it("on " .. name .. ", but not beyond the call's timeout", function()
      local world, node = virtual_loop.new(1), fake.server()
      node:on(INSERT, { fake.result(7, 1) })
      network.new(world).any = function() return node end
      world:complete(function()
        local pool = assert(dqlite.create_pool(fake.ADDRESS,
          { loop = world.loop, setup = route.setup }))
        assert(execute(pool))
        node.answers.table_list = { fake.failure(NOT_LEADER, "not leader") }
        local began = world.loop.now() -- a virtual clock
        assert.same({ rows_affected = 1 }, route[1](pool, dqlite.options { timeout = 1 }))
        assert.is_true(world.loop.now() - began < 1.1)
        pool:close(0)
      end)
    end)
  end
end)
