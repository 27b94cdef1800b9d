-- Options that a table inherits through __index count like its own.
local dqlite = require "dqlite"
local live = require "spec.support.live"
local lsqlite3 = require "dqlite.lsqlite3"
local luasql = require "dqlite.luasql"

local FORMS = {
  ["a table"] = function(fields, own) return setmetatable(own or {}, { __index = fields }) end,
  ["a function"] = function(fields, own)
    return setmetatable(own or {}, { __index = function(_, name) return fields[name] end })
  end,
  ["a class with methods"] = function(fields, own)
    local class = setmetatable({ describe = print }, { __index = fields })
    class.__index = class
    return setmetatable(own or {}, class)
  end,
}

local COUNT, NULL = "SELECT count(*) FROM inherited", "SELECT NULL AS a"

live.each("options whose __index raises", function(server)
  it("are accepted", function()
    local opts = setmetatable(server:options(), { __index = function() error "no such key" end })
    assert.is_true(assert(dqlite.connect(server.address, opts)):close())
  end)
end)

for form, inherit in pairs(FORMS) do
  live.each("options that are inherited from " .. form, function(server)
    local pool

    before_each(function()
      pool = assert(dqlite.create_pool(server.address, inherit(server:options { max_size = 2 })))
      assert(server:connect():execute "CREATE TABLE inherited (a)")
    end)
    after_each(function() pool:close() end)

    it("apply to connections, clusters and pools", function()
      local opts = inherit(server:options())
      local cluster = assert(dqlite.cluster(server.address, live.patient()))
      local url = ("dqlite://%s/%s"):format(server.address, server.database)
      for _, db in ipairs { assert(dqlite.connect(server.address, opts)),
        assert(cluster:connect(opts)), assert(cluster:pool(opts)), pool } do
        assert.equal(0, db:fetchval(COUNT))
        db:close()
      end
      cluster:close()
      assert.equal(2, pool:stats().max_size)
      local conn = assert(dqlite.connect(url, inherit(live.patient { null = false })))
      assert.is_false(conn:fetchval(NULL))
      conn:close()
      live.fails("value", dqlite.connect(url, inherit { database = "other" }))
    end)

    it("apply to LuaSQL and lsqlite3", function()
      local conn = assert(luasql.dqlite():connect(server.address, inherit(server:options())))
      assert.equal(0, conn:execute "DELETE FROM inherited")
      conn:close()
      lsqlite3.configure(server.address, inherit(live.patient { max_rows = 1 }))
      local db = lsqlite3.open(server.database)
      assert.equal(lsqlite3.ERROR, db:exec "VALUES (1), (2)")
      db:close()
    end)

    it("apply to calls", function()
      for _, null in ipairs { "first", "second" } do
        local opts = inherit { null = null }
        for _, db in ipairs { pool, server:connect() } do
          assert.equal(null, db:fetchval(NULL, dqlite.options(opts)))
          assert.equal(null, db:pipeline({ { NULL } }, opts)[1][1].a)
          assert.equal(null, db:atomic({ { NULL } }, opts)[1][1].a)
        end
        assert.is_nil(pool:fetchval(NULL, {}, dqlite.options { max_age = 3600 }))
        opts = inherit({ null = null }, { max_age = 3600 })
        assert.equal(null, pool:fetchval(NULL, dqlite.options(opts)))
      end
    end)

    it("are validated", function()
      for _, opts in ipairs { inherit { tls = 1 }, { tls = inherit { verify = "no" } } } do
        assert.error_matches(function() dqlite.connect(server.address, opts) end, "option 'tls")
      end
      assert.error_matches(function() pool:lock("a", inherit { ttl = -1 }) end, "option 'ttl'")
    end)
  end)
end
