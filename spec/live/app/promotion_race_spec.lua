-- A new member and the leader both assign roles, and may promote a node at the same time. The nodes
-- are fake, but this needs dqlite.node_core.
-- Tags: #waits
local cluster_monitor = require "dqlite.app.cluster_monitor"
local fake = require "spec.support.fake"
local maintenance = require "dqlite.app.maintenance"
local members = require "spec.support.fake.members"
local node_list = require "dqlite.util.node_list"
local node_monitor = require "dqlite.app.node_monitor"
local search = require "spec.support.search"

local ROLES = { [0] = "voter", "standby", "spare" }

describe("a promotion that races with another", function()
  local leader, spare, assigned

  -- Starts two voters and some spares. `assigned` lists the roles that this client assigns.
  local function start(spares)
    local nodes = {}
    for id = 1, 2 + spares do
      nodes[id] = members.node(id)
      nodes[id].role = id > 2 and "spare" or nil
      nodes[id].answers.QUERY_SQL = { fake.failure(1, "no SHOW") }
    end
    members.form(nodes)
    leader, spare, assigned = nodes[1], nodes[3], {}
    function leader.answers.ASSIGN(request)
      local node, role = node_list.find_id(nodes, request.id), ROLES[request.role]
      if node.role == role then return { fake.failure(1, "server role is not valid") } end
      node.role, assigned[#assigned + 1] = role, node.id .. " " .. role
      return { fake.frame("EMPTY", {}) }
    end
    return members.client(leader.address)
  end

  -- The other client gives the spare this role just before a node gets its first such request.
  local function overtake(node, name, role)
    local answer = node.answers[name]
    node.answers[name] = function(...)
      spare.role, node.answers[name] = role, answer
      return type(answer) == "function" and answer(...) or answer
    end
  end

  -- Runs the loop of the leader's process until it is ready.
  local function maintain(cluster)
    local idle = setmetatable({}, { __index = function() return function() end end })
    local stubs = { stub(node_monitor, "new", function() return idle end),
      stub(cluster_monitor, "new", function() return idle end) }
    local _, err = pcall(maintenance.run, {
      cluster = cluster, id = leader.id,
      config = { voters = 3, standbys = 1, dir = "/nonexistent" },
      env = { identify = idle.identify, report_ready = function() error("ready", 0) end } })
    for _, each in ipairs(stubs) do each:revert() end
    assert.equal("ready", err)
  end

  search.it("continues if the other has just made the node a standby", function()
    local cluster = start(1)
    overtake(leader, "ASSIGN", "standby")
    assert(cluster:assign(spare.id, "voter"))
    assert.same({ "3 voter" }, assigned)
  end)

  search.it("does not demote a node that became a voter while it was being checked", function()
    local cluster = start(1)
    overtake(spare, "QUERY_SQL", "voter")
    search.fails("sql", cluster:assign(spare.id, "voter"))
    assert.same({}, assigned)
  end)

  search.it("still fails if the node cannot become a standby", function()
    local cluster = start(1)
    leader.answers.ASSIGN = { fake.failure(1, "out of luck") }
    assert.matches("out of luck", search.fails("sql", cluster:assign(spare.id, "voter")).message)
  end)

  search.it("fails definitely if the leader is lost before the role is read again", function()
    local cluster, answer = start(1), spare.answers.QUERY_SQL
    function spare.answers.QUERY_SQL()
      leader.answers.CLUSTER = {}
      return answer
    end
    assert.is_false(search.fails("timeout", cluster:assign(spare.id, "voter")).ambiguous)
    assert.same({}, assigned)
  end)

  search.it("does not make a node replace the voter that the other has promoted", function()
    local cluster = start(2)
    overtake(spare, "QUERY_SQL", "voter")
    maintain(cluster)
    assert.same({ "4 standby" }, assigned)
  end)

  search.it("does not demote a spare that became a voter during the survey", function()
    local cluster = start(2)
    leader.list[4].role = "voter"
    overtake(spare, "QUERY_SQL", "voter")
    maintain(cluster)
    assert.same({}, assigned)
  end)

  search.it("still moves on to the next candidate if the leader refuses the first", function()
    local cluster, answer = start(2), leader.answers.ASSIGN
    function leader.answers.ASSIGN(request)
      return request.id == spare.id and { fake.failure(1, "out of luck") } or answer(request)
    end
    maintain(cluster)
    assert.same({ "4 standby", "4 voter" }, assigned)
  end)

  search.it("waits only once for a leader that has stopped responding", function()
    local cluster = start(1)
    function leader.answers.ASSIGN() members.freeze(leader) end
    local searches = spy.on(cluster, "nodes")
    maintain(cluster)
    assert.spy(searches).was_called(1) -- at the top of the loop
  end)
end)
