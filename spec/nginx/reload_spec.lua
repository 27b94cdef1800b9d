-- An old worker exits after a reload, whatever its pool is doing. Nothing is committed meanwhile,
-- and all timeouts are an hour, so only the reload can end a wait.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local nginx = require "spec.support.nginx"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local uv = require "luv"

local PRELUDE = [[
  kept.db = kept.db or assert(dqlite.create_pool(where, { timeout = HOUR }))
  local db = kept.db
  local function in_timers(count, fn)
    for _ = 1, count do assert(ngx.timer.at(0, fn)) end
  end
  local function report(_, err) ngx.log(ngx.WARN, "ended with ", err.kind or err) end
  local function cached() return db:fetchval("SELECT 1", dqlite.options { max_age = 0.001 }) end
  local function watch() for _ in db:watch("SELECT 1", {}, { interval = 1 }) do end end
  local function lock() return db:lock("taken", { timeout = HOUR }) end
  local function is_listening() return db.listener and db.listener.busy_until > 0 end
  local function is_searching() return require "dqlite.leader.search".of(db.cluster) end
  local function kill_when(condition, fn)
    local thread = ngx.thread.spawn(fn)
    await(condition)
    assert(ngx.thread.kill(thread))
  end
]]

-- Each entry has the name of a state, and the code that puts the pool into it.
local STATES = {
  { "is idle", "assert(db:fetchval 'SELECT 1')" },
  { "is caching", "assert(cached()) ngx.sleep(0.01) assert(cached())" },
  { "is watching", "in_timers(2, watch) await(is_listening)" },
  -- The watch's own wait, arranged so that maintenance runs while it has the only connection.
  { "is waiting for a commit", [[
    local function listen() db.listener:wait(db.listener.generation, math.huge) end
    in_timers(1, function()
      repeat listen() until ngx.worker.exiting()
      for _ = 1, 3 do listen() end
    end)]] },
  { "is waiting for a lock", "in_timers(40, function() report(lock()) end) await(is_listening)",
    logs = "ended with timeout" },
  { "has lost a caller that was checking the cache", [[
    assert(cached()) ngx.sleep(0.01)
    kill_when(function() return db.cache.checking_since end, cached)]] },
  { "has lost a caller that was watching", "kill_when(is_listening, watch)" },
  { "has lost a caller that was waiting for a lock", "kill_when(is_listening, lock)" },
  { "has lost a caller that was closing it", [[
    assert(db:lock("free", function()
      kill_when(function() return not db:is_open() end, function() db:close() end)
    end))]] },
  { "has lost a caller that was searching for a leader", "kill_when(is_searching, cached)",
    is_down = true },
  { "is searching for a leader", [[
    in_timers(2, watch)
    in_timers(2, lock)
    in_timers(2, cached)
    in_timers(2, function() db:transaction(function() end) end)
    in_timers(2, function() db:once("id", function() end) end)
    in_timers(20, function() db:fetchval "SELECT 1" end)
    in_timers(20, function() report(db:execute "DELETE FROM dqlite_dict") end)
    await(is_searching)]], is_down = true, logs = "ended with no_leader" },
}

