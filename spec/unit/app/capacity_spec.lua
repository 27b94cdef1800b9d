local capacity = require "dqlite.cluster.capacity"
local roles = require "dqlite.app.roles"

describe("the quota", function()
  it("has a state for each size", function()
    for used, state in pairs { [79] = "ok", [80] = "nearly_full", [97] = "nearly_full",
      [98] = "full", [101] = "full", [200] = "not_enforced" } do
      local quota = capacity.quota { quota_bytes = 100, quota_used_bytes = used, quota_node = "a:1",
        quota_memory_bytes = 500, quota_enforced = used == 200 and 0 or 1 }
      assert.equal(state, quota.state)
      assert.equal(state == "ok", capacity.diagnose(quota) == nil)
    end
  end)
end)

describe("a promotion", function()
  local function row(memory)
    return { memory_limit_bytes = memory, own_quota_bytes = memory / 4 }
  end

  -- The data needs a memory of 800, the leader has 1000, and a standby has 200.
  local function is_refused(candidate, voter)
    local nodes = { { role = "voter", row = row(1000) }, { role = "voter", row = voter },
      { role = "standby", row = row(200) } }
    return capacity.diagnose_candidate({ address = "a:1", row = candidate }, nodes,
      { quota_used_bytes = 200, quota_memory_bytes = 200 },
      function(node) return node.row end) ~= nil
  end

  it("needs room for the data, or the memory of the smallest voter", function()
    assert.is_false(is_refused(row(800), row(1000)))
    assert.is_true(is_refused(row(799), row(1000)))
    assert.is_false(is_refused(row(380), row(400)))
    assert.is_true(is_refused(row(379), row(400)))
  end)

  it("is allowed if the node may be as large as the smallest voter", function()
    assert.is_false(is_refused({}, row(1000)))
    assert.is_false(is_refused(nil, row(1000)))
    assert.is_false(is_refused(row(100), {}))
    assert.is_false(is_refused(row(200), nil))
    assert.is_true(is_refused(row(100), nil))
  end)

  it("is not attempted for a node that is too small", function()
    assert.is_nil(roles.adjust({ { id = "1", role = "voter", answers = true },
      { id = "2", role = "spare", answers = true, memory_problem = "too small" } }, "1",
      { voters = 3, standbys = 3 }))
  end)
end)
