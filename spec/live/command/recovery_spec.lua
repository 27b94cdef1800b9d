-- The procedures under "Recover from a lost quorum" in docs/running-a-cluster.md.
local app_timing = require "spec.support.app_timing"
local authority = require "spec.support.authority"
local damage = require "spec.support.damage"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local generation = require "dqlite.node.generation"
local patient = require "spec.support.patient"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local ORDERS = "SELECT group_concat(item) FROM orders"

local cluster, pool

local function run(...)
  local output, status = cluster:run(...)
  assert(status == 0, output)
  return output
end

local function start(count)
  cluster = services.start(count, "LUA_INIT=" .. subprocess.quote(app_timing()))
  pool = assert(dqlite.create_pool(cluster.addresses, patient { database = "shop" }))
  assert(pool:execute "CREATE TABLE orders AS SELECT 'shared' AS item")
  run "status" -- waits until all have stored that
end

local function order(item)
  eventually("the pool is connected", function() return pool:fetchval "SELECT 1" end)
  assert(pool:execute("INSERT INTO orders VALUES (?)", item))
end

local function recover(service)
  local output = run("recover", "--dir", service.dir, "--yes")
  service:start()
  service:await("/readyz", 200)
  return output
end

local function rejoin(service)
  service.process:stop "TERM"
  assert(os.rename(service.dir, service.dir .. ".old"))
  service:start()
  service:await_event("ready", "is a member")
end

-- Recovers a node that has missed a write. Then the others come back.
local function recover_too_early()
  start(3)
  local first, second, survivor = cluster:by_role()
  survivor:crash()
  order "missed"
  first:crash()
  second:crash()
  recover(survivor)
  order "since"
  first:start()
  second:start()
  for _, old in ipairs { first, second } do old:await_event("superseded", "may hold writes") end
  return survivor, first, second
end

describe("after a recovery", function()
  after_each(function()
    pool:close()
    cluster:stop()
  end)

  it("old nodes stop, their writes can be rescued, and they can rejoin", function()
    local survivor, first, second = recover_too_early()
    assert.equal("shared,since", pool:fetchval(ORDERS))
    first:await("/readyz", 503, "without this node")
    local output, status = cluster:run("status", "--strict")
    assert.matches(first.address .. " [^\n]* superseded\n.*backup %-%-dir", output)
    assert.equal(3, status)

    survivor.process:stop "TERM"
    output = cluster:run "status"
    assert.matches("start the recovered node", output)
    assert.not_matches("luadqlite re[mc]ove", output)
    survivor:start()
    survivor:await("/readyz", 200)

    local file = cluster.place:fresh "shop"
    run("backup", "--dir", first.dir, "shop", file)
    run("restore", "shop_old", file)
    assert.matches("shared,missed", run("sql", "shop_old", ORDERS))
    rejoin(first)
    rejoin(second)
    eventually("all is well", function()
      output = cluster:run("status", "--strict")
      return output:find "healthy and can survive", output
    end)
  end)

  it("a mistaken one can be abandoned, and clients follow", function()
    local survivor, first, second = recover_too_early()
    first.process:stop "TERM"
    assert.matches("already been recovered", (cluster:run("recover", "--dir", first.dir, "--yes")))
    for _, service in ipairs(cluster) do service.process:stop "TERM" end
    assert.matches("abandons that recovery", recover(first))
    rejoin(second)
    rejoin(survivor)
    order "last"
    assert.equal("shared,missed,last", pool:fetchval(ORDERS))
  end)

  it("at a new address, the node stays ready, and `status` shows both sides", function()
    start(3)
    for _, service in ipairs(cluster) do service:crash() end
    local moved = cluster[3]
    moved.address = "127.0.0.1:" .. ports.free()
    cluster.addresses[3] = moved.address
    moved.variables = moved.variables .. " DQLITE_MEMBERS=" .. table.concat(cluster.addresses, ",")
    run("recover", "--dir", moved.dir, "--address", moved.address, "--yes")
    for _, service in ipairs(cluster) do service:start() end
    moved:await("/readyz", 200)
    local output = eventually("both old nodes are shown", function()
      local text = cluster:run "status"
      return text:find "still running\n.*still running\n" and text, text
    end)
    assert.matches(moved.address .. " [^\n]* leader\n", output)
    assert.not_matches("luadqlite remove", output)
  end)

  it("a machine that joins is bound to the new generation before it gets a log", function()
    start(3)
    for _, service in ipairs(cluster) do
      service:crash()
      service.variables = service.variables .. " DQLITE_VOTERS=1 DQLITE_STANDBYS=0"
    end
    recover(cluster[3])
    rejoin(cluster[1])
    assert.equal("spare", assert(dqlite.cluster(cluster.addresses, patient())):nodes()[2].role)
    assert.equal(1, generation.read(cluster[1].dir .. "/data"))
  end)

  for _, state in ipairs { "intact", "damaged" } do
    it("by root, all files of a node that was " .. state .. " belong to the service", function()
      start(1)
      if uv.getuid() ~= 0 then return pending "needs root" end
      local node = cluster[1]
      order "last"
      node.process:stop "TERM"
      if state == "damaged" then damage.flip(damage.find(node.dir .. "/data", "last")) end
      scratch.run(node.dir, "rm *.lock data/*lock; chown -R 65534:65534 .")
      run("recover", "--dir", node.dir, "--address", node.address, "--yes")
      assert.equal("", scratch.run(node.dir, "find . ! -uid 65534 -o ! -gid 65534"))
    end)
  end
end)

describe("luadqlite recover", function()
  it("does not take voters for lost because it lacks the TLS options", function()
    local place = scratch.new()
    cluster = services.start(3, authority.new(place:fresh "keys"):variables "cluster")
    finally(function()
      cluster:stop()
      place:close()
    end)
    cluster[3]:crash()
    local output, status = cluster:run("recover", "--dir", cluster[3].dir, "--yes")
    assert.matches("the quorum may be intact.*TLS", output)
    assert.equal(1, status)
  end)
end)
