-- libdqlite does not queue writers (docs/internals/server-hazards.md, "Transactions and writes"),
-- so the client repeats a statement on a busy database until busy_timeout is over. A guarded node
-- does queue them (spec/live/node/write_queue_spec.lua), but only briefly if the coroutine has a
-- transaction of its own, as it has here.

local dqlite = require "dqlite"
local in_loop = require "spec.support.in_loop"
local live = require "spec.support.live"
local nodes = require "spec.support.nodes"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local WRITERS, ROWS = 8, 100

-- A process that waits for a row in the table `go`, then writes its rows in one of the ways. It
-- prints "ready", and finally its errors.
local WRITER = [[
  local address, database, way, writer, rows = arg[1], arg[2], arg[3], arg[4], tonumber(arg[5])
  local dqlite = require "dqlite"
  require "spec.support.in_loop".run(function()
    local seconds = require "spec.support.watchdog".SECONDS
    local conn = assert(dqlite.connect(address, {
      database = database, timeout = seconds, connect_timeout = seconds, busy_timeout = seconds,
    }))
    io.write "ready\n"
    io.flush()
    while conn:fetchval "SELECT count(*) FROM go" == 0 do
      dqlite.sleep(0.02)
    end
    local insert = "INSERT INTO t VALUES (?, ?)"
    local ways = {
      execute = function(i) return conn:execute(insert, { writer, i }) end,
      fetch = function(i) return conn:fetch(insert .. " RETURNING n", { writer, i }) end,
      transaction = function(i)
        return conn:transaction(function() return conn:execute(insert, { writer, i }) end)
      end,
      executemany = function(i) return conn:executemany(insert, { { writer, i } }) end,
    }
    local failures = 0
    for i = 1, rows do
      local done, err = ways[way](i)
      if not done then
        failures = failures + 1
        print(tostring(err))
      end
    end
    print(failures .. " failures")
  end)]]

live.each("eight processes that write at once", function(server)
  setup(nodes.open)
  teardown(nodes.close)

  local function start(way, rows)
    local program = nodes.fresh_dir()
    scratch.write(program, WRITER)
    local pipes = {}
    for i = 1, WRITERS do
      pipes[i] = assert(io.popen("(" .. subprocess.lua_command(program, server.address,
        server.database, way, tostring(i), tostring(rows)) .. ") 2>&1"))
    end
    return pipes
  end

  local function run(way, rows)
    local conn = server:connect()
    assert(conn:script "CREATE TABLE t (writer, n); CREATE TABLE go (a)")
    local pipes = start(way, rows)
    for _, pipe in ipairs(pipes) do assert.equal("ready", pipe:read "*l") end
    assert(conn:execute "INSERT INTO go VALUES (1)")
    for _, pipe in ipairs(pipes) do
      assert.equal("0 failures\n", pipe:read "*a")
      pipe:close()
    end
    assert.equal(WRITERS * rows, conn:fetchval "SELECT count(*) FROM t")
    assert.equal(WRITERS * rows, conn:fetchval "SELECT count(DISTINCT writer * 1000 + n) FROM t")
  end

  it("lose nothing and see no failure: execute", function() run("execute", ROWS) end)
  it("lose nothing and see no failure: RETURNING", function() run("fetch", 20) end)
  it("lose nothing and see no failure: transaction", function() run("transaction", 10) end)
  it("lose nothing and see no failure: executemany", function() run("executemany", 10) end)
end)

