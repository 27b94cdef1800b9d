-- An ngx_lua whose records of coroutines the library cannot use.
local cluster = require "spec.support.cluster"
local nginx_cluster = require "spec.nginx.nginx_cluster"

describe("if waits cannot be protected,", function()
  after_each(nginx_cluster.stop_all)

  local function start(main)
    return nginx_cluster.inside(nginx_cluster.start_inside(cluster.start { nodes = 1 }, {
      workers = 1, main = main,
      http = [[init_by_lua_block { require "dqlite.core".nginx_records = function() end }]],
    }))
  end

  it("calls are refused, with advice that works", function()
    local inside, advice = start(), nil
    for _, call in ipairs {
      "pool:fetchval 'SELECT 1'", "pool:transaction(print)", "dqlite.connect(where)",
      "dqlite.create_pool(where):acquire()", "pool:lock('a', print)", "pool:watch 'SELECT 1'()",
      [[local db = require "resty.dqlite":new()
        assert(db:connect { cluster = where })
        assert(db:query "SELECT 1")]],
    } do
      local message = inside(("return raises(function() %s end)"):format(call))
      advice = assert(message:match "waits cannot be protected.*`(.*)`", message)
    end
    assert.equal(1, start(advice) "return pool:fetchval 'SELECT 1'")
  end)
end)
