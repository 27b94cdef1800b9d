-- Every call of a connection within an nginx worker, on a real node.
-- Tags: #quick
local calls = require "spec.support.calls"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local cluster = require "spec.support.cluster"
local scratch = require "spec.support.scratch"

local CALL = [[
  local calls = require "spec.support.calls"
  local call, conn = calls.list[%d], assert(dqlite.connect(where, { database = "calls" }))
  assert(conn:script(calls.SCHEMA))
  local wrong = calls.unexpected(call, calls.run(call, conn, call.before and call.before(conn)))
  local is_open = conn:is_open() and conn:in_transaction()
  conn:close()
  conn = assert(dqlite.connect(where, { database = "calls" }))
  local counts = conn:fetchall "SELECT sum(a > 3), count(*) FROM t"
  conn:close()
  local inserted, rows = counts[1][1], counts[1][2]
  return wrong or false, is_open, { INSERT = inserted, DELETE = 3 + inserted - rows }]]

describe("a connection in a request", function()
  local server, inside

  setup(function()
    local one = cluster.start { nodes = 1 }
    server = nginx_cluster.start_inside(one)
    inside = nginx_cluster.inside(server)
  end)
  teardown(function()
    local errors = server and server:errors()
    nginx_cluster.stop_all()
    assert.same({}, errors)
  end)

  for i, call in ipairs(calls.list) do
    if not (call.version or call.simulated or call.busy) then
      it("gives the result of " .. call.name, function()
        local committed = { INSERT = 0, DELETE = 0 }
        for _, text in ipairs(call.writes or {}) do
          local verb = text:match "%u+"
          committed[verb] = committed[verb] and committed[verb] + 1
        end
        local stays_open = call.by_hand and call.fails ~= nil or false
        assert.same({ false, stays_open, committed }, { inside(CALL:format(i)) })
      end)
    end
  end

  it("stays usable after a break in a result of many frames", function()
    assert.same({ 10, 42 }, { inside [[
      local conn, seen = assert(dqlite.connect(where)), 0
      for row in conn:rows [=[WITH RECURSIVE c(x) AS (VALUES(1) UNION ALL
        SELECT x + 1 FROM c WHERE x < 20000) SELECT x, hex(zeroblob(50)) FROM c]=] do
        seen = row.x
        if seen == 10 then break end
      end
      local value = conn:fetchval "SELECT 42"
      conn:close()
      return seen, value]] })
  end)

  it("shows its state", function()
    local shown, address, closed = inside [[
      local conn = assert(dqlite.connect(where[1], { database = "other",
        connect_timeout = WATCHDOG }))
      local shown, address = tostring(conn), conn.address == where[1] and conn.database
      assert(conn:is_open())
      conn:close()
      conn:close()
      return shown, address, conn:is_open()]]
    assert.matches("^dqlite connection to 127.0.0.1:%d+ %(open%)$", shown)
    assert.same({ "other", false }, { address, closed })
  end)

  it("raises for misuse at the caller's line", function()
    local text, closed = inside [[
      local conn = assert(dqlite.connect(where))
      local text = raises(function() conn:fetch(1) end)
      conn:close()
      return text, raises(function() conn:fetch "SELECT 1" end)]]
    assert.matches("^inside:2: ", text)
    assert.matches("^inside:4: .*closed", closed)
  end)

  it("waits and retries without blocking the worker", function()
    local seconds, answer, tries, ticks = inside [[
      local ticks, over = 0, false
      local thread = ngx.thread.spawn(function()
        while not over do
          ngx.sleep(0.005)
          ticks = ticks + 1
        end
      end)
      local seconds = elapsed(function() dqlite.sleep(0.06) end)
      local tries = 0
      local answer = dqlite.retry(function(n)
        tries = n
        local _, err = dqlite.connect "127.0.0.1:1"
        if n < 3 then return nil, err end
        return "done"
      end)
      over = true
      ngx.thread.wait(thread)
      return seconds, answer, tries, ticks]]
    assert.is_true(seconds >= 0.055)
    assert.same({ "done", 3 }, { answer, tries })
    assert.is_true(ticks >= 2)
  end)

  it("refuses luv's loop, and names the loops that work", function()
    local run, spawn, named = inside [[
      return raises(function() dqlite.run(print) end), raises(function() dqlite.spawn(print) end),
        raises(function() dqlite.connect(where, { loop = "luv" }) end)]]
    for _, text in ipairs { run, spawn, named } do
      assert.matches("^inside:%d: ", text)
      assert.matches("ngx.thread.spawn", text, 1, true)
    end
  end)

  it("refuses a loop that would block the worker", function()
    local text = inside [[
      return raises(function() dqlite.connect(where, { loop = "blocking" }) end)]]
    assert.matches("^inside:1: ", text)
    assert.matches("block", text)
  end)

  it("reports unknown options, malformed addresses and missing nodes", function()
    local unknown, malformed, refused = inside [[
      local _, malformed = dqlite.connect "nonsense:"
      local _, refused = dqlite.connect "127.0.0.1:1"
      return raises(function() dqlite.connect(where, { tiemout = 1 }) end), malformed, refused]]
    assert.matches("tiemout", unknown)
    assert.equal("value", malformed.kind)
    assert.equal("connect", refused.kind)
  end)

  it("connects with the option direct", function()
    assert.equal(5, inside [[
      local conn = assert(dqlite.connect(where[1], { direct = true, connect_timeout = WATCHDOG }))
      local value = conn:fetchval "SELECT 5"
      conn:close()
      return value]])
  end)

  it("works through the LuaSQL facade", function()
    local before, rows, count, closed = inside [[
      assert(pool:script(require "spec.support.calls".SCHEMA))
      local conn = assert(require "dqlite.luasql".dqlite(where):connect "default")
      conn:setautocommit(false)
      local before, rows = conn:execute "DELETE FROM t WHERE a = 1", {}
      local cur = assert(conn:execute "SELECT a, b FROM t ORDER BY a")
      while cur:fetch(rows) do end
      assert(conn:rollback())
      local count = conn:execute("SELECT count(*) FROM t"):fetch()
      collectgarbage()
      return before, rows, count, conn:close()]]
    assert.same({ 1, { 3, "three" }, 3, true }, { before, rows, count, closed })
  end)
end)

