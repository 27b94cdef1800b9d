-- The statistics of a node that has replaced a member at the same address. The nodes are fake, but
-- this needs dqlite.node_core.
-- Tags: #waits
local directory = require "dqlite.app.directory"
local fake = require "spec.support.fake"
local members = require "spec.support.fake.members"
local scratch = require "spec.support.scratch"
local search = require "spec.support.search"
local stats = require "dqlite.app.stats"
local stores = require "dqlite.store"

describe("the statistics of a replacement", function()
  local place, leader, other, new, old

  -- The new node has received the log only up to a point at which its predecessor was a voter.
  local function replace()
    leader, other, new = members.three()
    new.role, old = "standby", { id = "99", address = new.address, role = "voter" }
    members.form { leader, other, new }
    new.list = { leader, other, old }
    for _, node in ipairs(leader.list) do
      node.answers.QUERY_SQL = { fake.failure(1, "no SHOW") }
    end
  end

  local function collect()
    local collector = stats.collector(new.address, new.address)
    collector.options.loop, collector.own_options.loop = search.loop, search.loop
    local result = collector:collect(place.path, { state = "ready" })
    collector:close()
    return result
  end

  local function hide_id()
    new.answers.CLIENT = { fake.frame("WELCOME", { heartbeat = 15000 }) }
  end

  before_each(function() place = scratch.new() end)
  after_each(function() place:close() end)

  search.it("have its own role while its log still lists the predecessor", function()
    replace()
    local result = collect()
    assert.same({ "standby", leader.address }, { result.role, result.leader })
  end)

  search.it("have its own role while cluster.yaml still lists the predecessor", function()
    replace()
    new.list, new.role = {}, "spare"
    assert(stores.yaml(place.path .. "/cluster.yaml"):set {
      { id = leader.id, address = leader.address, role = "voter" }, old })
    assert.equal("spare", collect().role)
  end)

  search.it("call it a voter only once it has received its promotion", function()
    replace()
    new.role, new.list[3] = nil, { id = new.id, address = new.address, role = "standby" }
    assert.equal("standby", collect().role)
    members.form { leader, other, new }
    assert.equal("voter", collect().role)
  end)

  search.it("have no role, rather than the predecessor's, without a leader", function()
    replace()
    leader.leader, other.leader = nil, nil
    assert.is_nil(collect().role)
  end)

  search.it("do not call it the leader if a member still follows the predecessor", function()
    replace()
    new.list, leader.leader, other.leader = leader.list, old, nil
    local result = collect()
    assert.same({ false, "the node has no leader" }, { result.is_leader, result.problem })
  end)

  search.it("do not call it ready if the leader lists another id at its address", function()
    replace()
    new.list, leader.list = leader.list, new.list
    assert.equal("the node is not a member of the cluster", collect().problem)
  end)

  search.it("take its id from the directory if the node does not tell it", function()
    replace()
    hide_id()
    directory.save_member(place.path, { id = new.id, address = new.address, members = {} })
    assert.equal("standby", collect().role)
  end)

  search.it("go by its address if the directory is unreadable too", function()
    replace()
    hide_id()
    new.list = leader.list
    scratch.run(place.path, "mkdir member")
    assert.equal("standby", collect().role)
  end)
end)
