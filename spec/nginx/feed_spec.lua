-- A feed in a timer.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local patient = require "spec.support.patient"

-- The lock lasts for an hour, so only its release lets another worker take over.
local START = [[
  local copy = ngx.shared.copy
  local function consume()
    assert(pool:feed("copy", { "t" }, function(changes)
      for _, change in ipairs(changes) do
        if change.op == "reset" then copy:incr("resets", 1, 0) end
        if change.key then copy:set(change.key.id, change.row and change.row.a) end
      end
      ngx.sleep(0.01)
    end, { ttl = HOUR }))
  end
  for _ = 1, 2 do assert(ngx.timer.at(0, consume)) end]]

local TOTALS = [[
  local copy, sum = ngx.shared.copy, 0
  for _, key in ipairs(copy:get_keys(0)) do sum = sum + (tonumber(key) and copy:get(key) or 0) end
  return sum, copy:get "resets"]]

describe("a feed in nginx", function()
  after_each(nginx_cluster.stop_all)

  it("passes to a new worker in a reload, which misses nothing and copies nothing again", function()
    local one = cluster.start { nodes = 1 }
    local db = assert(dqlite.create_pool(one:addresses(), patient())):strict()
    finally(function() db:close() end)
    db:script "CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES (0, 1)"
    local server = nginx_cluster.start_inside(one,
      { workers = 1, http = "lua_shared_dict copy 1m;" })
    local inside = nginx_cluster.inside(server)
    local function write()
      for i = 1, 30 do db:execute("REPLACE INTO t VALUES (?, abs(random() % 1000))", i % 20) end
      db:execute "DELETE FROM t WHERE a % 3 = 0"
    end
    inside(START)
    eventually("it has begun", function() return inside(TOTALS) == 1 end)
    for _ = 1, 3 do
      write()
      server:reload()
      inside(START)
      write()
      eventually("the copy equals the table", function()
        return inside(TOTALS) == db:fetchval "SELECT total(a) FROM t"
      end)
    end
    eventually("the old workers have exited", function() return #server:processes() == 1 end)
    assert.equal(1, select(2, inside(TOTALS)))
    assert.equal(0, db:fetchval "SELECT generation FROM dqlite_feed_meta")
    assert.same({}, server:errors())
  end)
end)
