local cluster = require "spec.support.cluster"

describe("#dbstat", function()
  after_each(cluster.stop_all)

  it("reports the size and the offset of each page", function()
    local conn = cluster.start({ nodes = 1 }).nodes[1]:connect()
    finally(function() conn:close() end)
    assert(conn:execute "CREATE TABLE t (v)")
    assert.same({ pgsize = 4096, pgoffset = 4096 },
      conn:fetchone "SELECT pgsize, pgoffset FROM dbstat WHERE name = 't'")
  end)
end)
