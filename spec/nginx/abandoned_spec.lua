-- Transactions whose request or light thread nginx ends.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local watchdog = require "spec.support.watchdog"

local ROLLED_BACK = "transaction was abandoned, and its writes were rolled back"

-- Ways to run `work` in a transaction.
local WAYS = {
  "pool:transaction(work)",
  "pool:once(ngx.var.request_id, work)",
  "pool:with(function(conn) conn:transaction(function() conn:transaction(work) end) end)",
  "dqlite.connect(where):transaction(work)",
  "local conn = pool:acquire() local tx = conn:begin() work(conn) tx:commit()",
  "local conn = dqlite.connect(where) conn:execute 'BEGIN' work(conn) conn:execute 'COMMIT'",
  [[local db = require "resty.dqlite":new()
    db:connect { cluster = where } db:query "BEGIN" work(db) db:query "COMMIT"]],
}

-- What `work` does after its write, and how the request runs the transaction. The library cannot
-- refuse the functions in `saved`.
local ENDS = {
  ["ngx.redirect"] = { "saved.redirect '/'", "run()" },
  ["ngx.exit"] = { "ngx.exit(409)", "run()" },
  ["ngx.exec"] = { "saved.exec '/endless'", "run()" },
  ["ngx.thread.kill"] = { "has_written = true ngx.sleep(HOUR)", [[
    local thread = ngx.thread.spawn(run)
    await(function() return has_written end)
    assert(ngx.thread.kill(thread))
    ngx.sleep(HOUR)]] },
  ["a client abort"] = { "gate() ngx.sleep(HOUR)", "run()", aborts = true },
}

local function chunk(way, how)
  return ([[
    local saved = require "spec_saved"
    local function work(conn) assert(conn:query "INSERT INTO t VALUES (1)") %s end
    local function run() %s end
    %s]]):format(how[1], way, how[2])
end

local PHASES = [[
  location /access {
    access_by_lua_block {
      require "dqlite".connect(require "spec_where"):transaction(function() ngx.exit(ngx.OK) end)
    }
    content_by_lua_block { ngx.sleep(3600) }
  }
  location /replace {
    content_by_lua_block {
      require "dqlite".connect(require "spec_where"):transaction(function(conn)
        ngx.ctx = {}
        if ngx.req.is_internal() then require "dqlite.nginx.transactions".check() end
        if ngx.var.arg_leave then ngx.exec "/endless" end
        return conn:execute "INSERT INTO t VALUES (1)"
      end)
    }
  }
  location /rewritten { rewrite ^ /replace last; }
  location /both {
    access_by_lua_block {
      ngx.ctx.conn = require "dqlite".connect(require "spec_where")
      ngx.ctx.conn:begin()
    }
    content_by_lua_block { ngx.sleep(0.3) ngx.print(ngx.ctx.conn:commit()) }
  }]]

-- Runs before a chunk loads the library, also in the new Lua VM of each request.
local SAVE = [[ rewrite_by_lua_block { require "spec_saved" }]]

