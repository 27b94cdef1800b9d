-- Calls in a worker that has no timer left.
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local nginx_cluster = require "spec.nginx.nginx_cluster"

local LIMITS = "lua_max_running_timers 8; lua_max_pending_timers 32;"

-- Ends the special treatment of the first request, without starting a timer.
local FIRST = [[require "dqlite.nginx.loop".can_run_background()]]

local TAKE = {
  running = [[
    for _ = ngx.timer.running_count() + 1, 8 do
      assert(ngx.timer.at(0, function() await(function() return kept.is_over end) end))
    end
    await(function() return ngx.timer.running_count() == 8 end)]],
  pending = "while ngx.timer.at(HOUR, function() end) do end",
}

local ALL_WAYS = [[
  local INSERT, threads = "INSERT INTO t VALUES (1)", {}
  for i = 1, 20 do
    threads[i] = ngx.thread.spawn(function()
      return assert(pool:execute(INSERT)) and assert(pool:fetchval "SELECT 1")
    end)
  end
  for i = 1, 20 do assert(ngx.thread.wait(threads[i])) end
  assert(pool:transaction(function(conn) return conn:execute(INSERT) end))
  local conn = assert(dqlite.connect(where))
  assert(conn:execute(INSERT))
  assert(conn:set_keepalive())
  local db = require "resty.dqlite":new()
  assert(db:connect { cluster = where })
  assert(db:query(INSERT))
  assert(db:set_keepalive())
  assert(pool:dict "d":set("a", 1))
  assert(assert(pool:lock "l"):unlock())
  local next_rows = pool:watch("SELECT count(*) AS n FROM t", {}, { interval = 0.01 })
  local count = next_rows()[1].n
  assert(pool:execute "DELETE FROM t")
  return count - next_rows()[1].n]]

describe("a worker of nginx", function()
  local three, server, inside

  setup(function() three = cluster.start() end)
  before_each(function()
    server = nginx_cluster.start_inside(three, { workers = 1, http = LIMITS })
    inside = nginx_cluster.inside(server)
    inside [[assert(pool:script "DROP TABLE IF EXISTS t; CREATE TABLE t (a)")]]
  end)
  after_each(function()
    server:stop()
    for _, line in ipairs(server:errors()) do assert.matches("lua_max_running_timers", line) end
  end)
  teardown(nginx_cluster.stop_all)

  for kind, take in pairs(TAKE) do
    it(("serves calls while all %s timers are taken, and logs that"):format(kind), function()
      inside(take)
      for _ = 1, 2 do assert.equal(23, inside(ALL_WAYS)) end
      assert.equal(1, select(2, server:log():gsub("nginx has no free timer", "")))
    end)

    it(("opens connections after many jobs while all %s timers are taken"):format(kind), function()
      inside "assert(pool:ping())"
      inside(take)
      inside [[for _ = 1, 1100 do require "dqlite.nginx.loop".start(function() end) end]]
      assert.equal(23, inside(ALL_WAYS))
      assert.is_nil(server:log():find "nginx has no free timer")
    end)
  end

  it("serves callers that take all timers after a reload, and leaks no socket", function()
    server:reload()
    inside(FIRST)
    assert.same({ 160, true }, { inside [[
      local function count_files()
        local list = io.popen(("ls /proc/%d/fd | wc -l"):format(ngx.worker.pid()))
        return list:read "*n", list:close()
      end
      local before, done = count_files(), 0
      collectgarbage "stop"
      for _ = 1, 8 do
        ngx.timer.at(0, function()
          for _ = 1, 20 do
            assert(pool:execute "INSERT INTO t VALUES (1)")
            ngx.sleep(0.002)
          end
          done = done + 1
          ngx.sleep(HOUR)
        end)
      end
      await(function() return done == 8 end)
      return pool:fetchval "SELECT count(*) FROM t", count_files() - before < 30]] })
  end)

  it("runs a task that nginx has found no timer for", function()
    inside(TAKE.running)
    assert.is_true(inside [[
      require "dqlite.nginx.loop".start(function() kept.has_run = true end)
      await(function() return kept.has_run end)
      return true]])
  end)

  it("reuses connections again once a timer is free", function()
    inside(TAKE.running)
    inside "assert(pool:ping()) kept.is_over = true"
    eventually("a connection is reused", function()
      return inside [[
        local before = pool:stats().connects
        return pool:ping() and pool:stats().connects == before]]
    end)
  end)

  it("serves a call without timers while it shuts down", function()
    inside(TAKE.running)
    local pending = nginx_cluster.send_inside(server, [[
      gate()
      await(ngx.worker.exiting)
      kept.is_over = pool:fetchval "SELECT 7"
      return kept.is_over]])
    nginx_cluster.at_gate(server, function() server:quit() end)
    assert.equal(7, pending.results())
    server:await_end()
  end)

  it("follows a failover without timers", function()
    inside(TAKE.running)
    local leader = three:settle()
    local pending = nginx_cluster.send_inside(server, [[
      assert(pool:ping())
      gate()
      return pool:fetchval "SELECT 7"]])
    nginx_cluster.at_gate(server, function() leader:freeze() end)
    finally(function() leader:thaw() end)
    assert.equal(7, pending.results())
  end)
end)

describe("a worker with few sockets", function()
  local inside

  before_each(function()
    inside = nginx_cluster.inside(nginx_cluster.start_inside(cluster.start { nodes = 1 },
      { workers = 1, main = "worker_rlimit_nofile 128;" }))
    inside [[assert(pool:execute "CREATE TABLE t (a)")]]
  end)
  after_each(nginx_cluster.stop_all)

  it("serves resty.dqlite in as many timers as nginx runs", function()
    assert.equal(256, inside [[
      require "dqlite.nginx.loop".every_tick(function() end) -- ends the first request
      await(function() return ngx.timer.running_count() + ngx.timer.pending_count() == 0 end)
      local done = 0
      for _ = 1, 256 do
        ngx.timer.at(0, function()
          local db = require "resty.dqlite":new()
          if db:connect { cluster = where } then db:query "INSERT INTO t VALUES (1)" end
          db:set_keepalive()
          done = done + 1
        end)
      end
      await(function() return done == 256 end)
      return pool:fetchval "SELECT count(*) FROM t"]])
  end)

  it("does not blame the cluster when none is left", function()
    local err = inside [[
      local socks = {}
      repeat
        socks[#socks + 1] = ngx.socket.udp()
      until not socks[#socks]:setpeername("127.0.0.1", 9)
      socks[1]:close() -- for watching the request
      return select(2, dqlite.connect(where, { timeout = 0.5 })), #socks]]
    assert.equal("pool", err.kind)
    assert.matches("raise worker_connections", err.message)
  end)
end)
