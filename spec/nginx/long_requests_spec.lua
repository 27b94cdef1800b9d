-- nginx frees what a socket has allocated only when its request or timer ends.
local cluster = require "spec.support.cluster"
local nginx_cluster = require "spec.nginx.nginx_cluster"

local PRELUDE = [[
  local function read(conn) return conn:fetchval "SELECT 1" end
  local function work(rounds)
    for _ = 1, rounds do
      assert(pool:transaction(read, { mode = "read" }))
      assert(pool:with(read))
    end
  end
  local function in_timer(fn)
    local has_ended = false
    assert(ngx.timer.at(0, function() fn() has_ended = true end))
    await(function() return has_ended end)
  end
]]

describe("a request or timer with many transactions", function()
  local server

  local function inside(code) return nginx_cluster.inside(server)(PRELUDE .. code) end

  before_each(function()
    server = nginx_cluster.start_inside(cluster.start { nodes = 1 }, { workers = 1 })
    inside "assert(pool:execute 'CREATE TABLE t (n)')"
  end)
  after_each(nginx_cluster.stop_all)

  it("stops opening sockets for them", function()
    assert.equal(0, inside [[
      local udp, opened = ngx.socket.udp, 0
      in_timer(function()
        work(60)
        ngx.socket.udp = function() opened = opened + 1 return udp() end
        work(20)
        assert(pool:lock("a", function() end))
        ngx.socket.udp = udp
      end)
      return opened]])
  end)

  it("still has the last one rolled back if it abandons that", function()
    inside [[in_timer(function()
      work(60)
      kept.conn = assert(pool:acquire())
      assert(kept.conn:script "BEGIN; INSERT INTO t VALUES (1)")
    end)]]
    server:await_log "a transaction was abandoned"
    assert.equal(0, inside "return assert(pool:execute 'DELETE FROM t').rows_affected")
  end)

  it("is not confused with another that gets its ngx.ctx", function()
    assert.equal(5, inside [[
      local ctx = {}
      local function write()
        ngx.ctx = ctx
        pool:transaction(function(conn)
          require "dqlite.nginx.transactions".check()
          return conn:execute "INSERT INTO t VALUES (1)"
        end)
        work(60)
      end
      for _ = 1, 3 do in_timer(write) end -- nginx tends to reuse their memory
      write()
      in_timer(function()
        write()
        kept.conn = assert(pool:acquire())
        assert(kept.conn:script "BEGIN; DELETE FROM t")
      end)
      return assert(pool:execute "DELETE FROM t").rows_affected]])
  end)
end)
