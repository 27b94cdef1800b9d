-- An address of one cluster leads to a node of another one, as when a machine's address was given
-- away. Raft's messages name no cluster, so the nodes have to tell the two apart.
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local eventually = require "spec.support.eventually"
local proxy = require "spec.support.proxy"
local scale = require "spec.support.scale"

local SECONDS = scale.count(6)

describe("two clusters, of which an address leads to the other,", function()
  after_each(function()
    cluster.stop_all()
    proxy.stop_all()
  end)

  local function start(name)
    local self = cluster.start { cuttable = true, ids = { "1", name .. "02", name .. "03" } }
    local conn = self:leader():connect()
    assert(conn:execute(("CREATE TABLE t%s (a)"):format(name)))
    conn:close()
    return self
  end

  -- Writes once, if there is a leader. Returns how many rows that added.
  local function write(self, name)
    for _, node in ipairs(self.nodes) do
      local conn = node:is_awake()
        and require "dqlite".connect(node.inner, { timeout = 0.2, connect_timeout = 0.2 })
      if conn then
        local done = conn:execute(("INSERT INTO t%s VALUES (1)"):format(name))
        conn:close()
        if done then return 1 end
      end
    end
    return 0
  end

  -- Each has its own table, with the rows that were confirmed, on all nodes.
  local function check(self, name, written)
    for _, node in ipairs(self.nodes) do
      if not node:is_running() then node:restart() end
    end
    eventually("the cluster has a leader again", function()
      local leader = self:settle()
      local conn = leader:connect()
      local tables = conn:fetch "SELECT name FROM sqlite_schema"
      if tables then assert.same({ { name = "t" .. name } }, tables) end
      local rows = tables and conn:fetchval(("SELECT count(*) FROM t%s"):format(name))
      conn:close()
      return rows and rows >= written
    end)
  end

  it("keep their own rows while both write and leaders stop", function()
    local a, b = start "1", start "2"
    local lent, host = a.nodes[3], b.nodes[3]
    lent:stop()
    lent.proxy:lead_to(host.inner)
    lent.proxy:cut()
    local of_a, of_b, deadline = 0, 0, core.now() + SECONDS
    local function round()
      local leader = b:leader()
      leader:kill()
      for _ = 1, 20 do
        of_a = of_a + write(a, "1")
        of_b = of_b + write(b, "2")
        core.sleep(0.05)
      end
      leader:restart()
      return of_a > 0 and of_b > 0
    end
    eventually("both have written", round)
    while core.now() < deadline do round() end
    lent.proxy:lead_to(lent.inner)
    lent.proxy:cut()
    check(a, "1", of_a)
    check(b, "2", of_b)
  end)
end)
