-- What a restore concludes from the leader's quota before it changes anything.
-- Tags: #waits
local fake = require "spec.support.fake"
local members = require "spec.support.fake.members"
local restore_size = require "dqlite.cluster.restore_size"
local search = require "spec.support.search"

local MB = 1000000
local FULL = fake.rows {
  columns = { "quota_enforced", "quota_bytes", "quota_used_bytes", "quota_reserve_bytes",
    "quota_memory_bytes", "quota_node" },
  { 1, 20 * MB, 20 * MB, 0, 200 * MB, "a:1" },
}

-- Replaces databases of 10 MB by files of these megabytes, atomically up to 5 MB.
local function check(megabytes, response)
  local leader, headers = members.three(), {}
  leader:on("SHOW NODE", { response })
  leader:on("PRAGMA page_count", { fake.rows { columns = { "n" }, { 10 } } })
  leader:on("PRAGMA page_size", { fake.rows { columns = { "n" }, { MB } } })
  for name, size in pairs(megabytes) do
    headers[name] = { page_count = size, page_size = MB, freelist_count = 0 }
  end
  return restore_size.check_quota(members.client(leader.address), headers, 5 * MB)
end

describe("a restore into a full cluster", function()
  search.it("gets room from a database that shrinks, unless that keeps its free pages", function()
    assert(check({ a = 6, b = 12 }, FULL))
    for _, megabytes in ipairs { { a = 4, b = 12 }, { a = 12, b = 4 } } do
      assert.equal("SQLITE_FULL", search.fails("sql", check(megabytes, FULL)).name)
    end
  end)

  search.it("does not take a lost response for the absence of a quota", function()
    search.fails("closed", check({ a = 12 }, "close"))
  end)
end)
