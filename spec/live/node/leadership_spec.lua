-- Who may lead and answer, while members fail, are replaced or are cut off.
local ask = require "spec.support.ask"
local attempts = require "spec.support.attempts"
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local files = require "dqlite.node.files"
local patient = require "spec.support.patient"
local session = require "dqlite.session"
local uv = require "luv"
local watchdog = require "spec.support.watchdog"

local function write(nodes, sql)
  local pool = assert(dqlite.create_pool(nodes:addresses(), patient()))
  assert(pool:execute(sql, {}, dqlite.options { idempotent = true }))
  pool:close()
end

local function administer(nodes, method, id, role)
  local object = assert(dqlite.cluster(nodes:addresses(), patient()))
  eventually(method, function() return object[method](object, id, role) end)
  object:close()
end

-- Sends a request without waiting for its answer.
local function send(raw, name, fields)
  assert(raw:send(name, fields))
  assert(raw.channel.stream:send(raw.channel.core, raw.channel.loop.now() + watchdog.SECONDS))
end

describe("a leader", function()
  after_each(cluster.stop_all)

  it("keeps its place if it refuses connections of a follower that has lost it #slow", function()
    local nodes = cluster.start { cuttable = true, latency = 0.5 }
    local leader, followers = nodes:leader(), nodes:followers()
    local conn = leader:connect()
    assert(conn:execute "CREATE TABLE t (a)")
    leader.proxy:refuse()
    for _ = 1, 2 do
      followers[1].proxy:cut()
      core.sleep(1)
      assert(conn:execute "INSERT INTO t VALUES (1)")
    end
    conn:close()
  end)

  it("survives transfers that time out before their message is sent", function()
    finally(function()
      uv.os_unsetenv "MALLOC_PERTURB_"
      uv.os_unsetenv "GLIBC_TUNABLES"
    end)
    uv.os_setenv("MALLOC_PERTURB_", "165") -- overwrites freed memory
    uv.os_setenv("GLIBC_TUNABLES", "glibc.malloc.tcache_count=0")
    local nodes = attempts.until_undisturbed(function()
      cluster.stop_all()
      return cluster.start { latency = 0.02 }
    end)
    local leader, target = nodes:leader(), nodes:followers()[1]
    target:kill()
    core.sleep(0.6)
    for _ = 1, 4 do assert.is_nil((ask(leader.address, "TRANSFER", { id = target.id }))) end
    core.sleep(1.5) -- the next attempt to connect discards the messages
    assert.is_true(leader:is_running())
  end)

  -- A pause of the machine can leave the election to raft, see
  -- spec/live/node/fast_failover_spec.lua.
  it("is replaced at once by a voter that has caught up from a snapshot", function()
    finally(function()
      uv.os_unsetenv "MALLOC_PERTURB_"
      uv.os_unsetenv "GLIBC_TUNABLES"
    end)
    uv.os_setenv("MALLOC_PERTURB_", "255") -- uninitialized bytes are then 0
    uv.os_setenv("GLIBC_TUNABLES", "glibc.malloc.tcache_count=0")
    attempts.until_undisturbed(function()
      cluster.stop_all()
      local nodes = cluster.start { nodes = 1, snapshot_entries = 16 }
      nodes.snapshot_entries = nil -- for the nodes that join
      local leader = nodes:leader()
      local conn = leader:connect()
      for i = 1, 200 do assert(conn:execute("PRAGMA user_version = " .. i)) end
      nodes.latency = cluster.NO_ELECTIONS
      for _ = 1, 2 do assert.is_table(files.list(nodes:add_node("voter").dir).snapshots[1]) end
      assert(conn:execute "CREATE TABLE t (a)")
      conn:close()
      nodes:settle()
      leader:kill()
      assert.is_true(nodes:replaces_within(leader, cluster.FAST_FAILOVER))
    end)
  end)

  it("is replaced at once although another voter is silent", function()
    attempts.until_undisturbed(function()
      cluster.stop_all()
      local nodes = cluster.start { nodes = 5 }
      local leader = nodes:leader()
      for i = 2, 5 do
        nodes.nodes[i].latency = cluster.NO_ELECTIONS
        nodes.nodes[i]:restart()
        nodes:settle()
      end
      write(nodes, "CREATE TABLE t (a)")
      nodes.nodes[5]:freeze()
      leader:kill()
      assert.is_true(nodes:replaces_within(leader, cluster.FAST_FAILOVER))
    end)
  end)

  it("reports a handover, and not the error of an earlier statement", function()
    local nodes = cluster.start { latency = 0.5 }
    local leader, slow = nodes:leader(), nodes:followers()[2]
    local conn, admin = leader:connect(), assert(session.connect(leader.address, patient()))
    assert(conn:execute "CREATE TABLE t (n CHECK (n >= 0))")
    slow:freeze()
    for n = 1, 5 do assert(conn:execute("INSERT INTO t VALUES (?)", n)) end -- now it is prepared
    assert.is_nil((conn:execute("INSERT INTO t VALUES (?)", -1)))
    send(admin, "TRANSFER", { id = slow.id })
    local err
    eventually("a write is refused", function()
      err = select(2, conn:execute("INSERT INTO t VALUES (?)", 2))
      return err
    end)
    assert.same({ "not_leader", true }, { err.kind, err.retryable }, err.message)
    conn:close()
    admin:close()
  end)

  it("survives a statement that needs a barrier during a handover #slow", function()
    local nodes = cluster.start { latency = 0.5 }
    local leader, followers, sessions = nodes:leader(), nodes:followers(), {}
    for i, name in ipairs { "pending", "admin", "refused" } do
      sessions[i] = assert(session.connect(leader.address, patient()))
      assert(sessions[i]:request("OPEN", { database = name }))
    end
    for _, node in ipairs(followers) do node:freeze() end
    send(sessions[1], "EXEC_SQL", { sql = "CREATE TABLE t (a)" })
    core.sleep(0.2)
    send(sessions[2], "TRANSFER", { id = followers[1].id })
    core.sleep(2) -- the drain waits for the pending write
    send(sessions[3], "EXEC_SQL", { sql = "BEGIN" })
    local answer = sessions[3]:receive() -- 1.18.1 closes the connection
    assert.equal("FAILURE", answer and answer.name or "FAILURE")
    for _, raw in ipairs(sessions) do raw:close() end
    core.sleep(0.2)
    assert.is_table(ask(leader.address, "LEADER"))
  end)

  it("answers no query during a transfer while its followers are silent", function()
    local nodes = cluster.start { latency = cluster.STEADY }
    local leader, followers = nodes:leader(), nodes:followers()
    local conn = leader:connect()
    assert(conn:fetchval "SELECT 1")
    for _, node in ipairs(followers) do node:freeze() end
    local admin = leader:send("TRANSFER", { id = followers[1].id })
    eventually("it has begun", function() return ask(leader.address, "LEADER").address == "" end)
    assert.equal("not_leader", select(2, conn:fetchval "SELECT 1").kind)
    admin:close()
  end)

  it("misses no table while it is slow to commit its first entry", function()
    local nodes = cluster.start { faulty = true, latency = cluster.STEADY }
    write(nodes, "CREATE TABLE t (a)")
    for _, node in ipairs(nodes.nodes) do node:kill() end
    for _, node in ipairs(nodes.nodes) do
      node:set_fault("plan", "slow 0 2000 append *")
      node:restart()
    end
    local pool = assert(dqlite.create_pool(nodes:addresses(), patient()))
    assert.equal(0, pool:fetchval("SELECT count(*) FROM t",
      dqlite.options { consistency = "linearizable" }))
    pool:close()
  end)

  it("that is the only voter answers queries while its standby is down", function()
    local nodes = cluster.start { nodes = 2, roles = { "voter", "standby" } }
    local conn = nodes:leader():connect()
    nodes.nodes[2]:kill()
    core.sleep(1)
    assert.equal(1, conn:fetchval "SELECT 1")
    conn:close()
  end)
end)

