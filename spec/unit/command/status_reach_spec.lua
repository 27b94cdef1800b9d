-- How `status` judges a voter that only the leader can reach.
local find_unreachable = require "dqlite.command.status_reach"

local HOUR = 3600
local HEALTH = { leader = "a", voters = 2, answering = 1, quorum = false, nodes = {
  { id = "1", address = "a", role = "voter", answers = true, leader = "a" },
  { id = "2", address = "b", role = "voter", answers = false },
} }

-- The leader reports these silences in turn, in election timeouts.
local function judge(silences)
  local reader = {
    status = function() return { election_timeout = HOUR } end,
    show = function()
      return { { id = "2", silent_seconds = table.remove(silences, 1) * HOUR } }
    end,
  }
  local quorum, silent = find_unreachable(HEALTH, { a = reader }, HOUR)
  return { quorum = quorum, heard = silent[1].heard }
end

describe("a voter that the command cannot reach", function()
  it("counts if it responds to the leader within an election timeout", function()
    assert.same({ quorum = true, heard = true }, judge { 0.3, 0.9, 0 })
  end)

  it("is down after a longer silence, even if it has only just stopped", function()
    assert.same({ quorum = false, heard = false }, judge { 0.1, 1.1 })
  end)
end)

describe("a standby that only the leader can reach", function()
  it("does not count toward the quorum", function()
    local health = { leader = "a", voters = 2, answering = 1, quorum = false,
      nodes = { HEALTH.nodes[1], HEALTH.nodes[2], { id = "3", address = "c", role = "standby" } } }
    local reader = { status = function() end,
      show = function() return { { id = "3", silent_seconds = 0 } } end }
    local quorum, silent = find_unreachable(health, { a = reader }, HOUR)
    assert.same({ false, true }, { quorum, silent[2].heard })
  end)
end)
