-- Pools under load. REQUESTS=200000 makes the spec longer.
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local scratch = require "spec.support.scratch"

local REQUESTS = tonumber(os.getenv "REQUESTS" or 20000)
local CLIENTS = 64

describe("a pool under load", function()
  local members, server, place

  setup(function()
    members, place = cluster.start { nodes = 1 }, scratch.new()
    server = nginx_cluster.start_inside(members, {
      workers = 1,
      http = "keepalive_requests 100000000;",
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

  -- Returns the number of answered requests, and whether all answers were right.
  local function load_for(path, seconds, headers)
    local wrk = leashed.start(("wrk -t 1 -c %d -d %ds --timeout 20s %s http://%s%s"):format(CLIENTS,
      seconds, headers or "", server.address, path), place:fresh "wrk")
    return function()
      eventually("wrk has ended", function() return not wrk:is_running() end, seconds + 30)
      local text = wrk:output()
      wrk:kill()
      return tonumber(text:match "(%d+) requests in"), not text:find "Non%-2xx"
        and not text:find "Socket errors", text
    end
  end

  local function memory()
    local text = scratch.read(("/proc/%d/status"):format(server:workers()[1]))
    return tonumber(text:match "VmRSS:%s+(%d+)")
  end

  it("needs no more memory after many requests than after some", function()
    for _, path in ipairs { "/read", "/mixed", "/resty" } do
      load_for(path, 1)()
      local before, count = memory(), 0
      while count < REQUESTS / 2 do
        local n, is_right, text = load_for(path, 2)()
        assert.is_true(is_right, text)
        count = count + n
      end
      local grown = memory() - before
      assert.is_true(grown < 4096, ("%s: %d KiB more after %d requests"):format(path, grown, count))
    end
  end)

  it("gives each request its answer during reloads, and old workers end", function()
    -- nginx may close an idle connection just when its client sends the next request
    local finish = load_for("/read", 4, "-H 'Connection: close'")
    local finish_resty = load_for("/resty", 4, "-H 'Connection: close'")
    for _ = 1, 3 do server:reload() end
    for _, each in ipairs { finish, finish_resty } do
      local count, is_right, text = each()
      assert.is_true(is_right and count > 0, text)
    end
    eventually("old workers have ended", function() return #server:processes() == 1 end)
  end)

  it("does not delay a writer because of many readers", function()
    local inside = nginx_cluster.inside(server)
    local most = inside [[
      local own = assert(dqlite.create_pool(where, { max_size = 4 }))
      local goes_on, most, threads = true, 0, {}
      for i = 1, 100 do
        threads[i] = ngx.thread.spawn(function()
          while goes_on do assert(own:fetchval("SELECT a FROM t WHERE a = ?", 7) == 7) end
        end)
      end
      for i = 1, 50 do
        local seconds, done, err = elapsed(function()
          return own:execute("INSERT INTO t VALUES (?)", 100 + i)
        end)
        assert(done, err)
        most = math.max(most, seconds)
      end
      goes_on = false
      for i = 1, 100 do assert(ngx.thread.wait(threads[i])) end
      return most]]
    assert.is_true(most < 0.5, most)
  end)
end)