describe("the first node", function()
  after_each(cluster.stop_all)

  it("rejoins after all members that it knew have been replaced", function()
    local nodes = cluster.start()
    local first, second, third = nodes.nodes[1], nodes.nodes[2], nodes.nodes[3]
    administer(nodes, "transfer", "2")
    first:kill()
    local fourth, fifth = nodes:add_node "voter", nodes:add_node "voter"
    administer(nodes, "transfer", fourth.id)
    for _, old in ipairs { second, third } do
      administer(nodes, "remove", old.id)
      nodes:drop(old)
    end
    first:restart()
    fifth:kill()
    write(nodes, "CREATE TABLE IF NOT EXISTS t (a)")
    assert.equal(3, #ask(first.address, "CLUSTER", { format = 1 }).servers)
  end)

  -- Replaces the two other members while node `index` is a spare, and then makes it a voter.
  local function returns_from_spare(index, first_id, meanwhile)
    local nodes = cluster.start { ids = { first_id, "2", "3" } }
    local spare, others = nodes.nodes[index], { nodes.nodes[2], nodes.nodes[4 - index] }
    administer(nodes, "transfer", "2")
    administer(nodes, "assign", spare.id, "spare")
    local fourth, fifth = nodes:add_node "voter", nodes:add_node "voter"
    administer(nodes, "transfer", fourth.id)
    for _, old in ipairs(others) do
      administer(nodes, "remove", old.id)
      nodes:drop(old)
    end
    if meanwhile then meanwhile(nodes, spare) end
    administer(nodes, "assign", spare.id, "voter")
    fifth:kill()
    write(nodes, "CREATE TABLE IF NOT EXISTS t (a)")
  end

  it("votes again after it was a spare while all others were replaced, like any node", function()
    returns_from_spare(1, "1")
    cluster.stop_all()
    returns_from_spare(3, "1")
  end)

  it("votes again after it was also removed and restarted, with the id of an app", function()
    returns_from_spare(1, "3297041220608546238", function(nodes, first)
      administer(nodes, "remove", first.id)
      first:kill()
      first:restart()
      administer(nodes, "add", { id = first.id, address = first.address, role = "standby" })
    end)
  end)

  local function stays_apart(change)
    local nodes = cluster.start { nodes = 1 }
    local first = nodes.nodes[1]
    first:stop()
    os.execute(("cp -r %s %s.backup"):format(first.dir, first.dir))
    first:restart()
    for _ = 1, 2 do nodes:add_node "voter" end
    write(nodes, "CREATE TABLE old (a)")
    first:kill()
    write(nodes, "CREATE TABLE IF NOT EXISTS later (a)")
    local others = { nodes.nodes[2], nodes.nodes[3] }
    for _, node in ipairs(others) do node:freeze() end
    change(first)
    first:restart()
    local conn = first:connect()
    for _, node in ipairs(others) do node:thaw() end
    core.sleep(2)
    assert(conn:execute "CREATE TABLE new (a)")
    assert.equal(0, conn:fetchval "SELECT count(*) FROM sqlite_schema WHERE name = 'later'")
    assert.equal(1, #ask(first.address, "CLUSTER", { format = 1 }).servers)
    conn:close()
  end

  it("stays apart from its former cluster after it has lost its log", function()
    stays_apart(function(first)
      os.execute(("cd %s && rm -f 0* open-* metadata* *.committed"):format(first.dir))
    end)
  end)

  it("stays apart from its former cluster after the restore of an early backup", function()
    stays_apart(function(first)
      os.execute(("rm -r %s && mv %s.backup %s"):format(first.dir, first.dir, first.dir))
    end)
  end)

  it("is not promoted after the restore of an early backup, despite its identity", function()
    local nodes = cluster.start { nodes = 1 }
    local first = nodes.nodes[1]
    first:stop()
    os.execute(("cp -r %s %s.backup"):format(first.dir, first.dir))
    first:restart()
    local second = nodes:add_node "voter"
    administer(nodes, "transfer", second.id)
    administer(nodes, "assign", first.id, "spare")
    first:kill()
    os.execute(("rm -r %s && mv %s.backup %s"):format(first.dir, first.dir, first.dir))
    first:restart()
    local former = assert(dqlite.cluster(second.address, patient()))
    assert.matches("another cluster", select(2, former:assign(first.id, "voter")).message)
    former:close()
  end)

  it("stays apart from its former cluster after a recovery", function()
    stays_apart(function(first)
      assert(require "dqlite.node".recover { dir = first.dir, id = "1", address = first.address,
        members = { { id = "1", address = first.address } } })
    end)
  end)
end)
