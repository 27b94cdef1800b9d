-- Optimistic transactions whose requests end, or that have light threads.
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local nginx_cluster = require "spec.nginx.nginx_cluster"

local PRELUDE = [[
  local db, runs = package.loaded.db, 0
  local function run(fn)
    return db:transaction(function(tx)
      runs = runs + 1
      tx:execute("UPDATE t SET n = ?", tx:fetchval "SELECT n FROM t" + 1)
      fn()
    end, { mode = "optimistic" })
  end
]]

describe("an optimistic transaction in nginx", function()
  local server

  local function inside(code) return nginx_cluster.inside(server)(PRELUDE .. code) end

  before_each(function()
    server = nginx_cluster.start_inside(cluster.start { nodes = 1 }, { workers = 1 })
    inside [[package.loaded.db = assert(dqlite.create_pool(where, { timeout = WATCHDOG })):strict()
      package.loaded.db:script "CREATE TABLE t (n); INSERT INTO t VALUES (0)"]]
  end)
  after_each(nginx_cluster.stop_all)

  it("takes the lock if its light thread reads through the pool", function()
    assert.equal(2, inside [[
      run(function()
        ngx.thread.wait(ngx.thread.spawn(function() ngx.sleep(0.001) db:fetchval "SELECT 1" end))
      end)
      return runs]])
  end)

  it("is not affected by the calls of other requests", function()
    local sent = nginx_cluster.send_inside(server, PRELUDE .. "run(gate) return runs")
    nginx_cluster.at_gate(server, function()
      assert.equal(0, inside "return db:fetchval 'SELECT n FROM t'")
    end)
    assert.equal(1, sent.results())
  end)

  it("leaves nothing behind if its request ends", function()
    for _ = 1, 5 do
      local code = PRELUDE .. "run(function() ngx.exit(409) end)"
      nginx_cluster.send_inside(server, code).request:read()
      assert.equal(0, inside "return db:fetchval 'SELECT n FROM t'") -- reuses the coroutine
    end
    assert.is_true(inside "return db:close(HOUR)")
  end)

  it("is logged if its request ends after a write, and only then", function()
    inside [[run(function() end) pcall(run, error) collectgarbage()]]
    for _, sql in ipairs { "SELECT 1", "DELETE FROM t" } do
      nginx_cluster.send_inside(server, PRELUDE .. ([[
        db:transaction(function(tx) tx:execute(%q) ngx.exit(409) end, { mode = "optimistic" })]])
        :format(sql)).request:read()
    end
    eventually("it is logged", function()
      inside "collectgarbage()"
      return server:errors()[1]
    end)
    server:quit()
    server:await_end()
    assert.equal(1, #server:errors())
    assert.matches("its writes were rolled back .* begun in /%-/inside", server:log())
  end)
end)
