-- Requests while the leader is killed, frozen or cut off.
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local nginx_cluster = require "spec.nginx.nginx_cluster"

local TIMEOUT = 15 -- seconds, the default of each call
local SOON = 8 -- seconds for an election and what follows, on a busy machine
local CLIENTS = 16

-- Ignores failed system calls, which nginx always logs.
local function lua_errors(server)
  local list = {}
  for _, text in ipairs(server:errors()) do
    if not text:find "%a+%(%) failed %(%d+: " then list[#list + 1] = text end
  end
  return list
end

describe("a leader that goes", function()
  local three, server, inside, value

  setup(function()
    three = cluster.start { cuttable = true }
    server = nginx_cluster.start_inside(three)
    inside = nginx_cluster.inside(server)
    assert(inside "return pool:execute 'CREATE TABLE t (a INTEGER PRIMARY KEY)'")
    value = 0
  end)
  teardown(nginx_cluster.stop_all)

  local function each_worker(fn)
    for _, pid in ipairs(server:workers()) do
      local conn = server:connection(pid)
      fn(nginx_cluster.inside(server, conn))
      conn:close()
    end
  end

  local WRITE = [[
    local done, err = pool:execute("INSERT INTO t VALUES (?)", %d)
    return done and done.rows_affected, err]]
  local READ = "return pool:fetchval('SELECT ?', %d)" -- a pool repeats a text that it knows

  local function next_value()
    value = value + 1
    return value
  end

  -- Writes and reads concurrently; all answers must arrive in time. Afterwards exactly the written
  -- values must exist.
  local function ask_all()
    local pending = {}
    for i = 1, CLIENTS do
      local n = next_value()
      local source = (i % 2 == 0 and WRITE or READ):format(n)
      pending[i] = { n = n, reads = i % 2 == 1,
        request = nginx_cluster.send_inside(server, source) }
    end
    local began, there, doubtful = core.now(), {}, {}
    for _, each in ipairs(pending) do
      local result, err = each.request.results(TIMEOUT)
      if each.reads then
        assert.equal(each.n, result, err and err.text)
      elseif result then
        there[each.n] = true
      else
        assert.is_true(err.ambiguous or err.retryable, err.text)
        doubtful[each.n] = err.ambiguous
      end
    end
    assert.is_true(core.now() - began < SOON, core.now() - began)
    return there, doubtful
  end

  local function check_table(there, doubtful, since)
    local list = inside(("return pool:fetchcol 'SELECT a FROM t WHERE a > %d'"):format(since))
    for _, n in ipairs(list) do
      assert.is_true(there[n] or doubtful[n], n .. " was not to be applied")
      there[n] = nil
    end
    assert.same({}, there)
  end

  local function goes(strike, heal)
    local since, leader = value, three:leader()
    each_worker(function(worker)
      assert.equal(1, worker(WRITE:format(next_value())))
      assert.equal(2, worker(READ:format(2)))
    end)
    local there, doubtful = { [value] = true, [value - 1] = true }, {}
    strike(leader)
    local more, others = ask_all()
    for n in pairs(more) do there[n] = true end
    for n, is in pairs(others) do doubtful[n] = is end
    -- A worker that was idle notices the change at its next call: a read is then repeated, while a
    -- write would be ambiguous.
    each_worker(function(worker)
      assert.equal(3, worker(READ:format(3)))
      local n = next_value()
      there[n] = true
      assert.equal(1, worker(WRITE:format(n)))
      assert.not_equal(leader.address,
        worker "return pool:with(function(conn) return conn.address end)")
    end)
    check_table(there, doubtful, since)
    heal(leader)
    three:settle()
    each_worker(function(worker) assert.equal(5, worker "return pool:fetchval 'SELECT 5'") end)
    assert.same({}, lua_errors(server))
  end

  it("that freezes does not delay calls until their deadline, even in a transaction", function()
    local holder, seconds, err
    goes(function(leader)
      holder = nginx_cluster.send_inside(server, [[
        local conn = assert(dqlite.connect(where))
        assert(conn:begin())
        assert(conn:execute "INSERT INTO t VALUES (-1)")
        ngx.log(ngx.WARN, "the leader may freeze")
        ngx.sleep(0.1)
        local seconds, _, err = elapsed(function() return conn:commit() end)
        return seconds, err]])
      server:await_log "the leader may freeze"
      leader:freeze()
    end, function(leader)
      seconds, err = holder.results()
      leader:thaw() -- it refuses a COMMIT that still waits
    end)
    assert.equal("not_leader", err.kind)
    assert.is_true(err.ambiguous and err.fatal)
    assert.is_true(seconds > 0.25 and seconds < SOON, seconds)
  end)

  it("that is cut off only ends the calls that it has not answered", function()
    goes(function(leader) leader.proxy:black_hole() end,
      function(leader) leader.proxy:pass() end)
  end)

  it("that is cut off is named by a call without time to find the next one", function()
    each_worker(function(worker)
      worker "kept.cluster = dqlite.cluster(where) assert(kept.cluster:leader())"
      local leader = three:leader()
      leader.proxy:black_hole()
      local _, err = worker "return kept.cluster:connect { timeout = 0.2 }"
      leader.proxy:pass()
      assert.equal("no_leader", err.kind)
      assert.matches(leader.address, err.text, 1, true)
      three:settle()
    end)
  end)

  it("that is killed only ends the calls that it has not answered", function()
    goes(function(leader) leader:kill() end, function(leader) leader:restart() end)
  end)
end)

describe("a pool", function()
  teardown(nginx_cluster.stop_all)

  local READ = "return pool:fetchval('SELECT 1', {}, { idempotent = true })"

  it("logs no errors for a slow answer or a silent leader", function()
    local three = cluster.start { cuttable = true }
    local server = nginx_cluster.start_inside(three, { workers = 1, lua_socket_log_errors = true })
    local inside = nginx_cluster.inside(server)
    for _ = 1, 2 do inside "assert(pool:ping())" end -- the first request has its own sockets
    local leader = three:leader()
    leader.proxy:delay(0.3)
    assert.equal(1, inside(READ))
    assert.equal(1, inside "return assert(dqlite.connect(where)):fetchval 'SELECT 1'")
    leader.proxy:pass()
    leader:freeze()
    assert.equal(1, inside(READ))
    leader:thaw()
    three:settle()
    leader = three:leader()
    leader.proxy:black_hole()
    assert.equal(1, inside(READ))
    leader.proxy:pass()
    assert.same({}, lua_errors(server))
    assert.is_nil(server:log():match "[^\n]*%[warn%][^\n]*")
  end)
end)
