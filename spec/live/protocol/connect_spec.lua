-- Connecting, and the deadlines of calls.

local core = require "dqlite.core"
local dqlite = require "dqlite"
local live = require "spec.support.live"
local session = require "dqlite.session"
local ports = require "spec.support.ports"
local watchdog = require "spec.support.watchdog"

live.each("a connection", function(server)
  it("is open until it is closed", function()
    local conn = server:connect()
    assert.is_true(conn:is_open())
    assert.equal(server.address, conn.address)
    assert.equal(server.database, conn.database)
    assert.equal(("dqlite connection to %s (open)"):format(server.address), tostring(conn))
    assert.is_true(conn:ping())
    assert.is_true(conn:close())
    assert.is_false(conn:is_open())
    assert.is_true(conn:close())
    assert.matches("%(closed%)", tostring(conn))
  end)

  it("sees the data of its database, as other connections do", function()
    local one, same = server:connect(), server:connect()
    local other = server:connect { database = live.database() }
    assert(one:execute "CREATE TABLE t (a)")
    assert(one:execute "INSERT INTO t VALUES (1)")
    assert.equal(1, same:fetchval "SELECT a FROM t")
    assert.equal("no such table: t",
      live.fails("sql", other:fetchval "SELECT a FROM t").raw)
  end)

  it("leaves its data behind when all connections are closed", function()
    local conn = server:connect()
    assert(conn:execute "CREATE TABLE t (a)")
    assert(conn:execute "INSERT INTO t VALUES ('kept')")
    conn:close()
    assert.equal("kept", server:connect():fetchval "SELECT a FROM t")
  end)

  it("is refused if it may not create the database", function()
    local name = live.database()
    local where, opts = server.address, live.patient { database = name, create = false }
    for _ = 1, 2 do -- the server knows the name the second time
      local err = live.fails("sql", dqlite.connect(where, opts))
      assert.equal("SQLITE_CANTOPEN", err.name)
      assert.matches("database " .. name:gsub("%p", "%%%0") .. ".* has no tables", err.message)
      live.fails("sql", dqlite.create_pool(where, opts))
    end
    assert(server:connect { database = name }:execute "CREATE TABLE t (a)")
    local conn = server:connect { database = name, create = false }
    assert(conn:execute "INSERT INTO t VALUES (7)")
    local direct = server:connect { database = name, create = false, direct = true }
    assert.equal(7, direct:fetchval "SELECT a FROM t")
  end)

  it("may be one of many", function()
    local many = {}
    for i = 1, 50 do many[i] = server:connect() end
    for i = 1, 50 do assert.equal(i, many[i]:fetchval("SELECT ?", i)) end
  end)

  it("may be made with the option direct", function()
    live.usable(server:connect { direct = true })
  end)

  -- Servers before 1.13 listen on IPv4 only, and ::1 comes first for localhost.
  it("tries every address of a host name", function()
    local _, host, port = core.parse_address(server.address)
    live.with_names({ "::1", host }, function(asked)
      local conn = assert(dqlite.connect("somewhere:" .. port, live.patient()))
      live.usable(conn)
      conn:close()
      assert.same({ "somewhere" }, asked)
    end)
  end)

  if server.address and server.address:find("127.0.0.1:", 1, true) then
    it("may be made by a host name", function()
      local port = server.address:match ":(%d+)$"
      local conn = assert(dqlite.connect("localhost:" .. port, live.patient()))
      live.usable(conn)
      conn:close()
    end)
  end
end)