describe("a cluster in a request", function()
  after_each(nginx_cluster.stop_all)

  it("dumps a database, into files and into memory", function()
    local server, place = nginx_cluster.start_inside(cluster.start { nodes = 1 }), scratch.new()
    local sizes = nginx_cluster.inside(server)(([[
      assert(pool:script "CREATE TABLE t (a); INSERT INTO t VALUES (randomblob(3000000))")
      local cluster = assert(dqlite.cluster(where))
      local files = assert(cluster:dump "default")
      local sizes = assert(cluster:dump("default", { to = %q }))
      return { memory = #files.default + #files["default-wal"], file = sizes.default }]]):format(
      place.path))
    assert.is_true(sizes.memory > 3000000)
    assert.equal(sizes.file, #scratch.read(place.path .. "/default"))
    assert.same({}, server:errors())
    place:close()
  end)

  it("reaches a member through published ports", function()
    local three = cluster.start { latency = nginx_cluster.STEADY, cuttable = true }
    local server, ports = nginx_cluster.start_inside(three), {}
    for i, node in ipairs(three.nodes) do
      ports[i] = node.inner
      node.proxy:vanish()
    end
    local health = nginx_cluster.inside(server)(([[
      local cluster = assert(dqlite.cluster(%q))
      assert(cluster:set_weight(7, assert(cluster:nodes())[3].address))
      return cluster:health()]]):format(table.concat(ports, ",")))
    assert.same({ 3, 3, 7 }, { #health.nodes, health.answering, health.nodes[3].weight })
    assert.same({}, server:errors())
  end)

  it("lists its nodes and changes them", function()
    local three = cluster.start { latency = nginx_cluster.STEADY }
    local server = nginx_cluster.start_inside(three)
    local inside = nginx_cluster.inside(server)
    local leader, nodes, described, health, moved, after = inside(([[
      local cluster = assert(dqlite.cluster(where))
      local leader, nodes = assert(cluster:leader()), assert(cluster:nodes())
      local described, health = assert(cluster:describe()), assert(cluster:health())
      assert(cluster:transfer "%s")
      local after = assert(cluster:leader())
      local conn = assert(cluster:connect())
      local moved = conn.address
      conn:close()
      return leader, nodes, described, health, moved, after]]):format(three:followers()[1].id))
    assert.equal(3, #nodes)
    assert.is_number(described.weight)
    assert.same({ true, 3, leader.address }, { health.quorum, health.voters, health.leader })
    assert.not_equal(leader.address, after.address)
    assert.equal(after.address, moved)
    assert.same({}, server:errors())
  end)
end)
