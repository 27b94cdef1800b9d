local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local patient = require "spec.support.patient"

describe("PRAGMA encoding", function()
  after_each(cluster.stop_all)

  for first, second in pairs { ["UTF-8"] = "UTF-16le", ["UTF-16le"] = "UTF-8" } do
    it(("sets %s in a new database, and does not damage an emptied one"):format(first), function()
      local addresses = cluster.start({ nodes = 1 }):addresses()
      local writer = assert(dqlite.connect(addresses, patient { database = "shop" })):strict()
      writer:script(("PRAGMA encoding = '%s'; CREATE TABLE old (a); DROP TABLE old"):format(first))
      writer:close()

      writer = assert(dqlite.connect(addresses, patient { database = "shop" })):strict()
      assert.equal(0, writer:fetchval "SELECT count(*) FROM sqlite_schema")
      writer:script(("PRAGMA encoding = '%s'; CREATE TABLE t AS SELECT 'ä' AS a"):format(second))
      writer:close()

      local reader = assert(dqlite.connect(addresses, patient { database = "shop" })):strict()
      assert.equal("ä", reader:fetchval "SELECT a FROM t")
      assert.equal(first, reader:fetchval "PRAGMA encoding")
      reader:close()
    end)
  end
end)
