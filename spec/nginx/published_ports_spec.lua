-- Clients in nginx that reach the nodes only at other addresses than the advertised ones, as
-- through `docker run -p` or `kubectl port-forward`.
local cluster = require "spec.support.cluster"
local nginx_cluster = require "spec.nginx.nginx_cluster"

-- Each client reads, which is retried after a failover, and then inserts a row. Returns the number
-- of rows, and how many connections the two pools have opened.
local INSERT = [[
  local published, connects = require "spec_published", 0
  kept.pools = kept.pools or {
    assert(dqlite.create_pool(published, { timeout = WATCHDOG, max_size = 1 })),
    assert(dqlite.create_pool(published,
      { timeout = WATCHDOG, max_size = 1, shared_dict = "leaders" })),
  }
  for _, each in ipairs(kept.pools) do
    assert(each:fetchval "SELECT count(*) FROM t")
    assert(each:execute "INSERT INTO t VALUES (1)")
    connects = connects + each:stats().connects
  end
  local db = require "resty.dqlite":new()
  db:set_timeout(WATCHDOG * 1000)
  assert(db:connect { cluster = published })
  local count = assert(db:query "SELECT count(*) AS n FROM t")[1].n
  assert(db:query "INSERT INTO t VALUES (1)")
  local is_reused = db:get_reused_times() > 0
  assert(db:set_keepalive())
  return count + 1, connects, is_reused]]

describe("pools and resty.dqlite behind published ports", function()
  after_each(nginx_cluster.stop_all)

  -- The nodes advertise their proxies. Once each node has led, it is connected to all the others,
  -- so the proxies can stop accepting connections.
  local function start(fault)
    local three, published = cluster.start { cuttable = true, latency = cluster.STEADY }, {}
    for i, node in ipairs(three.nodes) do
      three:transfer_to(node)
      three:settle()
      published[i] = node.inner
    end
    local conn = three:leader():connect()
    assert(conn:execute "CREATE TABLE t (a)")
    conn:close()
    for _, node in ipairs(three.nodes) do node.proxy[fault](node.proxy) end
    return three, nginx_cluster.start_inside(three, { http = "lua_shared_dict leaders 1m;",
      lua = { spec_published = ("return { %q, %q, %q }"):format(table.unpack(published)) } })
  end

  for _, case in ipairs {
    { "dies, and advertised addresses refuse connections", leader = "kill", proxy = "refuse" },
    { "hangs, and advertised addresses drop packets", leader = "freeze", proxy = "vanish" },
  } do
    it("reuse connections and fail over if the leader " .. case[1], function()
      local three, server = start(case.proxy)
      local rows = 0
      local function insert_in_each_worker()
        for _, pid in ipairs(server:workers()) do
          local conn = server:connection(pid)
          local inside = nginx_cluster.inside(server, conn)
          inside(INSERT) -- a worker's pool starts with its second request
          local _, connects = inside(INSERT)
          rows = rows + 9
          assert.same({ rows, connects, true }, { inside(INSERT) })
          conn:close()
        end
      end
      insert_in_each_worker()
      local leader = three:leader()
      leader[case.leader](leader)
      insert_in_each_worker()
      assert.equal(36, rows)
      assert.same({}, server:errors())
    end)
  end
end)
