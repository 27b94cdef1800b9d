-- Pools under load. SCALE=10 makes the spec longer.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local scale = require "spec.support.scale"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

if subprocess.output_of "command -v wrk" == "" then
  return pending "a pool under load: wrk is not installed"
end

local REQUESTS = scale.count(20000)
local CLIENTS = 64

describe("a pool under load", function()
  local members, server, place

  setup(function()
    members, place = cluster.start { nodes = 1 }, scratch.new()
    server = nginx_cluster.start_inside(members, {
      workers = 1,
      http = [[
        keepalive_requests 100000000;
        lua_shared_dict served 1m;
        log_by_lua_block { ngx.shared.served:incr(ngx.var.uri, 1, 0) }]],
      locations = {
        ["= /read"] = [[
          local value, err = require "spec_pool":fetchval("SELECT a FROM t WHERE a = ?", 7)
          if value ~= 7 then ngx.log(ngx.ERR, tostring(err)) ngx.exit(500) end
          ngx.print "right"]],
        ["= /mixed"] = [[
          local pool = require "spec_pool"
          local value, err = pool:transaction(function(conn) return conn:fetchval "SELECT 7" end,
            { mode = "deferred" })
          if value ~= 7 then ngx.log(ngx.ERR, tostring(err)) ngx.exit(500) end
          ngx.print "right"]],
        ["= /resty"] = [[
          local db = require "resty.dqlite":new()
          assert(db:connect { cluster = require "spec_where" })
          local is_own = math.random(4) == 1
          if is_own then assert(db:query "BEGIN DEFERRED") end
          assert(assert(db:query("SELECT a FROM t WHERE a = ?", 7))[1].a == 7)
          if is_own then assert(db:query "COMMIT") end
          assert(db:set_keepalive(0))
          local conn = assert(require "dqlite".connect(require "spec_where"))
          assert(conn:fetchval "SELECT 7" == 7 and conn:set_keepalive(0, 64))
          ngx.print "right"]],
      },
      lua = { spec_pool = "return require 'dqlite'.create_pool(require 'spec_where')" },
    })
    nginx_cluster.inside(server)
      "assert(pool:script 'CREATE TABLE t (a INTEGER PRIMARY KEY); INSERT INTO t VALUES (7)')"
  end)
  teardown(function()
    local errors = server and server:errors()
    nginx_cluster.stop_all()
    if place then place:close() end
    assert.same({}, errors)
  end)

  -- Waits until so many more requests for a path have been answered.
  local function await_requests(path, count)
    local function served()
      return nginx_cluster.inside(server)(("return ngx.shared.served:get %q or 0"):format(path))
    end
    local wanted = served() + count
    repeat
      local before = served()
      eventually("requests are answered", function()
        dqlite.sleep(0.02)
        return served() > before
      end)
    until served() >= wanted
  end

  -- Starts wrk. Returns a function that stops it, and asserts that all answers were right.
  local function start_load(path, headers)
    local wrk = leashed.start(("wrk -t 1 -c %d -d 1h --timeout %.0fs %s http://%s%s"):format(
      CLIENTS, watchdog.SECONDS, headers or "", server.address, path), place:fresh "wrk")
    await_requests(path, REQUESTS / 10)
    return function()
      wrk:stop "INT"
      local text = wrk:output()
      assert.matches("%d+ requests in", text)
      assert.is_nil(text:find "Non%-2xx" or text:find "Socket errors", text)
    end
  end

  local function memory()
    local text = scratch.read(("/proc/%d/status"):format(server:workers()[1]))
    return tonumber(text:match "VmRSS:%s+(%d+)")
  end

  it("needs no more memory after many requests than after some #slow", function()
    for _, path in ipairs { "/read", "/mixed", "/resty" } do
      local stop = start_load(path)
      local before = memory()
      await_requests(path, REQUESTS / 2)
      local grown = memory() - before
      stop()
      assert.is_true(grown < 4096, ("%s: %d KiB more"):format(path, grown))
    end
  end)

  it("gives each request its answer during reloads, and old workers end", function()
    -- nginx may close an idle connection just when its client sends the next request
    local stop = start_load("/read", "-H 'Connection: close'")
    local stop_resty = start_load("/resty", "-H 'Connection: close'")
    for _ = 1, 3 do
      server:reload()
      await_requests("/resty", 2 * CLIENTS)
    end
    stop()
    stop_resty()
    eventually("old workers have ended", function() return #server:processes() == 1 end)
  end)

  it("does not starve a writer because of many readers", function()
    nginx_cluster.inside(server) [[
      local own = assert(dqlite.create_pool(where, { max_size = 4, timeout = HOUR }))
      local is_writing, threads = true, {}
      for i = 1, 100 do
        threads[i] = ngx.thread.spawn(function()
          while is_writing do assert(own:fetchval("SELECT a FROM t WHERE a = ?", 7) == 7) end
        end)
      end
      for i = 1, 50 do assert(own:execute("INSERT INTO t VALUES (?)", 100 + i)) end
      is_writing = false
      for i = 1, 100 do assert(ngx.thread.wait(threads[i])) end]]
  end)
end)
