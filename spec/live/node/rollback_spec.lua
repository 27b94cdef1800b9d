-- Elections among machines that were put back to old disk images (src/node/raft/rollback.h).
local cluster = require "spec.support.cluster"
local damage = require "spec.support.damage"
local eventually = require "spec.support.eventually"
local files = require "dqlite.node.files"
local scratch = require "spec.support.scratch"

local LATENCY = 0.05 -- seconds: an election begins after 0.75 to 1.5 s
local TWO_ELECTIONS_SECONDS = 60 * LATENCY

local nodes

local function run_on(node, sql)
  local conn = node:connect { database = "d" }
  local result = assert(conn:query(sql))
  conn:close()
  return result[1] and result[1][1]
end

local function values()
  return run_on(nodes:leader(), "SELECT group_concat(v) FROM t")
end

local function await_commit(node)
  eventually("node " .. node.id .. " has recorded the last commit", function()
    return files.committed(node.dir).index == nodes:leader():last_index()
  end)
end

local function roll_back(node)
  node:kill()
  assert.equal("", scratch.run(".", ("(rm -r %s; mv %s.image %s) 2>&1"):format(node.dir, node.dir,
    node.dir)))
end

-- Starts three voters and a standby, and takes images of the voters before the last write. That
-- write has a higher term than the next election among the images.
local function start()
  nodes = cluster.start { nodes = 4, roles = { [4] = "standby" }, latency = LATENCY }
  run_on(nodes:leader(), "CREATE TABLE t AS SELECT 'old' AS v")
  for i = 1, 3 do
    await_commit(nodes.nodes[i])
    damage.copy(nodes.nodes[i].dir, nodes.nodes[i].dir .. ".image")
  end
  for _, i in ipairs { 2, 3, 1, 2, 3, 1 } do nodes:transfer_to(nodes.nodes[i]) end
  run_on(nodes:leader(), "INSERT INTO t VALUES ('new')")
  for _, node in ipairs(nodes.nodes) do await_commit(node) end
  return nodes.nodes[1], nodes.nodes[2], nodes.nodes[3], nodes.nodes[4]
end

local function kill_all()
  for _, node in ipairs(nodes.nodes) do node:freeze() end
  for _, node in ipairs(nodes.nodes) do node:kill() end
end

local function restart(...)
  for _, node in ipairs { ... } do node:restart() end
end

after_each(cluster.stop_all)

describe("a voter that was rolled back", function()
  it("catches up from a leader that believes it to be up to date", function()
    start()
    local follower = nodes:followers()[1]
    roll_back(follower)
    follower:restart()
    await_commit(follower)
    nodes:transfer_to(follower)
    assert.equal("old,new", values())
  end)

  it("elects no leader that lacks a member's commits, but elects one that has them", function()
    local first, second, third, standby = start()
    kill_all()
    roll_back(first)
    roll_back(second)
    restart(standby, first, second)
    assert.is_false(nodes:replaces_within(third, TWO_ELECTIONS_SECONDS))
    third:restart()
    assert.equal("old,new", values())
  end)

  it("neither gives nor takes a vote once that member has gone, until it has a leader", function()
    local first, second, third, standby = start()
    kill_all()
    roll_back(first)
    roll_back(second)
    restart(standby, first)
    assert.is_false(nodes:replaces_within(third, TWO_ELECTIONS_SECONDS))
    standby:kill()
    second:restart()
    assert.is_false(nodes:replaces_within(third, 2 * TWO_ELECTIONS_SECONDS))
    roll_back(third)
    third:restart()
    run_on(nodes:leader(), "CREATE TABLE later (v)")
    await_commit(first)
    nodes:leader():kill()
    assert.equal("old", values())
  end)
end)
