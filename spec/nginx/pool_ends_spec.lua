-- Requests that end while they use a pool, and workers that lack time or timers.
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local proxy = require "spec.support.proxy"

describe("a pool in a worker of nginx", function()
  local one, server, inside

  setup(function() one = cluster.start { nodes = 1, cuttable = true } end)
  after_each(function()
    local errors = server and server:errors "a transaction was abandoned" or {}
    if server then server:stop() end
    assert.same({}, errors)
  end)
  teardown(nginx_cluster.stop_all)

  local function start(http)
    server = nginx_cluster.start_inside(one, { workers = 1, http = http })
    inside = nginx_cluster.inside(server)
    inside [[assert(pool:script "DROP TABLE IF EXISTS t; CREATE TABLE t (a)")]]
  end

  it("can have more connections than nginx has timers", function()
    start "lua_max_running_timers 4;"
    assert.equal(12, inside [[
      local own, conns = assert(dqlite.create_pool(where, { max_size = 12 })), {}
      for i = 1, 12 do
        conns[i] = assert(own:acquire())
        assert(conns[i]:ping())
      end
      local size = own:stats().size
      for i = 1, 12 do conns[i]:release() end
      return size]])
  end)

  it("frees the slot of a discarded call before a new caller waits behind others", function()
    start()
    assert.same({ 1, true, true }, { inside [[
      local own = assert(dqlite.create_pool(where, { max_size = 1, timeout = WATCHDOG }))
      require "dqlite.core".IDLE_CHECK_SECONDS = HOUR -- so that `first` sends at once
      assert(own:ping())
      local first = ngx.thread.spawn(own.ping, own)
      local second = ngx.thread.spawn(own.ping, own)
      next(own.slots.all).channel.stream:interrupt "as if its response had arrived"
      assert(ngx.thread.kill(first))
      own.queue.scan_at = 0
      local third = ngx.thread.spawn(own.ping, own)
      return own:stats().closes, select(2, ngx.thread.wait(second)),
        (select(2, ngx.thread.wait(third)))]] })
  end)

  it("passes on a slot at once if its new holder is discarded before it resumes", function()
    start()
    assert.same({ 1, 1, 1 }, { inside [[
      local own = assert(dqlite.create_pool(where, { max_size = 1 }))
      local conn = assert(own:acquire())
      local waiter = ngx.thread.spawn(own.acquire, own)
      conn:release()
      own.slots:reclaim()
      local granted = own:stats().connecting
      assert(ngx.thread.kill(waiter))
      own.slots:reclaim()
      return granted, own:stats().idle, own:stats().connects]] })
  end)

  -- After the first block, an answer has arrived and its request could continue. Before it does,
  -- the second block keeps the worker busy, and then the pool looks for abandoned connections.
  it("takes no connection from a request that a busy worker has not resumed yet", function()
    start()
    inside [[
      function kept.block(seconds)
        ngx.sleep(seconds)
        require "dqlite.core".sleep(1.2)
      end
      kept.own = assert(dqlite.create_pool(where, { max_size = 1 }))
      assert(kept.own:execute "INSERT INTO t VALUES (7)")]]
    one.nodes[1].proxy:delay(0.05)
    local results = { nginx_cluster.send_inside(server, [[
      local spawn, own, results = ngx.thread.spawn, kept.own, {}
      -- The pool would also close a connection on which a second read or a ping is late.
      function own.reads.next_check(_, _, now) return now + 0.02 end
      own.reads.ping_at = math.huge
      local before = own:stats().connects
      local function ask(conn) return conn:fetchval "SELECT a FROM t" end
      local threads = {
        spawn(ask, own), -- waits for its answer
        spawn(ask, own), -- waits for a connection
        spawn(function() -- during `with`, the reads would get extra connections
          local conn = assert(own:acquire())
          local value, err = ask(conn)
          conn:release()
          return value, err
        end),
        spawn(kept.block, 0.02), spawn(kept.block, 0.04),
      }
      for i = 1, 3 do results[i] = { select(2, ngx.thread.wait(threads[i])) } end
      local stats = own:stats()
      return results, stats.connects - before, stats.size, stats.retries]]).results() }
    one.nodes[1].proxy:pass()
    assert.same({ { { 7 }, { 7 }, { 7 } }, 0, 1, 0 }, results)
  end)

  -- As long as timers are due, nginx runs them and resumes nobody who was woken. With this many
  -- waiters, the first one has no timer of its own in that time.
  it("takes no slot from a request that timers keep from being resumed", function()
    start()
    assert.same({ 1, 1 }, { inside [[
      local own = assert(dqlite.create_pool(where, { max_size = 1, timeout = WATCHDOG }))
      local conn, threads, users, most = assert(own:acquire()), {}, 0, 0
      local function use()
        users = users + 1
        most = math.max(most, users)
        ngx.sleep(0.002)
        users = users - 1
      end
      local function keep_busy()
        for _ = 1, 40 do
          ngx.sleep(0.001)
          conn:release()
          os.execute "sleep 0.02"
          ngx.update_time()
        end
      end
      for i = 1, 80 do threads[i] = ngx.thread.spawn(own.with, own, use) end
      ngx.sleep(0.1)
      for i = 81, 82 do threads[i] = ngx.thread.spawn(keep_busy) end
      for _, thread in ipairs(threads) do assert(ngx.thread.wait(thread)) end
      return most, own:stats().connects]] })
  end)

  it("can be closed in a filter of a request that has a connection", function()
    start "header_filter_by_lua_block { if ngx.ctx.pool then ngx.ctx.pool:close(0) end }"
    assert.is_true(inside [[
      ngx.ctx.pool = assert(dqlite.create_pool(where))
      kept.conn = assert(ngx.ctx.pool:acquire())
      return true]])
  end)

  it("lends no connection to a request whose end it could not notice", function()
    server = nginx_cluster.start_inside(one, { workers = 1, main = "worker_rlimit_nofile 100;" })
    inside = nginx_cluster.inside(server)
    inside [[assert(pool:script "DROP TABLE IF EXISTS t; CREATE TABLE t (a)")]]
    inside "assert(pool:execute 'INSERT INTO t VALUES (1)')"
    local err = inside [[
      local socks = {}
      repeat
        socks[#socks + 1] = ngx.socket.udp()
      until not socks[#socks]:setpeername("127.0.0.1", 9)
      local conn, err = pool:acquire()
      if conn then conn:begin() end
      return err]]
    assert.equal("pool", err.kind)
    assert.matches("worker_rlimit_nofile", err.message)
    assert.equal(1, inside "return assert(pool:execute 'INSERT INTO t VALUES (2)').rows_affected")
    server:stop()
    server = nil -- it has logged that there are no descriptors
  end)

  -- The connections of a worker's first request end with it, and the pool notices later.
  it("takes back what it lends after the first request of a worker", function()
    server = nginx_cluster.start_inside(one, { workers = 1 })
    inside = nginx_cluster.inside(server)
    inside [[
      local threads, users = {}, 0
      local function use()
        users = users + 1
        await(function() return users == 3 end)
      end
      for i = 1, 3 do threads[i] = ngx.thread.spawn(pool.with, pool, use) end
      for i = 1, 3 do ngx.thread.wait(threads[i]) end
      assert(pool:stats().idle == 3)]]
    inside [[assert(pool:script "DROP TABLE IF EXISTS t; CREATE TABLE t (a)") ngx.sleep(0.6)]]
    inside [[
      for i = 1, 3 do kept[i] = assert(pool:acquire()) end
      assert(kept[3]:begin())]]
    inside "assert(pool:execute 'INSERT INTO t VALUES (2)')"
    eventually("all connections are free", function()
      return inside "return pool:stats().in_use" == 0
    end)
  end)

  -- The third request looks for abandoned connections when the first one has ended, and the second
  -- one has not been resumed yet: nginx runs the timers that are due before it resumes anybody.
  it("takes no slot from a request that got it from the first request of a worker", function()
    server = nginx_cluster.start_inside(one, { workers = 1 })
    inside = nginx_cluster.inside(server)
    local first = nginx_cluster.send_inside(server, [[
      kept.own, kept.order = assert(dqlite.create_pool(where, { max_size = 1 })), {}
      function kept.use(name)
        assert(kept.own:with(function(conn)
          table.insert(kept.order, name)
          return conn:ping()
        end))
        return kept.own:stats().size
      end
      kept.conn = assert(kept.own:acquire())
      repeat ngx.sleep(0.001) until kept.is_third_ready and kept.own:stats().waiting == 1
      local till = os.clock() + 0.02
      while os.clock() < till do end
      ngx.update_time()
      kept.conn:release()
      kept.is_released = true
      ngx.exit(444)]])
    eventually("the first has the connection", function()
      return inside "return kept.conn ~= nil"
    end)
    local second = nginx_cluster.send_inside(server, "return kept.use 'second'")
    local third = nginx_cluster.send_inside(server, [[
      kept.is_third_ready = true
      repeat ngx.sleep(0.001) until kept.is_released
      return kept.use "third"]])
    first.request:read()
    assert.same({ 1, 1 }, { second.results(), (third.results()) })
    assert.same({ { "second", "third" }, 2 },
      { inside "return kept.order, kept.own:stats().connects" })
  end)

  -- An idle connection is checked with the help of a timer.
  it("does not hold up calls if nginx has no timer left", function()
    start "lua_max_running_timers 1;"
    inside [[
      kept.own = assert(dqlite.create_pool(where, { max_size = 1, timeout = HOUR }))
      assert(kept.own:ping())]]
    local connects = inside [[
      for _ = 1, 8 do
        ngx.sleep(0.02)
        assert(kept.own:ping())
      end
      return kept.own:stats().connects]]
    server:stop()
    server = nil -- it has logged that there are no timers
    assert.equal(1, connects)
  end)

  it("closes a connection that is made after its request has ended", function()
    start()
    local front = proxy.start(one.nodes[1].address) -- which the worker's pool does not know
    finally(function() front:stop() end)
    front:vanish()
    nginx_cluster.send_inside(server, ([[
      local loop = require "dqlite.nginx.primitives"
      kept.address, kept.connect = %q, loop.connect -- locals would not survive ngx.exit
      function loop.connect(to, ...)
        kept.is_connecting = kept.is_connecting or to == kept.address
        return kept.connect(to, ...)
      end
      assert(require "dqlite.nginx.loop".can_run_background())
      ngx.thread.spawn(function()
        require "dqlite.nginx.loop".connect(kept.address, require "dqlite.core".now() + HOUR)
      end)
      ngx.exit(204)]]):format(front.address)).request:read()
    -- `accept` replaces the listener, and a first SYN at that moment would be refused.
    inside "await(function() return kept.is_connecting end)"
    front:accept()
    eventually("the connection is made", function() return front:count() == 1 end)
    eventually("it is closed", function() return front:open_count() == 0 end)
  end)

  -- The request is woken twice at once: to exit, and then because its connection is made.
  it("lets a worker end whose request has ended just when its connection was made", function()
    start()
    nginx_cluster.send_inside(server, ([[
      local loop, made = require "dqlite.nginx.primitives", require "ngx.semaphore".new(0)
      local own, connect = assert(dqlite.create_pool(%q, { min_size = 0 })), loop.connect
      function loop.connect(...)
        kept.stream = connect(...)
        made:post(1)
        return kept.stream
      end
      ngx.thread.spawn(own.ping, own)
      made:wait(HOUR)
      ngx.exit(204)]]):format(one.nodes[1].address)).request:read()
    assert.is_true(inside "return kept.stream ~= nil")
    server:quit()
    server:await_end()
  end)

  it("lets a worker end whose request has left a connection of a closed pool", function()
    start()
    inside [[
      kept.own = assert(dqlite.create_pool(where))
      kept.conn = assert(kept.own:acquire())
      kept.own:close(0)]]
    eventually("its slot is free", function() return inside "return kept.own:stats().size" == 0 end)
    server:quit()
    server:await_end()
  end)

  it("runs finalizers after many light threads", function()
    start()
    inside [[
      local worker = require "dqlite.nginx.loop"
      assert(pool:ping()) -- finalizers are needed while there are connections
      for _ = 1, 10 do
        for _ = 1, 100 do worker.start(function() end) end
        ngx.sleep(0.05)
      end
      ngx.sleep(0.3)
      worker.later_finalize(function() kept.has_run = true end)]]
    eventually("it has run", function() return inside "return kept.has_run" end)
  end)

  it("lets a worker end whose requests continued after the order to quit", function()
    start()
    local pending = {}
    for i, seconds in ipairs { 0.02, 0.02, 0.02, 0.3, 0.6 } do
      pending[i] = nginx_cluster.send_inside(server, ([[
        for i = 1, 4 do
          assert(pool:fetchval("SELECT ?", i) == i)
          ngx.sleep(%g)
        end
        return pool:fetchval "SELECT 5"]]):format(seconds))
    end
    inside "ngx.sleep(0.03)"
    server:quit()
    for _, each in ipairs(pending) do assert.equal(5, each.results()) end
    server:await_end()
  end)

  -- What a request does when it ends. `LEAVE()` may end it.
  local WORK = {
    ["with a connection"] = [[local conn = own:acquire() LEAVE() conn:release()]],
    ["in a transaction"] = [[own:transaction(function(conn)
      assert(conn:execute "INSERT INTO t VALUES (1)")
      LEAVE()
    end)]],
    ["in a call of a transaction"] = [[own:transaction(function(conn)
      assert(conn:execute "INSERT INTO t VALUES (1)")
      conn:fetchval(SLOW)
    end)]],
    ["in a large result of a transaction"] = [[own:transaction(function(conn)
      assert(conn:execute "INSERT INTO t VALUES (1)")
      conn:fetchcol(LARGE)
    end)]],
    ["in a call"] = "own:fetchval(SLOW)",
    ["while it waits for a lock"] = [[
      own:transaction(function() ngx.sleep(0.05) end)
      own:execute "INSERT INTO t VALUES (1)"]],
    ["in setup"] = "kept.with_setup:fetchval 'SELECT 1'",
    ["in init"] = "kept.with_init:fetchval 'SELECT 1'",
    ["between rows"] = "own:with(function(conn) for _ in conn:rows(MANY) do LEAVE() end end)",
    ["in a list of parameters"] = [[own:executemany("INSERT INTO t VALUES (?)", function()
      LEAVE()
      ngx.sleep(0.1)
    end)]],
  }

  local REQUEST = [[
    local own = kept.own
    local SLOW = "WITH RECURSIVE c(x) AS (VALUES(1) UNION ALL SELECT x + 1 FROM c WHERE x < 200000)"
      .. " SELECT count(*) FROM c"
    local MANY = SLOW:gsub("count%%(%%*%%)", "x")
    local LARGE = MANY:gsub("x FROM c$", "hex(zeroblob(50)) FROM c")
    local function LEAVE() %s end
    local thread = ngx.thread.spawn(function() %s end)
    ngx.sleep(%g)
    %s]]

  local ENDS = { -- what LEAVE does, and what the request does later
    ["exits"] = { "ngx.exit(409)", "ngx.exit(200)" },
    ["kills its light thread"] = { "ngx.sleep(1)", "ngx.thread.kill(thread)" },
    ["loses its client"] = { "ngx.sleep(1)", "ngx.sleep(1)" },
  }

  local function leave(work, how)
    local sent = {}
    for i, seconds in ipairs { 0.001, 0.004, 0.01, 0.03 } do
      sent[i] = nginx_cluster.send_inside(server, REQUEST:format(how[1], work, seconds, how[2]))
    end
    if how == ENDS["loses its client"] then
      inside "ngx.sleep(0.02)"
      for _, each in ipairs(sent) do each.request:close() end
    else
      for _, each in ipairs(sent) do pcall(each.results) end
    end
  end

  local function is_free()
    for _, stats in ipairs(inside [[
      return { kept.own:stats(), kept.with_setup:stats(), kept.with_init:stats() }]]) do
      if stats.in_use + stats.connecting + stats.waiting > 0 then return false end
    end
    return true
  end

  for name, how in pairs(ENDS) do
    it("loses no connection and no lock to a request that " .. name, function()
      start "lua_check_client_abort on;"
      inside [[
        local function slowly(conn)
          assert(conn:fetchval "SELECT 1")
          ngx.sleep(0.01)
          return conn:fetchval "SELECT 2"
        end
        local function new_pool(opts)
          opts.timeout, opts.busy_timeout = HOUR, HOUR
          return assert(dqlite.create_pool(where, opts))
        end
        kept.own = new_pool { max_size = 2 }
        kept.with_setup = new_pool { max_size = 1, setup = slowly }
        kept.with_init = new_pool { max_size = 1, min_size = 0, max_lifetime = 0.01,
          init = slowly }]]
      for point, work in pairs(WORK) do
        leave(work, how)
        local ok, err = pcall(inside, [[
          assert(kept.own:execute "INSERT INTO t VALUES (2)")
          assert(kept.own:fetchval "SELECT 3" == 3)
          assert(kept.with_setup:fetchval "SELECT 4" == 4)
          assert(kept.with_init:fetchval "SELECT 5" == 5)]])
        assert(ok, ("%s: %s"):format(point, err))
      end
      eventually("all connections are free", is_free)
    end)
  end
end)
