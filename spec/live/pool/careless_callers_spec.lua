-- Success means that it happened, even for programs that check nothing (spec/support/careless.lua).
local careless = require "spec.support.careless"
local dqlite = require "dqlite"
local live = require "spec.support.live"
local proxy = require "spec.support.proxy"
local scale = require "spec.support.scale"

local FIRST_SEED = tonumber(os.getenv "SEED" or 1) * 10000

live.each("careless callers", function(server)
  local front, pool

  before_each(function()
    front = proxy.start(server.address)
    pool = assert(dqlite.create_pool(front.address,
      server:options { max_size = 1, translate = function() return front.address end }))
    assert(pool:script(careless.SCHEMA))
  end)
  after_each(function()
    pool:close()
    front:stop()
  end)

  for _, route in ipairs(careless.ROUTES) do
    it("get all their writes or none through " .. route[1], function()
      local shared = { last_mark = 0, cut = function() front:cut() end }
      for seed = FIRST_SEED, FIRST_SEED + scale.count(40) do
        local run = careless.new(shared, seed)
        run:check(run:perform(route, pool), pool)
      end
    end)
  end
end)
