-- Requests while the whole cluster is down. spec/unit/pool/outage_spec.lua has the exact times.
local attempts = require "spec.support.attempts"
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local nginx_cluster = require "spec.nginx.nginx_cluster"

-- Each way to use the database is a function that returns an error text, or nil if it has worked.
local WAYS = [[
  local short = assert(dqlite.create_pool(where, { timeout = 1 }))
  local function resty(opts)
    local db = require "resty.dqlite":new()
    db:set_timeout(1000)
    assert(db:connect(opts))
    local _, err = db:query "SELECT 1"
    db:set_keepalive()
    return err
  end
  local host, port = where[1]:match "(.*):(%d+)"
  kept.ways = {
    pool = function() return select(2, short:execute "DROP TABLE IF EXISTS t") end,
    resty = function() return resty { cluster = where } end,
    ["resty, one address"] = function() return resty { host = host, port = tonumber(port) } end,
    connect = function()
      local conn, err = dqlite.connect(where, { timeout = 1 })
      if not conn then return err end
      err = select(2, conn:ping())
      conn:set_keepalive()
      return err
    end,
    session = function()
      return select(2, require "resty.dqlite.session".new { pool = short }:get("a", "b"))
    end,
    acme = function()
      return select(2, require "resty.dqlite.acme".new { pool = short }:get "a")
    end,
  }
  function kept.setting()
    return short:fetchval("SELECT 7",
      dqlite.options { max_age = 0.001, stale = 3600, timeout = 3600 })
  end]]

local ALL_WORK = [[
  for _, way in pairs(kept.ways) do
    if way() then return false end
  end
  return true]]

-- Without failing fast, each way would take 300 seconds, far beyond the watchdog.
local LAST_ERRORS = [[
  local found, threads = {}, {}
  for name, way in pairs(kept.ways) do
    threads[#threads + 1] = ngx.thread.spawn(function()
      for _ = 1, 300 do
        found[name] = tostring(way())
        assert(kept.setting() == 7)
      end
      collectgarbage()
    end)
  end
  for _, thread in ipairs(threads) do assert(ngx.thread.wait(thread)) end
  return found]]

describe("a worker whose nodes", function()
  local three, server, inside

  setup(function()
    three = cluster.start { latency = 0.05 }
    server = nginx_cluster.start_inside(three, { workers = 1 })
    inside = nginx_cluster.inside(server)
    inside "return" -- the first request has its own sockets
    inside(WAYS)
  end)
  teardown(nginx_cluster.stop_all)

  local function all_work() return inside(ALL_WORK) end

  for _, case in ipairs {
    { "refuse connections", count = 3, strike = "kill", heal = "restart" },
    { "hang", count = 3, strike = "freeze", heal = "thaw" },
    { "have no quorum", count = 2, strike = "kill", heal = "restart" },
  } do
    it(case[1] .. " fails fast with the reason, and recovers", function()
      eventually("all ways work", all_work)
      eventually("the setting is cached", function() return inside "return kept.setting()" end)
      local victims = { three:settle(), table.unpack(three:followers(), 1, case.count - 1) }
      for _, node in ipairs(victims) do node[case.strike](node) end
      for name, text in pairs(inside(LAST_ERRORS)) do
        assert.is_truthy(text:find "^no_leader: no leader was found in", name .. ": " .. text)
      end
      for _, node in ipairs(victims) do node[case.heal](node) end
      eventually("all ways work again", all_work)
    end)
  end
end)

describe("dqlite.connect in a worker", function()
  after_each(nginx_cluster.stop_all)

  it("does not wait for a single node that hangs, although it uses a pool", function()
    local one = cluster.start { nodes = 1 }
    local inside = nginx_cluster.inside(nginx_cluster.start_inside(one, { workers = 1 }))
    local function connect()
      return inside [[
        local conn, err = dqlite.connect(where[1], { timeout = 3600, connect_timeout = 0.5 })
        return conn and conn:close() and "connected" or err.kind]]
    end
    inside "return" -- the first request has its own sockets
    eventually("it connects", function() return connect() == "connected" end)
    one.nodes[1]:freeze()
    assert.equal("timeout", connect())
  end)
end)

describe("a worker that starts during an outage, with shared_dict,", function()
  after_each(nginx_cluster.stop_all)

  local POOL = [[
    kept.own = kept.own
      or assert(dqlite.create_pool(where, { shared_dict = "dqlite", timeout = 2, min_size = 0 }))
  ]]

  -- Returns the error kinds of concurrent calls, and how long they were allowed to search.
  local BURST = POOL .. [[
    local nodes, longest = kept.own.cluster, 0
    local reach, threads, kinds = nodes.reach, {}, {}
    function nodes.reach(self, settings, opens, deadline, ...)
      longest = math.max(longest, deadline - self.loop.now())
      return reach(self, settings, opens, deadline, ...)
    end
    for i = 1, 20 do threads[i] = ngx.thread.spawn(kept.own.ping, kept.own) end
    for i = 1, 20 do
      local _, _, err = ngx.thread.wait(threads[i])
      kinds[err and err.kind or "none"] = true
    end
    nodes.reach = reach
    return kinds, longest]]

  local function reload_during_and_after_outage()
    local one = cluster.start { nodes = 1 }
    local server = nginx_cluster.start_inside(one,
      { workers = 1, http = "lua_shared_dict dqlite 1m;" })
    local inside = nginx_cluster.inside(server)
    one.nodes[1]:freeze()
    inside(POOL .. "for _ = 1, 3 do kept.own:ping() end")
    server:reload()
    for _ = 1, 2 do -- the first request, and a later one
      local kinds, longest = inside(BURST)
      assert.same({ no_leader = true }, kinds)
      assert.is_true(longest <= 1, longest)
    end
    inside "kept.own:close(0)"
    server:reload()
    eventually("the old workers have ended", function() return #server:processes() == 1 end)
    one.nodes[1]:thaw()
    one:settle()
    assert.same({ none = true }, (inside(BURST)))
    assert.is_true(select(2, inside("kept.own = nil " .. BURST)) > 1)
  end

  -- A new worker has only half a second to find that the outage is over.
  it("fails fast, but not once the cluster is back", function()
    attempts.until_undisturbed(reload_during_and_after_outage)
  end)
end)
