-- What `luadqlite status` says while a machine is being replaced.
-- Tags: #waits
local diagnosis = require "dqlite.command.status_diagnosis"
local fake = require "spec.support.fake"
local members = require "spec.support.fake.members"
local search = require "spec.support.search"
local status_report = require "dqlite.command.status_report"
local write_probe = require "dqlite.command.write_probe"

describe("the status of a replacement", function()
  local leader, other, new

  -- The test write is skipped, as it is for a certificate without the right "admin".
  before_each(function() stub(write_probe, "write") end)
  after_each(function() write_probe.write:revert() end)

  local function start()
    leader, other, new = members.three()
    for _, node in ipairs(leader.list) do
      node.answers.QUERY_SQL = { fake.failure(1, "no SHOW") }
    end
  end

  local function read()
    local cluster = members.client(leader.address)
    assert(cluster:nodes())
    return assert(status_report.read(cluster, {}))
  end

  local function advice_on(address, report)
    local list = {}
    for _, each in ipairs((diagnosis.problems(report))) do
      if each.about == address then list[#list + 1] = each.advice end
    end
    return table.concat(list, "\n")
  end

  search.it("does not rely on a voter that has yet to learn of its promotion", function()
    start()
    assert.equal(1, read().spare)
    new.leader = nil
    new.list = { leader, other, { id = new.id, address = new.address, role = "standby" } }
    assert.equal(0, read().spare)
  end)

  search.it("does not advise restarting a node that is joining", function()
    start()
    local report = read()
    for _, node in ipairs(report.nodes) do
      if node.id == new.id then node.waits, node.follows, node.guarded = true, false, false end
    end
    assert.matches("^try again[^\n]*$", advice_on(new.address, report))
  end)

  search.it("advises more nodes only if there is none to promote", function()
    start()
    new.role, new.leader = "standby", nil
    assert.matches("^wait until another member", diagnosis.problems(read())[1].advice)
    members.form { leader, other }
    assert.matches("^add more nodes", diagnosis.problems(read())[1].advice)
  end)

  search.it("does not advise removing the placeholder at once", function()
    start()
    leader.list[3] = { id = "99", address = "127.83.5.190:1", role = "spare" }
    assert.matches("^wait for that machine", advice_on("127.83.5.190:1", read()))
  end)
end)
