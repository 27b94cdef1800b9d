-- Settings that end with a CR, since they come from a file with CRLF line endings.
local apps = require "dqlite.app"
local dqlite = require "dqlite"
local embedded = require "dqlite.node"
local patient = require "spec.support.patient"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"

local REFUSAL = "ends with a carriage return"

describe("a carriage return at the end", function()
  local cluster

  after_each(function() cluster:stop() end)

  it("of a directory's name is refused, unless a node's files are there", function()
    cluster = services.plan(1)
    local node = cluster[1]
    local dir = node.dir .. "\r"
    for _ = 1, 2 do -- missing, then empty
      for _, new in ipairs { embedded.new, apps.new } do
        local object, err = new { dir = dir, address = node.address }
        if object and object.close then object:close() end
        assert.matches(REFUSAL, tostring(err))
      end
      local output, status = cluster:run("node", "--dir", dir, "--address", node.address)
      assert.matches(REFUSAL, output)
      assert.equal(2, status)
      subprocess.output_of(("mkdir -p '%s'"):format(dir))
    end
    node:start()
    node:await("/readyz", 200)
    cluster:run("sql", "shop", "CREATE TABLE t AS SELECT 7 AS v")
    node.process:stop "TERM"
    assert(os.rename(node.dir, dir))
    node.dir = "'" .. dir .. "'"
    node:start()
    node:await("/readyz", 200)
    assert.equal("v\n7\n", (cluster:run("sql", "shop", "SELECT v FROM t")))
  end)

  it("of a database's name creates no database, but opens and restores one", function()
    cluster = services.start(1)
    for _, open in ipairs { dqlite.connect, dqlite.create_pool } do
      local _, err = open(cluster.addresses, patient { database = "shop\r" })
      assert.matches("there is no database shop\\x0d.*" .. REFUSAL, tostring(err))
    end
    for _, text in ipairs { "CREATE TABLE t (v)", ".help" } do
      assert.matches("no database.*" .. REFUSAL, (cluster:run("sql", "shop\r", text)))
    end
    local conn = assert(dqlite.connect(cluster.addresses,
      patient { database = "shop\r", create = true }))
    assert(conn:execute "CREATE TABLE t AS SELECT 7 AS v")
    conn:close()
    local set = scratch.new()
    finally(function() set:close() end)
    assert.equal(0, select(2, cluster:run("backup", "--all", set.path)))
    assert.equal(0, select(2, cluster:run("drop", "shop\r")))
    assert.equal(0, select(2, cluster:run("restore", "--all", set.path)))
    assert.equal("v\n7\n", (cluster:run("sql", "shop\r", "SELECT v FROM t")))
  end)
end)
