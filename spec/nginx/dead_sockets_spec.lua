-- A socket that has failed in both directions. ngx_lua counts it among the connections of its pool
-- until the request ends, even after it was closed.
local cluster = require "spec.support.cluster"
local nginx_cluster = require "spec.nginx.nginx_cluster"

local SOON = 8 -- seconds for an election and what follows, on a busy machine

describe("a request whose connection has failed in both directions", function()
  local three, server

  setup(function()
    three = cluster.start()
    server = nginx_cluster.start_inside(three, { workers = 1 })
  end)
  teardown(nginx_cluster.stop_all)

  -- Fails while rows are read, with an acknowledging byte to send.
  local DIES = [[
    local small = dqlite.create_pool(where, { max_size = 1 })
    local rows, err, dead = 0, nil, nil
    small:with(function(conn)
      dead = conn.address
      local ok
      ok, err = pcall(function()
        for _ in conn:rows("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n "
          .. "WHERE i < 100000) SELECT i, hex(zeroblob(100)) FROM n") do
          rows = rows + 1
          if rows == 1 then
            ngx.log(ngx.WARN, "rows come from " .. dead)
            ngx.sleep(0.5)
            -- like acknowledging bytes: the first one is answered with a reset, the second one
            -- fails
            local sock = require "dqlite.util.class".state_of(conn).channel.stream.sock
            sock:send "\0"
            ngx.sleep(0.05)
            assert(not sock:send "\0")
          end
        end
      end)
    end)
    small.cluster:found(dead) -- as if its death were not known yet
    local seconds, value, failed = elapsed(function() return small:fetchval "SELECT 7" end)
    return rows, err, seconds, value, failed]]

  it("gets a new connection, even if its pool is full of dead ones", function()
    local request = nginx_cluster.send_inside(server, DIES)
    server:await_log "rows come from "
    local leader = three:leader()
    leader:kill()
    local rows, err, seconds, value, failed = request.results(20)
    assert.is_true(rows >= 1 and rows < 100000, rows)
    assert.is_truthy(err)
    assert.equal(7, value, failed and failed.text)
    assert.is_true(seconds < SOON, seconds)
  end)
end)
