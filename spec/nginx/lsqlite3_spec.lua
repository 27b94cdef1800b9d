-- dqlite.lsqlite3 within an nginx worker, where all requests use the same object, as with Lapis.
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local tls = require "spec.support.tls"

-- Each request on a connection, and the handshake before them, insert a row.
local TLS_SERVER = [[
  server {
    listen unix:%s/tls ssl;
    ssl_certificate %s;
    ssl_certificate_key %s;
    ssl_certificate_by_lua_block { package.loaded.insert() }
    location / { content_by_lua_block { ngx.say("changes: ", package.loaded.insert()) } }
  }]]

describe("dqlite.lsqlite3 in requests", function()
  local server, inside, made

  setup(function()
    made = tls.certificates()
    made:authority "one"
    server = nginx_cluster.start_inside(cluster.start { nodes = 1 },
      { workers = 1, http = TLS_SERVER:format(made.dir, made:path "one", made:key_path "one") })
    inside = nginx_cluster.inside(server)
    inside [[
      kept.sqlite3 = require "dqlite.lsqlite3"
      kept.sqlite3.configure(where)
      kept.db = kept.sqlite3.open "lapis.sqlite"
      kept.db:exec "CREATE TABLE t (a INTEGER PRIMARY KEY)"]]
  end)
  teardown(function()
    local errors = server and server:errors "a transaction was abandoned"
    nginx_cluster.stop_all()
    made:close()
    assert.same({}, errors)
  end)
  before_each(function() inside [[kept.db:exec "DELETE FROM t"]] end)

  local COUNT = "kept.db:urows 'SELECT count(*) FROM t'()"

  local BEGIN = [[kept.db:exec "BEGIN; INSERT INTO t VALUES (1), (2)" ]]

  it("keeps a transaction to its request, with SQLite's state of the connection", function()
    local request = nginx_cluster.send_inside(server,
      BEGIN .. ("gate() return kept.db:changes(), %s, kept.db:exec 'COMMIT'"):format(COUNT))
    nginx_cluster.at_gate(server, function()
      assert.same({ 0, 0 }, { inside(("return %s, kept.db:changes()"):format(COUNT)) })
    end)
    assert.same({ 2, 2, 0 }, { request.results() })
    assert.equal(2, inside("return " .. COUNT))
  end)

  -- A request's ngx.ctx inherits from that of the handshake.
  it("shares no state among the requests of a TLS connection", function()
    assert.same({ "1", "1", 3 }, { inside(([[
      function package.loaded.insert()
        kept.db:exec "INSERT INTO t VALUES (NULL)"
        return kept.db:total_changes()
      end
      local sock = ngx.socket.tcp()
      sock:settimeout(WATCHDOG * 1000)
      assert(sock:connect "unix:%s/tls" and sock:sslhandshake())
      local function get()
        assert(sock:send "GET / HTTP/1.1\r\nHost: one\r\n\r\n")
        return sock:receiveuntil "changes: "() and sock:receive()
      end
      return get(), get(), %s]]):format(made.dir, COUNT)) })
  end)

  it("has a single transaction for all coroutines of a request", function()
    assert.same({ 2, "cannot commit - no transaction is active" }, { inside(([[
      local db = kept.db
      coroutine.wrap(function() db:exec "BEGIN; INSERT INTO t VALUES (1), (2)" end)()
      local count = %s
      coroutine.wrap(function() db:exec "ROLLBACK" end)()
      db:exec "COMMIT"
      return count, db:errmsg()]]):format(COUNT)) })
  end)

  it("rolls back a transaction that a request has left open", function()
    inside(BEGIN)
    eventually("the lock is free", function()
      return inside "return kept.db:exec 'INSERT INTO t VALUES (1)'" == 0
    end)
    assert.equal(1, inside("return " .. COUNT))
  end)

  it("lets requests share a statement that a module has prepared", function()
    inside [[
      package.preload.prepared = function() return (kept.db:prepare "SELECT ?") end
      kept.statement = require "prepared"]]
    local first = nginx_cluster.send_inside(server, [[
      local statement = kept.statement
      statement:bind_values(1)
      assert(statement:step() == 100)
      gate()
      return statement:get_value(0), statement:step(), statement:finalize()]])
    nginx_cluster.at_gate(server, function()
      assert.same({ 0, 100, 2 }, { inside [[
        local statement = kept.statement
        return statement:bind_values(2), statement:step(), statement:get_value(0)]] })
    end)
    assert.same({ 1, 101, 0 }, { first.results() })
  end)

  it("keeps a PRAGMA for later requests", function()
    inside [[kept.db:exec "PRAGMA foreign_keys = OFF"]]
    assert.equal(0, inside [[return kept.db:urows "PRAGMA foreign_keys"()]])
  end)

  it("opens no connections for PRAGMAs that each request repeats on a new object", function()
    inside [[kept.dials = 0
      kept.sqlite3.configure(where, { init = function() kept.dials = kept.dials + 1 end })]]
    local request = [[
      local db = kept.sqlite3.open "tuned"
      db:exec "PRAGMA foreign_keys = OFF; PRAGMA secure_delete = 0; PRAGMA cache_size = 7"
      local size = db:urows "PRAGMA cache_size"()
      db:close()
      collectgarbage()
      return kept.dials, size]]
    inside(request)
    assert.same({ inside(request), 7 }, { inside(request) })
  end)

  it("keeps the connections of a database that each request opens and closes", function()
    local dials = inside [[
      local db = kept.sqlite3.open "other"
      db:exec "SELECT 1"
      db:close()
      return db.pool:stats().connects]]
    assert.same({ 1, dials }, { dials, (inside [[
      local db = kept.sqlite3.open "other"
      db:exec "SELECT 1"
      db:close()
      return db.pool:stats().connects]]) })
  end)
end)