live.each("a database name", function(server)
  it("is refused if it would crash a server", function()
    for _, name in ipairs {
      "", ":memory:", "file:x", "file:x?mode=memory", ("n"):rep(505), "a\0b",
    } do
      local err = live.fails("value", server:try { database = name })
      assert.matches("database", err.message)
    end
    live.usable(server:connect())
  end)

  it("may have up to 504 bytes", function()
    local name = live.database() .. "/"
    name = name .. ("n"):rep(504 - #name)
    local conn = server:connect { database = name }
    assert(conn:execute "CREATE TABLE t (a)")
    assert(conn:execute "INSERT INTO t VALUES (504)")
    assert.equal(504, server:connect { database = name }:fetchval "SELECT a FROM t")
    local other = server:connect { database = name:sub(1, 503) .. "m" }
    live.fails("sql", other:fetchval "SELECT a FROM t")
  end)

  it("may contain any other characters", function()
    for _, name in ipairs { "a b", "../up", "\195\164", "File:x", ":memory", "%s" } do
      live.usable(server:connect { database = live.database() .. name })
    end
  end)
end)

live.each("a call whose deadline passes", function(server)
  it("ends the connection; a read may be repeated", function()
    local conn, front = server:connect_by_proxy()
    front:hang_after(0)
    local err = live.with_short_timeout("the read has begun", function(timeout)
      local seconds, value, err = live.timed(function()
        return conn:fetchval("SELECT 1", dqlite.options { timeout = timeout })
      end)
      assert.is_true(seconds >= timeout, seconds)
      return live.fails("timeout", value, err).fatal and err
    end)
    front:pass()
    assert.is_true(err.retryable)
    assert.is_false(err.ambiguous)
    assert.is_false(conn:is_open())
    assert.is_true(live.fails("closed", conn:fetchval "SELECT 1").fatal)
    live.usable(server:connect())
  end)

  it("leaves the outcome of a write unknown, but no lock", function()
    local other = server:connect()
    assert(other:execute "CREATE TABLE t (a)")
    local err = live.with_short_timeout("the write was sent", function(timeout)
      local conn, front = server:connect_by_proxy()
      assert(conn:execute "INSERT INTO t VALUES (0)")
      front:hang_after(0)
      local err = live.fails("timeout",
        conn:execute("INSERT INTO t VALUES (1)", dqlite.options { timeout = timeout }))
      return err.ambiguous and err
    end)
    assert.is_true(err.fatal)
    assert.is_false(err.retryable)
    assert.matches("^INSERT INTO t ", err.sql)
    assert(other:execute "INSERT INTO t VALUES (-1)")
    assert.equal(1, other:fetchval "SELECT count(*) FROM t WHERE a = -1")
  end)

  it("does not affect a call that was finished in time", function()
    local conn = server:connect()
    assert.equal(1, conn:fetchval("SELECT ?", { 1 }, dqlite.options { timeout = watchdog.SECONDS }))
    live.usable(conn)
  end)
end)

describe("dqlite.connect", function()
  local FOREVER = { timeout = live.FOREVER, connect_timeout = live.FOREVER }

  -- Checks that a call fails no earlier than after 0.1 seconds.
  local function times_out(call)
    local seconds, answer, err = live.timed(call)
    assert.is_true(seconds >= 0.1, seconds)
    return live.fails("timeout", answer, err)
  end

  it("fails at once if nobody listens at the address", function()
    local address = "127.0.0.1:" .. ports.free()
    local err = live.fails("connect", dqlite.connect(address, FOREVER))
    assert.is_true(err.fatal)
    assert.is_true(err.retryable)
    assert.equal(address, err.address)
    assert.matches("[Rr]efused", err.message)
    live.fails("connect", dqlite.connect("/nowhere/socket", FOREVER))
    live.fails("connect", dqlite.connect("@nobody-" .. live.database(), FOREVER))
  end)

  it("reports what happened at each address of a host name", function()
    local port = assert(core.unused_port "0.0.0.0")
    live.with_names({ "127.0.0.1", "127.0.0.2" }, function()
      local err = live.fails("connect", dqlite.connect("somewhere:" .. port, FOREVER))
      assert.matches("127.0.0.1: .*; 127.0.0.2: ", err.message)
    end)
  end)

  -- A label of a host name has at most 63 characters, so no DNS server is asked for this one.
  it("fails for an unknown host", function()
    local err = live.fails("connect", dqlite.connect(("x"):rep(64) .. ":9001", FOREVER))
    assert.is_true(#err.message > 0)
  end)

  it("refuses malformed addresses", function()
    for _, address in ipairs {
      "", "host", "host:", ":9001", "host:x", "host:65536", "::1:9001", "[::1]", "@",
    } do
      live.fails("value", dqlite.connect(address))
    end
  end)

  it("gives up on a server that does not answer after connect_timeout", function()
    live.with_silent_server(function(address)
      local opts = { connect_timeout = 0.1, timeout = live.FOREVER }
      local err = times_out(function() return dqlite.connect(address, opts) end)
      assert.is_true(err.retryable)
      assert.equal(address, err.address)
    end)
  end)

  it("gives up no later than after timeout", function()
    live.with_silent_server(function(address)
      local opts = { connect_timeout = live.FOREVER, timeout = 0.1 }
      times_out(function() return dqlite.connect(address, opts) end)
    end)
  end)

  it("gives up in the same way when a request is not read", function()
    live.with_silent_server(function(address)
      local raw = assert(session.connect(address, FOREVER))
      local bytes = dqlite.blob(("x"):rep(32 * 1024 * 1024))
      local err = times_out(function()
        return raw:request("EXEC_SQL", { sql = "SELECT ?", params = { bytes } }, 0.1)
      end)
      assert.is_true(err.fatal)
      live.fails("closed", raw:send "LEADER")
    end)
  end)
end)