describe("a transaction in nginx", function()
  local one, db, server, inside

  setup(function()
    one = cluster.start { nodes = 1 }
    db = assert(dqlite.connect(one:addresses(),
      { timeout = watchdog.SECONDS, busy_timeout = watchdog.SECONDS }))
    assert(db:execute "CREATE TABLE t (a)")
  end)
  after_each(function()
    server:stop()
    assert(db:execute "DELETE FROM t")
  end)
  teardown(function()
    db:close()
    nginx_cluster.stop_all()
  end)

  local function start(http)
    server = nginx_cluster.start_inside(one, {
      workers = 1, error_log_level = "error", server = PHASES .. SAVE,
      http = "lua_check_client_abort on;" .. (http or ""),
      locations = { ["/endless"] = "ngx.sleep(3600)" },
      lua = { spec_saved = "return { exec = ngx.exec, redirect = ngx.redirect }" },
    })
    inside = nginx_cluster.inside(server)
  end

  local function count_reports()
    return select(2, server:log():gsub(ROLLED_BACK, ""))
  end

  local function assert_rolled_back(count)
    eventually("report " .. count, function() return count_reports() >= count end)
    assert.equal(0, assert(db:execute "DELETE FROM t").rows_affected)
  end

  -- Lets the worker finish its periodic work, and returns what it has logged.
  local function final_errors()
    server:quit()
    server:await_end()
    return server:errors "lua_code_cache is off"
  end

  for name, how in pairs(ENDS) do
    for _, cache in ipairs { "on", "off" } do
      it(("is rolled back and logged once after %s, code cache %s"):format(name, cache), function()
        start(("lua_code_cache %s;"):format(cache))
        for i = 1, #WAYS + 1 do -- the first way runs in the first request and in a later one
          local sent = nginx_cluster.send_inside(server, chunk(WAYS[i] or WAYS[1], how)).request
          if how.aborts then nginx_cluster.at_gate(server, function() sent:close() end) end
          assert_rolled_back(i)
          sent:close()
        end
        local logged = final_errors()
        assert.equal(#WAYS + 1, #logged, server:log())
        assert.matches("/-/inside", logged[1], 1, true)
      end)

      it(("releases a function's lock after %s, code cache %s"):format(name, cache), function()
        start(("lua_code_cache %s;"):format(cache))
        local way = "pool:lock('a', function() work(pool) end, { ttl = HOUR })"
        for i = 1, 2 do
          local sent = nginx_cluster.send_inside(server, chunk(way, how)).request
          if how.aborts then nginx_cluster.at_gate(server, function() sent:close() end) end
          eventually("the lock was taken and released", function()
            return db:fetchval "SELECT count(*) FROM t" == i
              and db:fetchval "SELECT count(*) FROM dqlite_dict" == 0
          end)
          sent:close()
        end
        assert.same({}, final_errors())
      end)
    end
  end

  -- Without a timer, the next call of any request finds that lock, and starts its release.
  for name, ending in pairs {
    ["is killed"] = "ngx.thread.kill(thread)", ["ends with its request"] = "ngx.exit(204)",
  } do
    it(("releases a function's lock even if the next call %s at once"):format(name), function()
      start()
      inside "pool:ping() while ngx.timer.at(HOUR, function() end) do end"
      for _, code in ipairs {
        "pool:lock('c', function() ngx.exit(204) end, { ttl = HOUR })",
        "thread = ngx.thread.spawn(pool.ping, pool) " .. ending,
      } do
        assert(nginx_cluster.send_inside(server, code).request:read())
      end
      assert.is_true(inside "return pool:lock('c', function() end, { timeout = WATCHDOG / 2 })")
      assert.same({}, final_errors())
    end)
  end

  it("keeps a function's lock while that function waits, even after the response", function()
    start()
    local sent = nginx_cluster.send_inside(server, [[pool:lock("b", function(lock)
      ngx.req.set_uri "/other"
      ngx.ctx = {}
      ngx.eof()
      ngx.sleep(0.3)
      pool:execute("INSERT INTO t VALUES (?)", tostring(lock:renew()))
    end)]])
    assert.equal("true", eventually("a row", function() return db:fetchval "SELECT a FROM t" end))
    sent.request:close() -- if it were collected earlier, nginx would abort the request
  end)

  it("is rolled back if its function ends the access phase", function()
    start()
    local sent = server:send { path = "/access" }
    assert_rolled_back(1)
    sent:close()
  end)

  it("survives a replaced ngx.ctx in an internal request, but not ngx.exec", function()
    start()
    server:get "/rewritten"
    inside "ngx.location.capture '/replace'"
    assert.equal(2, db:execute "DELETE FROM t".rows_affected)
    assert.same({}, server:errors())
    for i, path in ipairs { "/rewritten", "/replace" } do
      local sent = server:send { path = path .. "?leave=1" }
      assert_rolled_back(i)
      sent:close()
    end
  end)

  local KILL = [[
    local own = assert(dqlite.create_pool(where, { max_size = 1, busy_timeout = WATCHDOG }))
    local function kill_in(target)
      local thread = ngx.thread.spawn(target.transaction, target, function()
        has_begun = true
        ngx.sleep(HOUR)
      end)
      await(function() return has_begun end)
      ngx.thread.kill(thread)
    end
  ]]

  for name, before in pairs {
    ["with"] = "", ["without"] = "while ngx.timer.at(HOUR, function() end) do end",
  } do
    it(("lets the request that killed it continue, %s timers"):format(name), function()
      start()
      inside(before .. " assert(pool:ping())")
      inside(KILL .. "kill_in(own) assert(own:execute 'DELETE FROM t')")
      inside(KILL .. "local conn = own:acquire() kill_in(conn) conn:release()")
      assert.equal("closed", inside(KILL .. [[
        local conn = own:acquire()
        kill_in(conn)
        return select(2, conn:ping()).kind]]))
      final_errors()
      assert.equal(3, count_reports())
    end)

    it(("frees its slot if it is killed before BEGIN, %s timers"):format(name), function()
      start()
      inside(before .. " assert(pool:ping())")
      inside [[
        local own = assert(dqlite.create_pool(where, { max_size = 1, min_size = 0 }))
        local thread = ngx.thread.spawn(own.transaction, own, error)
        assert(own:stats().size == 1 and ngx.thread.kill(thread))
        assert(own:transaction(function() return thread end))]]
      assert.same({}, final_errors())
    end)
  end

  for _, call in ipairs {
    "own:transaction(error)", "own:with(error)", "own:acquire()", "own:pipeline { { 'SELECT 1' } }",
    "own:with(function() has_begun = true ngx.sleep(HOUR) end)",
  } do
    it("frees its slot for other requests if it is killed in " .. call, function()
      start()
      inside "assert(pool:ping())"
      assert.equal(1, inside(([[
        local own = assert(dqlite.create_pool(where, { max_size = 1, min_size = 0 }))
        local has_begun, result = %s, nil
        local thread = ngx.thread.spawn(function() %s end)
        await(function() return has_begun end)
        assert(own:stats().size == 1 and ngx.thread.kill(thread))
        ngx.timer.at(0, function() result = { own:fetchval "SELECT 1" } end)
        await(function() return result end)
        return thread and result[1] ]]):format(tostring(not call:find "has_begun"), call)))
      assert.same({}, final_errors())
    end)
  end

  it("is not logged if the application ends it", function()
    start()
    for _, way in ipairs(WAYS) do
      inside(chunk(way, { "ngx.ctx = {} ngx.sleep(0.03)", "run()" }))
    end
    inside [[
      pcall(pool.transaction, pool, error)
      for _, method in ipairs { "rollback", "close", "set_keepalive", "commit" } do
        local conn = assert(dqlite.connect(where))
        ngx.thread.wait(ngx.thread.spawn(conn.begin, conn))
        ngx.sleep(0.03)
        conn[method](conn)
      end]]
    assert.equal("true", server:get "/both".body)
    assert.same({}, final_errors())
    assert.equal(#WAYS, db:fetchval "SELECT count(*) FROM t")
  end)

  it("does not affect the connection's next user once it has ended", function()
    start()
    inside "assert(pool:ping())"
    assert.equal(1, inside [[
      local own, rows = assert(dqlite.create_pool(where, { max_size = 1, min_size = 0 })), {}
      for i = 1, 20000 do rows[i] = { i } end
      assert(own:script "BEGIN; DELETE FROM t; COMMIT")
      assert(own:executemany("INSERT INTO t VALUES (?)", rows))
      local conn, done = assert(own:acquire()), require "ngx.semaphore".new(0)
      local thread = ngx.thread.spawn(function()
        assert(conn:execute "BEGIN" and conn:execute "COMMIT")
        done:post(1)
        ngx.sleep(HOUR)
      end)
      assert(done:wait(WATCHDOG) and ngx.thread.kill(thread))
      assert(conn:executemany("INSERT INTO t VALUES (?)", rows))
      return own:stats().connects]])
    assert.same({}, final_errors())
  end)

  it("is not said to be rolled back once COMMIT was sent", function()
    start()
    for i, way in ipairs(WAYS) do
      local sent = nginx_cluster.send_inside(server, chunk(way, { "", [[
        local loop = require "dqlite.nginx.loop"
        local sample = loop.connect(where[1], loop.now() + HOUR)
        local class = getmetatable(sample)
        sample:close()
        local recv = class.recv
        function class.recv(stream, session, ...)
          if not (session:transaction() and session:in_doubt()) then
            return recv(stream, session, ...)
          end
          class.recv = recv
          ngx.exit(409)
        end
        run()]] }))
      assert.equal(409, sent.request:read().status)
      eventually("it is logged", function() return #server:errors() == i end)
    end
    for _, line in ipairs(final_errors()) do assert.matches("may or may not have been", line) end
  end)
end)
