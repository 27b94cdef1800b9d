-- The classes in library/pool.lua repeat the fields of records that have no annotations.
-- Tags: #waits
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local network = require "spec.support.fake.network"
local records = require "dqlite.pool.call_record"
local scratch = require "spec.support.scratch"
local virtual_loop = require "spec.support.virtual_loop"

local function assert_declared(class, record)
  local declared, present = {}, {}
  local text = scratch.read "library/pool.lua" .. "\n"
  for name in text:match("@class " .. class .. "\n(.-)\n\n"):gmatch "@field ([%w_]+)" do
    declared[name] = true
  end
  for name in pairs(record) do present[name] = true end
  assert.same(present, declared)
end

describe("the type checker knows every field", function()
  it("of a call", function()
    assert_declared("dqlite.pool.Call", records.new(0, 1))
  end)

  it("of a slot, and of the entry that waits for it", function()
    local world = virtual_loop.new(1)
    network.new(world).any = function() return fake.server() end
    world:spawn(function()
      local pool = assert(dqlite.create_pool(fake.ADDRESS, { loop = world.loop, max_size = 1 }))
      assert(pool:with(function()
        world:spawn(function() pool:with(os.time) end)
        world.loop.sleep(0.001)
        assert_declared("dqlite.pool.Slot", (next(pool.slots.all)))
        assert_declared("dqlite.pool.Entry", pool.queue:oldest "slot")
        return true
      end))
      world.stopped = true
    end)
    world:run(1000)
    assert.same({}, world.errors)
    assert.is_true(world.stopped)
  end)
end)
