-- spec/nginx/cancellation_spec.lua tests these functions where they exist.
local core = require "dqlite.core"

describe("outside nginx, core.nginx_records", function()
  it("finds no record, and offers no function that would write to one", function()
    local child = coroutine.create(function() coroutine.yield() end)
    assert(coroutine.resume(child))
    assert.equal(0, select("#", core.nginx_records(child)))
  end)

  it("takes only a coroutine", function()
    assert.error_matches(function() core.nginx_records(1) end, "thread expected")
  end)
end)
