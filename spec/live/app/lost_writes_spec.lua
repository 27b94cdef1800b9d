-- `luadqlite node` with files that lack acknowledged writes, and what its messages advise.
local consistently = require "spec.support.consistently"
local damage = require "spec.support.damage"
local eventually = require "spec.support.eventually"
local files = require "dqlite.node.files"
local salvage = require "dqlite.node.salvage"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local watchdog = require "spec.support.watchdog"

local cluster

local function run(...)
  local output, status = cluster:run("--timeout", tostring(watchdog.SECONDS), ...)
  assert(status == 0, output)
  return output
end

local function sh(node, command)
  assert.equal("", scratch.run(node.dir, ("(%s) 2>&1"):format(command)))
end

local function orders()
  return run("sql", "shop", "SELECT group_concat(item) FROM orders"):match "([^\n]*)\n$"
end

-- Returns once every node has recorded the commit.
local function order(item)
  run("sql", "shop", ("CREATE TABLE IF NOT EXISTS orders (item); INSERT INTO orders VALUES ('%s')")
    :format(item))
  for _, node in ipairs(cluster) do
    eventually("the commit is recorded", function()
      local log = consistently(cluster:by_role().dir .. "/data", salvage.plan)
      return files.committed(node.dir .. "/data").index == log.index
    end)
  end
end

local function restart(node)
  node:crash()
  node:start()
  node:await_event("ready", "")
end

after_each(function() cluster:stop() end)

describe("a single node", function()
  local node

  before_each(function()
    cluster = services.start(1)
    node = cluster[1]
    order "bolt"
  end)

  it("stops without its newest segment, and `recover` saves the rest", function()
    restart(node)
    order "nut"
    node:crash()
    sh(node, "rm data/open-*")
    node:start()
    node:await_event("failed", "luadqlite recover")
    eventually("it has exited", function() return not node.process:is_running() end)
    assert.matches("some of it is missing", (cluster:run("backup", "--dir", node.dir, "--all",
      cluster.place:fresh "set")))
    assert.matches("would be lost", run("recover", "--dir", node.dir, "--yes"))
    node:start()
    assert.equal("bolt", orders())
  end)

  it("does not start empty without any segment", function()
    node:crash()
    sh(node, "rm data/open-* data/0*")
    node:start()
    node:await_event("failed", "some of it is missing")
  end)
end)

describe("a cluster", function()
  before_each(function()
    cluster = services.start(3, "DQLITE_LATENCY=0.1")
    order "bolt"
  end)

  it("repairs a node without its segments", function()
    local _, follower = cluster:by_role()
    follower:crash()
    sh(follower, "rm -f data/open-* data/0*")
    follower:start()
    follower:await_event("repair", "some of it is missing")
    follower:await_voter()
    assert.matches("all 3 copies are intact", run("check", "shop"))
  end)

  it("sets aside the last copy of writes that an election has lost", function()
    -- An election before "nut" could give both histories the same term, which is not detected.
    for i = 1, 2 do sh(cluster[i], "cp -a data image") end
    order "nut"
    for _, node in ipairs(cluster) do node:crash() end
    for i = 1, 2 do
      sh(cluster[i], "rm -r data; mv image data")
      cluster[i]:start()
    end
    -- Equal terms would hide the conflict, and a slow machine adds elections to the first history.
    eventually("the second history has a later term", function()
      run("sql", "shop", "SELECT 1")
      local term = damage.vote(cluster[1].dir .. "/data")
      if term > damage.vote(cluster[3].dir .. "/data") then return true end
      for i = 1, 2 do cluster[i]:crash() end
      for i = 1, 2 do cluster[i]:start() end
    end)
    run("sql", "shop", "INSERT INTO orders VALUES ('washer')")
    cluster[3]:start()
    cluster[3]:await_event("repair", "luadqlite backup --dir")
    local rescued = cluster.place:fresh "rescued"
    run("backup", "--dir", cluster[3].dir .. "/data.damaged", "shop", rescued)
    run("restore", "rescued", rescued)
    assert.matches("nut", run("sql", "rescued", "SELECT item FROM orders"))
    assert.matches("bolt,washer", orders())
  end)
end)

describe("the only voter of two machines", function()
  local voter, standby

  before_each(function()
    cluster = services.plan(2)
    voter, standby = cluster[1], cluster[2]
    for _, node in ipairs(cluster) do node:start() end
    standby:await("/metrics", 200, 'dqlite_role{role="standby"} 1')
    order "bolt"
  end)

  it("does not lead without its standby's writes, and `recover` keeps them", function()
    voter:crash()
    sh(voter, "cp -a data image")
    voter:start()
    order "nut"
    voter:crash()
    sh(voter, "rm -r data; mv image data")
    voter:start()
    voter:await_event("damaged", "recover that node")
    for _, node in ipairs(cluster) do node:crash() end
    run("recover", "--dir", standby.dir, "--yes")
    standby:start()
    assert.equal("bolt,nut", orders())
  end)
end)
