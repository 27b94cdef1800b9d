-- What an operator sees of readers that hold the WAL. They use TLS and have only the right to read.
local cjson = require "cjson"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local probe = require "dqlite.cluster.probe"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"

local READ, WRITE = "SELECT count(*) FROM t WHERE 1", "UPDATE t SET a = randomblob(6e6)"
local HUGE = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 1e5)"
  .. " SELECT zeroblob(10000) AS padding, (SELECT count(*) FROM t) AS m FROM c"

describe("a reader that holds the WAL", function()
  local place, dir, variables, cluster, leader, follower, writer, reader

  local function luadqlite(...)
    return subprocess.output_of(("%s %s 2>&1; echo status $?"):format(variables or "",
      subprocess.lua_command("bin/luadqlite", ...)))
  end

  local function options(name, database)
    local path = dir .. "/" .. name
    return patient { database = database,
      tls = { ca = dir .. "/ca.pem", cert = path .. ".pem", key = path .. ".key" } }
  end

  local function connect(name)
    return assert(dqlite.connect(cluster.addresses, options(name, "shop")))
  end

  local function await_status(pattern)
    return eventually(pattern, function()
      local output = luadqlite("status", "--strict")
      return output:find(pattern) and output, output
    end)
  end

  local function has_no_reader()
    for _, row in ipairs(assert(probe.show(leader.address, options "cluster", "DATABASES"))) do
      if row.name == "shop" then return not row.reader_id end
    end
  end

  local function error_of(rows)
    return select(2, pcall(function() repeat until not rows() end))
  end

  setup(function()
    place = scratch.new()
    dir = place:fresh "tls"
    assert.matches("status 0", luadqlite("certificates", dir))
    assert.matches("status 0", luadqlite("certificates", dir, "--client", "bi", "--read", "shop"))
    local tls = options("cluster").tls
    variables = ("DQLITE_TLS_CA=%s DQLITE_TLS_CERT=%s DQLITE_TLS_KEY=%s")
      :format(tls.ca, tls.cert, tls.key)
    cluster = services.start(3, variables .. " DQLITE_MAX_WAL_SIZE=5000000")
    variables = variables .. " DQLITE_CLUSTER=" .. table.concat(cluster.addresses, ",")
  end)
  teardown(function()
    cluster:stop()
    place:close()
  end)
  before_each(function()
    writer = connect "cluster"
    assert(writer:execute "CREATE TABLE IF NOT EXISTS t AS SELECT 1 AS a")
    reader = connect "bi"
    for _, each in ipairs(cluster) do
      if each.address == writer.address then leader = each else follower = each end
    end
  end)
  after_each(function()
    writer:close()
    reader:close()
  end)

  it("appears in status, the log and the metrics", function()
    assert(writer:execute "BEGIN DEFERRED")
    assert(writer:fetchval(READ))
    await_status "\nshop [^\n]* kB +[%d.]+ s %(client %d+%)\n.*status 0"
    local other = connect "cluster"
    assert(other:execute(WRITE))
    other:close()
    assert(reader:execute "BEGIN") -- after the write, so it is not aborted
    assert(reader:fetchval(READ))
    assert(writer:execute "ROLLBACK")
    local output = await_status "degraded: a reader holds a large WAL.*status 3"
    assert.matches("WAL has grown to 6.1 MB", output, 1, true)
    local database = cjson.decode(luadqlite("status", "--json"):match "^(.*)status").databases[1]
    assert.same({ "idle in transaction", READ },
      { database.reader.state, database.reader.statement })
    assert.equal((READ:gsub("1", "?")), leader:await_event("wal", "6.1 MB").sql)
    local metrics = leader:await("/metrics", 200, 'dqlite_wal_held{database="shop"} 1')
    assert.equal(database.wal_bytes, tonumber(metrics:match "\ndqlite_wal_size_bytes%b{} (%S+)"))
    assert.is_true(tonumber(metrics:match "\ndqlite_oldest_reader_seconds%b{} (%S+)") > 0)
    follower:await("/status.json", 200, '"wal_held":true')
    assert.matches("status 0", luadqlite("backup", "shop", place:fresh "backup"))
    assert(reader:execute "COMMIT")
    await_status "status 0"
    leader:await_event("wal", "no reader")
  end)

  it("is logged and told why when it is aborted", function()
    assert(reader:execute "BEGIN")
    local rows = reader:rows(HUGE)
    local event = eventually("the reader is aborted", function()
      assert(writer:execute(WRITE))
      dqlite.sleep(0.6)
      local last = table.remove(leader:events "limit_exceeded")
      return last and last.sql == HUGE:gsub("%d%w*", "?") and last
    end)
    assert.matches("MB, above max_wal_size", event.message)
    assert.matches("max_wal_size", error_of(rows).message)
    assert.matches("max_wal_size", select(2, reader:fetchval(READ)).message)
    assert(reader:execute "ROLLBACK")
    assert.equal(1, reader:fetchval(READ))
  end)

  it("does not keep its snapshot on a former leader", function()
    local rows = reader:rows(HUGE)
    assert(writer:execute "BEGIN DEFERRED")
    assert(writer:fetchval(READ))
    assert.matches("status 0", luadqlite("transfer", follower.address))
    local other = connect "cluster"
    eventually("the snapshots have ended", function()
      assert(other:execute(WRITE))
      dqlite.sleep(0.6)
      return has_no_reader()
    end)
    other:close()
    assert.is_string(error_of(rows).message)
    assert.is_nil((writer:fetchval(READ)))
    assert.same({}, leader:events "restarted")
  end)
end)
