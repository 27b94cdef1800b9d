-- What a starting node reports if it can use no leader.
-- Tags: #waits #node
local members = require "spec.support.fake.members"
local search = require "spec.support.search"

-- Runs the main loop of the first node until it pauses, and returns what it has reported.
local function first_report(...)
  local addresses, reported = {}, {}
  for i, node in ipairs { ... } do addresses[i] = node.address end
  local env = {
    report = function(text) reported.waiting = text end,
    report_obstacle = function(text) reported.obstacle = text end,
    pause = function() error("paused", 0) end,
  }
  assert.same({ false, "paused" }, { pcall(require "dqlite.app.maintenance".run, {
    env = env,
    config = { members = addresses, own_address = addresses[1] },
    server = { disk_error = function() end },
    cluster = members.client(addresses),
    had_log = true,
  }) })
  return reported
end

describe("a starting node", function()
  search.it("reports a split whose sides are tied", function()
    local a, b, c = members.three()
    for _, node in ipairs { a, b, c } do members.form { node } end
    local reported = first_report(a, b, c)
    assert.is_nil(reported.waiting)
    assert.matches("the cluster has split", reported.obstacle)
  end)

  search.it("does not call a tie between two clusters a split", function()
    local reported = first_report(members.three(), (members.three(members.OTHER)))
    assert.is_nil(reported.obstacle)
    assert.matches("different clusters", reported.waiting)
  end)

  search.it("does not look for a split during an election", function()
    local a, b, c = members.three()
    members.form({ a, b, c }, false)
    assert.matches("an election may be in progress", first_report(a, b, c).waiting)
    assert.equal(0, search.count_requests(a, "DESCRIBE"))
  end)
end)
