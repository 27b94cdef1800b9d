-- `luadqlite status` changes nothing while it is unclear which cluster is the right one.
-- Tags: #waits
local diagnosis = require "dqlite.command.status_diagnosis"
local fake = require "spec.support.fake"
local members = require "spec.support.fake.members"
local search = require "spec.support.search"
local status_report = require "dqlite.command.status_report"
local write_probe = require "dqlite.command.write_probe"

local function read(nodes)
  local given = {}
  for i, node in ipairs(nodes) do
    given[i] = node.address
    for _, each in ipairs(node.list) do each.answers.QUERY_SQL = { fake.failure(1, "no SHOW") } end
  end
  return assert(status_report.read(members.client(given), {}))
end

describe("status", function()
  before_each(function() stub(write_probe, "write") end)
  after_each(function() write_probe.write:revert() end)

  search.it("writes to neither cluster in a tie", function()
    local report = read { members.three(), (members.three(members.OTHER)) }
    assert.same({ true, false }, { report.tie, report.works })
    assert.stub(write_probe.write).was_not_called()
  end)

  search.it("does not advise removing a member during a split", function()
    local a, b, c = members.three()
    members.form({ a, b, c }, b)
    members.form { a }
    local problems = diagnosis.problems(read { a, b, c })
    assert.matches("has split", problems[1].problem)
    for _, each in ipairs(problems) do assert.not_matches("luadqlite remove", each.advice) end
  end)
end)