describe("a reload of nginx", function()
  local one, node, pool, held, server, inside

  local function await_exit()
    eventually("the old worker has exited", function() return #server:processes() == 1 end)
    assert.same({}, server:errors())
  end

  before_each(function()
    one = cluster.start { nodes = 1 }
    node, pool = one:leader(), assert(dqlite.create_pool(one:addresses()))
    held = assert(pool:lock("taken", { ttl = 3600 }))
    server = nginx_cluster.start_inside(one, { workers = 1 })
    inside = nginx_cluster.inside(server)
    -- The connections of a worker's first request do not outlive it.
    for _ = 1, 2 do inside(PRELUDE .. "assert(db:ping())") end
  end)
  after_each(function()
    pool:close(0)
    nginx_cluster.stop_all()
  end)

  for _, state in ipairs(STATES) do
    it("ends a worker whose pool " .. state[1], function()
      if state.is_down then node:kill() end
      inside(PRELUDE .. state[2])
      server:reload()
      await_exit()
      if state.logs then server:await_log(state.logs) end
    end)
  end

  it("ends a worker whose calls are retried after losing their connections", function()
    inside(PRELUDE .. [[
      local function interrupted(conn)
        await(ngx.worker.exiting)
        return conn:fetchval "SELECT 1"
      end
      in_timers(1, function() report(db:transaction(interrupted, { mode = "deferred" })) end)
      in_timers(1, function() db:once("id", interrupted) end)
      in_timers(1, function() db:execute("DELETE FROM dqlite_dict",
        dqlite.options { idempotent = true }) end)
      in_timers(1, watch)
      await(is_listening)]])
    node:kill()
    server:reload()
    await_exit()
    server:await_log "ended with no_leader"
  end)

  it("lets requests wait for a leader and a lock after timers have given up", function()
    local request = nginx_cluster.send_inside(server, PRELUDE .. [[
      local conn = assert(db:acquire()) -- with one in use, a timer sends the reads of all callers
      gate()
      local jobs = { function() assert(lock()) end, function()
        ngx.sleep(1.5) -- so that this timer is the last to give up
        in_timers(1, function() report(dqlite.create_pool(where, { timeout = HOUR }):ping()) end)
      end }
      for i = 3, 40 do jobs[i] = function() assert(db:fetchval "SELECT 1") end end
      run_all(jobs)
      conn:release()
      return true]])
    nginx_cluster.at_gate(server, function()
      node:kill()
      server:reload()
    end)
    server:await_log "ended with no_leader"
    node:restart()
    assert(held:unlock())
    assert.is_true(request.results())
    await_exit()
  end)

  it("is the only thing that limits the waits of a timer", function()
    assert.is_true(inside(PRELUDE .. [[
      local limit
      in_timers(1, function() limit = db.loop.wait_limit() end)
      await(function() return limit end)
      return limit == math.huge]]))
  end)

  it("keeps one series of metrics for each worker", function()
    local function labels_of(run, given)
      return run(("return pool:metrics(%s)"):format(given)):match "\ndqlite_pool_queries_total(%S*)"
    end
    assert.equal("", labels_of(inside, ""))
    for _ = 1, 2 do
      server:reload { workers = 2 }
      eventually("the old workers have exited", function() return #server:processes() == 2 end)
      local series = {}
      for i, pid in ipairs(server:workers()) do
        local conn = server:connection(pid)
        series[i] = labels_of(nginx_cluster.inside(server, conn), "{ app = 'a' }")
        conn:close()
      end
      table.sort(series)
      assert.same({ '{app="a",worker="0"}', '{app="a",worker="1"}' }, series)
    end
    assert.equal('{worker="own"}', labels_of(inside, "{ worker = 'own' }"))
  end)

  it("lets a timer finish its work in the old worker", function()
    inside(PRELUDE .. [[ngx.timer.at(HOUR, function()
      db:lock("free", function() db:dict "d":set("flushed", true) end)
    end)]])
    server:reload()
    await_exit()
    assert.is_true((pool:dict "d":get "flushed"))
  end)
end)

-- During a reload, init_by_lua runs in the old configuration, which nginx then frees.
describe("a pool from init_by_lua", function()
  after_each(function()
    uv.os_unsetenv "MALLOC_PERTURB_"
    nginx_cluster.stop_all()
  end)

  it("does not crash the worker after a reload", function()
    local address = cluster.start { nodes = 1 }:leader().address
    uv.os_setenv("MALLOC_PERTURB_", "165") -- overwrites freed memory
    local server = nginx.start {
      workers = 1,
      http = ("init_by_lua_block { db = require 'dqlite'.create_pool(%q) }"):format(address),
      locations = {
        ["/query"] = "ngx.print((db:fetchval 'SELECT 1'))",
        -- After this pause, `acquire` has to wake the periodic work.
        ["/acquire"] = [[
          ngx.sleep(require "dqlite.nginx.jobs".WAKE_SECONDS + 0.3)
          db:acquire():release()
          ngx.print(1)]],
      },
    }
    server:reload()
    for _, path in ipairs { "/query", "/query", "/query", "/acquire" } do
      assert.equal("1", assert(server:get(path)).body)
    end
    server:stop()
    assert.same({}, server:errors())
  end)
end)