live.each("busy_timeout", function(server)
  local holder

  local function hold_lock()
    holder = server:connect()
    assert(holder:execute "CREATE TABLE t (a)")
    assert(holder:execute "BEGIN IMMEDIATE")
  end

  local INSERT = "INSERT INTO t VALUES (1)"

  local WAYS = {
    { "execute", function(conn, opts) return conn:execute(INSERT, {}, opts) end },
    { "a prepared statement", function(conn, opts)
      return assert(conn:prepare(INSERT)):execute({}, opts)
    end },
    { "RETURNING", function(conn, opts) return conn:fetch(INSERT .. " RETURNING a", {}, opts) end },
    { "BEGIN IMMEDIATE", function(conn, opts)
      return conn:execute("BEGIN IMMEDIATE", {}, opts)
    end },
    { "executemany", function(conn, opts) return conn:executemany(INSERT, { {}, {} }, opts) end },
    { "script", function(conn, opts) return conn:script(INSERT, opts) end },
    { "CREATE TABLE", function(conn, opts)
      return conn:execute("CREATE TABLE u (a)", {}, opts)
    end },
  }

  local function is_busy(...)
    local err = live.fails("busy", ...)
    assert.equal(5, err.code)
    assert.is_true(err.retryable)
    assert.is_false(err.ambiguous)
    assert.is_false(err.fatal)
  end

  for _, way in ipairs(WAYS) do
    it("limits how long a statement is repeated: " .. way[1], function()
      hold_lock()
      local opts, pauses = live.counting_pauses()
      local conn = server:connect(opts)
      is_busy(way[2](conn))
      assert.equal(live.PAUSES, pauses())
      is_busy(way[2](conn, dqlite.options { busy_timeout = 0 }))
      assert.equal(0, pauses())
      assert.is_false(conn:in_transaction())
      assert.equal(0, conn:fetchval "SELECT count(*) FROM t")
      live.usable(conn)
    end)

    it("is cut short as soon as the lock is free: " .. way[1], function()
      hold_lock()
      local waits = 0
      local conn = server:connect { direct = true, loop = in_loop.hooked { sleep = function(seconds)
        assert.is_true(seconds <= 0.025)
        waits = waits + 1
        if waits == 4 then assert(holder:execute "COMMIT") end
      end } }
      assert(way[2](conn))
      assert.equal(4, waits)
      if conn:in_transaction() then assert(conn:rollback()) end
    end)
  end

  it("cannot exceed timeout", function()
    hold_lock()
    local opts, pauses = live.counting_pauses {
      busy_timeout = live.FOREVER, timeout = watchdog.SECONDS,
    }
    local conn = server:connect(opts)
    for _ = 1, 3 do
      is_busy(conn:execute(INSERT))
      assert.equal(live.PAUSES, pauses())
      live.usable(conn)
    end
  end)

  -- Otherwise, the node would keep the write in its queue, and the client would never pause.
  for _, ending in ipairs { "commit", "rollback", "close" } do
    it("knows of the coroutine's lock after its earlier transaction ends: " .. ending, function()
      local earlier = server:connect()
      assert(earlier:execute "BEGIN")
      hold_lock()
      assert(earlier[ending](earlier))
      local opts, pauses = live.counting_pauses()
      is_busy(server:connect(opts):execute(INSERT))
      assert.equal(live.PAUSES, pauses())
    end)
  end

  it("repeats nothing inside a transaction", function()
    hold_lock()
    local opts, pauses = live.counting_pauses()
    local conn = server:connect(opts)
    assert(conn:begin { mode = "deferred", on_error = "commit" })
    is_busy(conn:execute(INSERT))
    assert.equal(0, pauses())
    assert(holder:execute "COMMIT")
    assert(conn:execute(INSERT))
    assert(conn:execute "COMMIT")
    assert.equal(1, holder:fetchval "SELECT count(*) FROM t")
  end)

  it("does not apply to reads, which need no lock", function()
    hold_lock()
    local conn = server:connect { busy_timeout = 0 }
    assert(holder:execute(INSERT))
    assert.equal(0, conn:fetchval "SELECT count(*) FROM t")
    for row in conn:rows "SELECT count(*) AS n FROM t" do assert.equal(0, row.n) end
    assert(conn:transaction(function() return conn:fetch "SELECT a FROM t" end, { mode = "read" }))
  end)
end)
