-- Everything that takes a cluster accepts the same strings.
local dqlite = require "dqlite"
local live = require "spec.support.live"
local patient = require "spec.support.patient"
local subprocess = require "spec.support.subprocess"

local READ = "SELECT a FROM t"

live.each("a connection string", function(server)
  local nodes, url

  before_each(function()
    nodes = "127.0.0.1:1, " .. server.address
    url = ("dqlite://%s/%s"):format(nodes, server.database)
    assert(server:connect():execute "CREATE TABLE t AS SELECT 42 AS a")
  end)

  local function verify(db, err)
    assert.equal(42, assert(db, err):fetchval(READ))
    db:close()
  end

  it("works for connections, pools and clusters", function()
    local function through_cluster(...) return assert(dqlite.cluster(...)):pool() end
    for _, open in ipairs { dqlite.connect, dqlite.create_pool, through_cluster } do
      local opts = patient {}
      verify(open(url, opts))
      assert.is_nil(opts.database)
      verify(open(url, server:options()))
      verify(open(nodes, server:options()))
    end
    verify(dqlite.connect("dqlite://" .. server.address, server:options { direct = true }))
  end)

  it("can be an element of a list", function()
    verify(dqlite.create_pool({ nodes }, server:options()))
    verify(dqlite.create_pool({ url }, patient {}))
    verify(dqlite.connect({ "dqlite://127.0.0.1:2", url, "127.0.0.1:3" }, patient {}))
    assert.matches("but 'b'", live.fails("value", dqlite.connect { url, "dqlite://a:1/b" }).message)
    assert.same({ { address = "a:1" }, { address = "b:2" }, { address = "/c,/d" } },
      dqlite.store.memory { "a:1,b:2", "/c,/d" }:get())
  end)

  it("must agree with the option `database`", function()
    for _, open in ipairs { dqlite.connect, dqlite.create_pool, dqlite.cluster } do
      assert.matches("but 'b' was", live.fails("value", open(url, { database = "b" })).message)
      live.raises(function() open(url, { database = false }) end)
      live.raises(function() open(url, "b") end)
    end
  end)

  it("works for stores, without a database", function()
    local store = dqlite.store.memory(nodes)
    verify(dqlite.connect(store, server:options()))
    assert(store:set "dqlite://a:1,b:2")
    assert.matches("only addresses", live.fails("value", store:set(url)).message)
    assert.same({ { address = "a:1" }, { address = "b:2" } }, store:get())
  end)

  it("works for the LuaSQL and lsqlite3 APIs", function()
    local luasql, sqlite3 = require "dqlite.luasql", require "dqlite.lsqlite3"
    for _, each in ipairs { { nil, url }, { url, server.database }, { nodes, server.database } } do
      local conn = assert(luasql.dqlite(each[1], patient {}):connect(each[2]))
      assert.equal(1, conn:execute "UPDATE t SET a = 42")
      conn:close()
    end
    sqlite3.configure(url, patient {})
    local db = sqlite3.open(server.database)
    assert.equal(sqlite3.OK, db:exec(READ))
    db:close()
    assert.matches("but 'b' was", live.raises(function() sqlite3.open "b" end))
  end)

  it("works for the command", function()
    local function sql(where, database)
      return subprocess.output_of(("DQLITE_CLUSTER='%s' %s sql %s '%s' 2>&1; echo $?")
        :format(where, subprocess.luadqlite(), database, READ))
    end
    assert.matches("42.*\n0\n$", sql(url, server.database))
    assert.matches("42.*\n0\n$", sql(url, ""))
    assert.matches("42.*\n0\n$", sql("127.0.0.1:1", subprocess.quote(url)))
    assert.matches("42", subprocess.output_of(
      ("echo '%s' | %s --cluster '%s' sql"):format(READ, subprocess.luadqlite(), url)))
    assert.matches("missing database name.*\n2\n$", sql(nodes, "dqlite://a:1"))
    assert.matches("not both.*\n2\n$", sql("", "--cluster a:1 dqlite://b:2/c"))
    assert.matches("but 'b' was.*\n2\n$", sql(url, "b"))
    assert.matches("scheme 'http'.*\n2\n$", sql("http://a:1", "b"))
  end)
end)
