-- The memory of nodes with default options while a reader is forgotten. SCALE sets how much is
-- written to 30 MB of data, and NODES the size of the cluster.
local scale = require "spec.support.scale"
local services = require "spec.support.services"

local UPDATES_MB = scale.count(150)
local NODES = tonumber(os.getenv "NODES") or 1
local DATA_MB, MAX_MEMORY_MB = 30, 600

describe("a node with an idle reader", function()
  it(("accepts %d MB of updates within %d MB"):format(UPDATES_MB, MAX_MEMORY_MB), function()
    local cluster = services.start(NODES)
    finally(function() cluster:stop() end)
    local leader, writer, reader = cluster:by_role(), cluster:connect(), cluster:connect()
    assert(writer:execute "CREATE TABLE t (a)")
    for _ = 1, DATA_MB do assert(writer:execute "INSERT INTO t VALUES (randomblob(1e6))") end
    assert(reader:execute "BEGIN")
    assert.equal(DATA_MB, reader:fetchval "SELECT count(*) FROM t")
    for i = 1, UPDATES_MB do
      assert(writer:execute("UPDATE t SET a = randomblob(1e6) WHERE rowid = ?", i % DATA_MB + 1))
    end
    for _, service in ipairs(cluster) do
      local peak = service:peak_bytes() / 1e6
      assert(peak < MAX_MEMORY_MB, ("%s has used %.0f MB"):format(service.address, peak))
    end
    leader:await_event("limit_exceeded", "max_wal_size")
    assert.matches("max_wal_size", select(2, reader:execute "COMMIT").message)
    reader:close()
    writer:close()
  end)
end)
