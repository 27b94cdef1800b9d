-- When a damaged node may give up its data, with a scripted cluster and without real time.
-- spec/faults/crash/repair_spec.lua repairs real nodes.
local directory = require "dqlite.app.directory"
local eventually = require "spec.support.eventually"
local node_core = require "dqlite.node_core"
local repair = require "dqlite.app.repair"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"

local HERE, OTHER = "10.0.0.1:9001", "10.0.0.2:9001"
local OLD_ID, DAMAGE = "11", "a flipped bit"

describe("the repair of a damaged node", function()
  local place, env, report

  before_each(function()
    place = scratch.new()
    scratch.run(place.path, "mkdir data; echo precious >data/file")
    stub(node_core, "disk_space", 1e9)
    env = {
      id = "12",
      address = HERE,
      known_addresses = function() return { HERE, OTHER } end,
      members_from_leader = function() return { { id = OLD_ID, address = HERE } } end,
      join = function() return true end,
      report_damage = function(text) report = text end,
      pause = function() error("waits: " .. report, 0) end,
      give_up = function(format, ...) error("gives up: " .. format:format(...), 0) end,
      log = function() end,
    }
  end)

  after_each(function()
    node_core.disk_space:revert()
    place:close()
  end)

  local function run() repair.run(env, place.path, OLD_ID, { text = DAMAGE }) end

  local function assert_keeps_data(pattern)
    assert.error_matches(run, pattern)
    assert.equal("precious\n", scratch.read(place.path .. "/data/file"))
  end

  it("sets the data aside only once the leader has replaced the old id", function()
    env.join = function() return nil, "no leader" end
    assert_keeps_data "^waits: .*has not replaced this member"
    assert.equal(DAMAGE, directory.recorded_damage(place.path, OLD_ID))
    env.join = function() return true end
    run()
    assert.same({ "data.damaged", "repair" }, scratch.names(place.path))
  end)

  it("waits for a leader that lists the node, by its id and its address", function()
    for _, member in ipairs { { id = "13", address = HERE }, { id = OLD_ID, address = OTHER } } do
      env.members_from_leader = function() return { member } end
      assert_keeps_data "^waits: .*does not list this node"
    end
    env.members_from_leader = function() return nil end
    assert_keeps_data "^waits: .*when the other members have a leader"
  end)

  it("waits for room for a second copy", function()
    node_core.disk_space.returns(1e6)
    assert_keeps_data "^waits: .*when there is enough space"
  end)

  it("is not repeated within a day", function()
    directory.save_repair(place.path, "10", DAMAGE, { OTHER })
    assert_keeps_data "^gives up: .*already repaired less than a day ago"
  end)
end)

describe("a node whose repair has begun", function()
  it("does not run under its old id again, even if its files look intact", function()
    local cluster = services.start(1)
    finally(function() cluster:stop() end)
    local node = cluster[1]
    node.process:stop "TERM"
    directory.save_repair(node.dir, directory.load_member(node.dir).id, DAMAGE, {})
    node:start()
    local event = eventually("it has decided", function()
      return node:events "ready"[1] or node:events "damaged"[1]
    end)
    assert.matches(DAMAGE, event.message)
  end)
end)
