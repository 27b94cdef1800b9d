-- Which calls share a result in a pool's cache.
local caches = require "dqlite.pool.cache"

describe("a pool's cache", function()
  it("keeps one result for each number, however close they are", function()
    local pool = {
      loop = { now = function() return 0 end },
      options = { max_cached = 100 },
      settings = { timeout = 1 },
      is_open = function() return true end,
    }
    local queries = 0
    local cache = caches.new(pool, function(_, _, _, _, params)
      queries = queries + 1
      return params[2]
    end)
    cache.checked_at, cache.version.seen = 0, 0 -- as if `data_version` had just been read
    local numbers = { 1, -1, 0.3, 0.1 + 0.2, 2 ^ 53, 2 ^ 53 - 1, 1e300, 5e-324, math.huge }
    for _ = 1, 2 do
      for _, number in ipairs(numbers) do
        assert.equal(number, cache:call("fetchval", "SELECT ?2", { 1, number }, { max_age = 1 }))
      end
    end
    assert.equal(#numbers, queries)
  end)
end)
