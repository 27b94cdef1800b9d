-- Faults of libdqlite that lose confirmed writes or let replicas differ, on nodes of dqlite.node
-- (docs/internals/server-hazards.md, Lost and diverging data). spec/faults/crash has more.
local ask = require "spec.support.ask"
local cluster = require "spec.support.cluster"
local damage = require "spec.support.damage"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local faults = require "spec.support.fault_control"
local files = require "dqlite.node.files"
local patient = require "spec.support.patient"
local probe = require "dqlite.cluster.probe"
local raft_wire = require "spec.support.raft_wire"
local scratch = require "spec.support.scratch"
local source = require "dqlite.cluster.restore_source"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local SNAPSHOT_ENTRIES = 16
local ELECTION_SECONDS = 3.5 -- longer than any election timeout of these nodes
local NEW_MEMBER = { id = "9", address = "127.0.0.9:9" }
local APPEND_ENTRIES, REQUEST_VOTE = raft_wire.APPEND_ENTRIES, raft_wire.REQUEST_VOTE
local LATER_TERM, LATER_INDEX = 50, 200

local nodes, sent

local function execute(node, sql)
  local conn = node:connect { database = "d" }
  local done, err = conn:execute(sql)
  conn:close()
  return done, err
end

-- Returns the values of a table, by default t, in a node's own copy, or nil.
local function values_at(node, name)
  local object = assert(dqlite.cluster(node.address, patient()))
  local dump = object:node(node.address):dump "d"
  object:close()
  local file = dump and source.open_dump(dump)
  if not file then return nil end
  local rows = file:select("SELECT group_concat(v) FROM " .. (name or "t"))
  file:close()
  return rows and rows[1][1]
end

local function await_values(expected)
  for _, node in ipairs(nodes.nodes) do
    local found
    local ok = pcall(eventually, expected, function()
      found = values_at(node)
      return found == expected
    end)
    assert(ok, ("node %s has %s, not %s"):format(node.id, tostring(found), expected))
  end
end

local function start(opts)
  nodes = cluster.start(opts)
  assert(execute(nodes:leader(), "CREATE TABLE t AS SELECT 'first' AS v"))
  await_values "first"
  return nodes:leader(), nodes:followers()
end

local function has_stored(node, text)
  return damage.is_stored(node.dir, text)
end

-- Kills the followers, and gives the leader a moment to store a write that it cannot commit.
local function write_alone(leader, followers, sql)
  local conn = leader:connect { database = "d" }
  for _, each in ipairs(followers) do each:kill() end
  conn:execute(sql, {}, dqlite.options { timeout = 0.3 })
  conn:close()
end

-- Kills a leader that has stored some entries alone. Returns its successor and the third node.
local function depose_with_stale_entries(old, followers)
  local stale = {}
  for i = 1, 4 do stale[i] = old:connect { database = "stale" .. i } end
  for _, each in ipairs(followers) do each:kill() end
  for _, conn in ipairs(stale) do
    conn:execute("CREATE TABLE t (v)", dqlite.options { timeout = 0.1 })
    conn:close()
  end
  old:kill()
  for _, each in ipairs(followers) do each:restart() end
  local new = nodes:wait_for_leader(old)
  return new, new == followers[1] and followers[2] or followers[1]
end

-- Sends a write without waiting for its result.
local function send(node, sql)
  sent = node:send("EXEC_SQL", { sql = sql }, "d")
end

local function await_fault(node)
  eventually("a file operation is affected", function() return faults.first_hit(node.dir) end)
end

local function count_members(node)
  return #assert(ask(node.address, "CLUSTER", { format = 1 })).servers
end

-- Ends a node's disk fault once the others have been silent for an election timeout.
local function finish_write_alone(node, just_before)
  local function others(action)
    for _, each in ipairs(nodes.nodes) do
      if each ~= node then each[action](each) end
    end
  end
  others "kill"
  dqlite.sleep(ELECTION_SECONDS)
  if just_before then just_before() end
  node:set_fault "plan"
  dqlite.sleep(1)
  assert.is_true(node:is_running())
  others "restart"
end

-- Writes until snapshots have replaced all entries that are now in the log.
local function compact_log(leader)
  for i = 1, 6 * SNAPSHOT_ENTRIES do assert(execute(leader, "PRAGMA user_version = " .. i)) end
end

-- Checks that all nodes are running and take one more write, and that a node's files are intact.
local function assert_recovers(node, values)
  assert(execute(nodes:settle(), "INSERT INTO t VALUES ('last')"))
  await_values(values .. ",last")
  node:restart()
  await_values(values .. ",last")
end

describe("a cluster", function()
  after_each(function()
    if sent then sent:close() end
    sent = nil
    cluster.stop_all()
  end)

  it("forgets a large transaction that its deposed leader could not replicate", function()
    local leader, followers = start()
    assert(execute(leader, "CREATE TABLE large AS SELECT 'kept' AS v, randomblob(5e6) AS filler"))
    assert(execute(leader, "INSERT INTO t VALUES ('second')"))
    await_values "first,second"
    for _, each in ipairs(followers) do each:kill() end
    assert.is_nil((execute(leader, "UPDATE large SET v = 'lost', filler = randomblob(5e6)")))
    leader:freeze()
    for _, each in ipairs(followers) do each:restart() end
    assert(execute(nodes:wait_for_leader(leader), "INSERT INTO t VALUES ('third')"))
    leader:thaw()
    await_values "first,second,third"
    assert.equal("kept", values_at(leader, "large"))
  end)

  it("does not checkpoint a large transaction that is not committed", function()
    local leader, followers = start { nodes = 2, latency = cluster.STEADY }
    assert(execute(leader, "CREATE TABLE large AS SELECT 'kept' AS v, randomblob(5e6) AS filler"))
    assert(execute(leader, "INSERT INTO t VALUES ('second')"))
    await_values "first,second"
    followers[1]:freeze()
    send(leader, "UPDATE large SET v = 'lost' || 'write', filler = randomblob(5e6)")
    eventually("the entry is stored", function() return has_stored(leader, "lostwrite") end)
    raft_wire.send(followers[1], leader, { APPEND_ENTRIES, 40, LATER_TERM, 0, 0, 0, 0 })
    assert.equal("FAILURE", assert(sent:receive()).name)
    assert.equal("kept", values_at(leader, "large"))
  end)

  -- The former leader has a longer log than the new one, but cannot store anything more.
  it("confirms no write because of a follower's stale entries", function()
    local old, followers = start { faulty = true, latency = 0.2 }
    local new, third = depose_with_stale_entries(old, followers)
    local conn = new:connect { database = "d" }
    assert(conn:fetchval "SELECT 1")
    old:set_fault("plan", "hang 0 0 append *")
    old:restart()
    eventually("the former leader follows", function()
      return assert(dqlite.cluster(old.address)):node(old.address):leader()
    end)
    third:kill()
    old:freeze()
    dqlite.sleep(0.4) -- a heartbeat waits for it
    subprocess.output_of(("(sleep 0.3; kill -CONT %d) >/dev/null 2>&1 &"):format(old.pid))
    assert.is_nil((conn:execute("INSERT INTO t VALUES ('on one disk')",
      dqlite.options { timeout = 1.5 })))
    conn:close()
  end)

  -- The new leader sends its whole log in several messages. The first has nothing new.
  it("confirms no write because of stale entries beyond a shortened message", function()
    local old, followers = start { faulty = true, latency = cluster.STEADY,
      snapshot_entries = 100000, memory_limit = "200000000" }
    assert(execute(old, "CREATE TABLE large (v)"))
    for _ = 1, 40 do
      assert(execute(old, "REPLACE INTO large (rowid, v) VALUES (1, randomblob(1e6))"))
    end
    assert(execute(old, "INSERT INTO t VALUES ('second')"))
    await_values "first,second"
    local new, third = depose_with_stale_entries(old, followers)
    eventually("it has applied its log", function() return values_at(new) == "first,second" end)
    dqlite.sleep(cluster.QUEUE_OVERFLOW_SECONDS)
    for _, each in ipairs { old, third } do each:set_fault("plan", "hang 0 0 append *") end
    send(new, "INSERT INTO t VALUES ('unconfirmed')")
    await_fault(third)
    old:restart()
    eventually("it has responded", function()
      return faults.first_hit(old.dir) or values_at(new) ~= "first,second"
    end)
    assert.equal("first,second", values_at(new))
    old:set_fault "plan"
    assert.equal("RESULT", assert(sent:receive()).name)
    third:set_fault "plan"
  end)

  -- Figure 8 of the Raft paper
  it("keeps an entry of an earlier term once it has applied it", function()
    local first, followers = start()
    write_alone(first, followers, "INSERT INTO t VALUES ('applied')")
    first:kill()

    for _, each in ipairs(followers) do each:restart() end
    local second = nodes:wait_for_leader(first)
    local third = second == followers[1] and followers[2] or followers[1]
    write_alone(second, { third }, "INSERT INTO t VALUES ('rival')")
    second:kill()

    -- the third node has at most a barrier of the second term, and both may lead
    first:restart()
    third:restart()
    local leader = nodes:wait_for_leader(second)
    local seen = eventually("the log is applied", function() return values_at(leader) end)
    dqlite.sleep(0.5)
    seen = values_at(leader) or seen
    first:kill()
    third:kill()

    second:restart()
    third:restart()
    leader = nodes:wait_for_leader(first)
    assert(execute(leader, "INSERT INTO t VALUES ('last')"))
    first:restart()
    local final = assert(values_at(leader))
    assert.matches("^" .. seen .. ".*,last$", final) -- more may have been applied since
    await_values(final)
  end)

  it("does not let a standby keep a write that its sole voter has lost", function()
    local voter, others = start { nodes = 2, roles = { "voter", "standby" }, faulty = true }
    voter:set_fault("plan", "hang 0 0 append *")
    send(voter, "INSERT INTO t VALUES ('lost')")
    eventually("the standby has it", function() return has_stored(others[1], "lost") end)
    others[1]:freeze()
    voter:kill()
    voter:set_fault "plan"
    voter:restart()
    assert(execute(voter, "INSERT INTO t VALUES ('kept')"))
    others[1]:thaw()
    -- With libdqlite 1.18, the standby may notice the conflict only at the next write.
    assert(execute(voter, "INSERT INTO t VALUES ('next')"))
    await_values "first,kept,next"
  end)

  for title, plan in pairs { fails = "eio 0 1000000 append *", hangs = "hang 0 0 append *" } do
    it("gets a new leader if the disk " .. title .. ", and the old one catches up", function()
      local leader = start { faulty = true }
      leader:set_fault("plan", plan)
      send(leader, "INSERT INTO t VALUES ('during')")
      local new = nodes:wait_for_leader(leader)
      assert(execute(new, "INSERT INTO t VALUES ('after')"))
      leader:set_fault "plan"
      await_values "first,during,after"
      leader:kill()
      leader:restart()
      await_values "first,during,after"
    end)
  end

  describe("with a node that is writing a snapshot", function()
    local function hang_in_snapshot(node)
      local leader, version = nodes:leader(), 0
      node:set_fault("plan", "hang 0 0 create *snapshot*")
      eventually("a snapshot has begun", function()
        version = version + 1
        assert(execute(leader, "PRAGMA user_version = " .. version))
        return faults.first_hit(node.dir)
      end)
      assert(execute(leader, "PRAGMA user_version = 0")) -- opens the next segment
    end

    -- Lets the killed nodes elect a leader that lacks the node's last entry.
    local function overwrite_log(node, killed)
      eventually("the entry is stored", function() return has_stored(node, "lost") end)
      node:freeze()
      for _, each in ipairs(killed) do each:restart() end
      assert(execute(nodes:wait_for_leader(node), "INSERT INTO t VALUES ('second')"))
      node:thaw()
      dqlite.sleep(ELECTION_SECONDS) -- the new entries arrive
      node:set_fault "plan"
    end

    it("truncates the log of a deposed leader", function()
      local old, followers = start { faulty = true, snapshot_entries = SNAPSHOT_ENTRIES }
      hang_in_snapshot(old)
      write_alone(old, followers, "INSERT INTO t VALUES ('lost')")
      overwrite_log(old, followers)
      assert_recovers(old, "first,second")
      assert.is_false(has_stored(old, "lost"))
    end)

    it("truncates the log of a standby that was restarted", function()
      local old, others = start { nodes = 4, roles = { [4] = "standby" }, faulty = true,
        snapshot_entries = SNAPSHOT_ENTRIES }
      local standby = table.remove(others)
      standby:restart()
      await_values "first" -- or else it would be sent a snapshot
      hang_in_snapshot(standby)
      write_alone(old, others, "INSERT INTO t VALUES ('lost')")
      eventually("the standby has it", function() return has_stored(standby, "lost") end)
      old:kill()
      overwrite_log(standby, others)
      old:restart()
      assert_recovers(standby, "first,second")
      assert.is_false(has_stored(standby, "lost"))
    end)

    it("leaves an uncommitted membership change out of the next one", function()
      local old, followers = start { faulty = true, snapshot_entries = SNAPSHOT_ENTRIES,
        latency = cluster.STEADY }
      hang_in_snapshot(old)
      for i = 1, SNAPSHOT_ENTRIES do assert(execute(old, "PRAGMA user_version = " .. i)) end
      old:set_fault("plan", "hang 0 0 append *")
      local function snapshot(n)
        local found = files.list(old.dir).snapshots[n]
        return found and found.has_data and found.has_meta and found
      end
      eventually("the snapshot is written", function() return snapshot(1) end)
      followers[2]:kill()
      send(old, "INSERT INTO t VALUES ('second')") -- its commit starts the next snapshot
      eventually("a follower has it", function() return has_stored(followers[1], "second") end)
      followers[1]:set_fault("plan", "hang 0 0 append *") -- it still acknowledges that write
      local add = old:send("ADD", NEW_MEMBER)
      await_fault(followers[1])
      old:set_fault "plan"
      local next_one = eventually("the next one is written", function() return snapshot(2) end)
      add:close()
      local members = scratch.read(next_one.meta_path)
      assert.truthy(members:find(old.address, 1, true))
      assert.is_nil((members:find(NEW_MEMBER.address, 1, true)))
    end)

    it("fails over meanwhile if no entries conflict, even if some once did", function()
      local first, followers = start { faulty = true, snapshot_entries = SNAPSHOT_ENTRIES }
      write_alone(first, followers, "INSERT INTO t VALUES ('lost')")
      overwrite_log(first, followers)
      await_values "first,second"
      hang_in_snapshot(first)
      local second = nodes:leader()
      local third = second == followers[1] and followers[2] or followers[1]
      assert(execute(second, "INSERT INTO t VALUES ('third')"))
      await_values "first,second,third"
      assert(ask(second.address, "TRANSFER", { id = third.id }))
      second:kill()
      assert(execute(nodes:wait_for_leader(second), "INSERT INTO t VALUES ('last')"))
    end)
  end)

  it("keeps a follower that finishes storing an entry when it has no leader", function()
    local leader, followers = start { faulty = true }
    local slow, other = followers[1], followers[2]
    slow:set_fault("plan", "hang 0 0 append *")
    assert(execute(leader, "INSERT INTO t VALUES ('second')"))
    await_fault(slow)
    finish_write_alone(slow, function()
      raft_wire.send(other, slow, { REQUEST_VOTE, 40, LATER_TERM, tonumber(other.id), 1, 1, 1 })
    end)
    assert_recovers(slow, "first,second")
  end)

  it("keeps a follower that finishes installing a snapshot when it has no leader", function()
    local leader, followers = start { faulty = true, snapshot_entries = SNAPSHOT_ENTRIES }
    local slow = followers[1]
    slow:kill()
    compact_log(leader)
    slow:set_fault("plan", "hang 0 0 create *snapshot*")
    slow:restart()
    await_fault(slow)
    finish_write_alone(slow)
    assert_recovers(slow, "first")
  end)

  it("keeps a membership change that the next leader was still storing", function()
    local leader, followers = start { faulty = true, latency = cluster.STEADY }
    local slow = followers[1]
    slow:set_fault("plan", "hang 0 0 append *")
    assert(ask(leader.address, "ADD", NEW_MEMBER))
    await_fault(slow)
    sent = leader:send("TRANSFER", { id = slow.id })
    dqlite.sleep(0.3)
    slow:set_fault "plan"
    assert.equal(slow, nodes:wait_for_leader(leader))
    assert.equal(4, count_members(slow))
  end)

  for stop, resume in pairs { freeze = "thaw", kill = "restart" } do
    it("undoes a membership change after a snapshot and a " .. stop .. "", function()
      local old, followers = start { snapshot_entries = SNAPSHOT_ENTRIES }
      compact_log(old)
      for _, each in ipairs(followers) do each:kill() end
      sent = old:send("ADD", NEW_MEMBER)
      eventually("the change is stored", function() return has_stored(old, NEW_MEMBER.address) end)
      old[stop](old)
      for _, each in ipairs(followers) do each:restart() end
      assert(execute(nodes:wait_for_leader(old), "INSERT INTO t VALUES ('second')"))
      old[resume](old)
      await_values "first,second"
      assert.equal(3, count_members(old))
      assert(ask(nodes:leader().address, "TRANSFER", { id = old.id }))
      nodes:add_node "standby"
      assert_recovers(old, "first,second")
    end)
  end

  it("accepts a membership change after a snapshot has replaced an uncommitted one",
    function()
    local old, followers = start { snapshot_entries = SNAPSHOT_ENTRIES }
    for _, each in ipairs(followers) do each:kill() end
    sent = old:send("ADD", NEW_MEMBER)
    eventually("the change is stored", function() return has_stored(old, NEW_MEMBER.address) end)
    dqlite.sleep(ELECTION_SECONDS)
    old:freeze()
    for _, each in ipairs(followers) do each:restart() end
    local new = nodes:wait_for_leader(old)
    assert(execute(new, "INSERT INTO t VALUES ('second')"))
    compact_log(new)
    for _, each in ipairs(followers) do each:kill() end -- drops the entries that they have queued
    for _, each in ipairs(followers) do each:restart() end
    old:thaw()
    await_values "first,second"
    eventually("the old leader adds a member", function()
      local leader = nodes:settle()
      if leader ~= old then ask(leader.address, "TRANSFER", { id = old.id }) end
      ask(old.address, "ADD", NEW_MEMBER)
      return count_members(old) == 4
    end)
  end)

  it("keeps a leader with a reader when its successor commits its last write", function()
    local old, followers = start { faulty = true, latency = cluster.STEADY }
    local reader = old:connect { database = "d" }
    assert(reader:execute "BEGIN")
    assert.equal("first", reader:fetchval "SELECT v FROM t")
    for _, each in ipairs(followers) do each:set_fault("plan", "hang 0 0 append *") end
    send(old, "INSERT INTO t VALUES ('second')")
    eventually("the entry is stored", function() return has_stored(old, "second") end)
    local heartbeat = { APPEND_ENTRIES, 40, LATER_TERM, 0, 0, LATER_INDEX, 0 }
    raft_wire.send(followers[1], old, heartbeat, heartbeat)
    assert.is_true(old:is_running())
    reader:close()
    for _, each in ipairs(followers) do each:set_fault "plan" end
    assert_recovers(old, "first,second")
  end)

  it("opens a new database on a node whose disk has failed", function()
    local node = start { nodes = 1, faulty = true }
    node:set_fault("plan", "eio 0 1000000 append *")
    send(node, "INSERT INTO t VALUES ('second')")
    await_fault(node)
    local raw = assert(dqlite.session.connect(node.address, { timeout = watchdog.SECONDS }))
    finally(function() raw:close() end)
    eventually("it has noticed", function()
      return assert(probe.show_on(raw, nil, "NODE"))[1].disk == "failed"
    end)
    assert(raw:request("OPEN", { database = "new" }))
    node:set_fault "plan"
    node:assert_lives "new"
  end)

  it("can be stopped while a disk fails", function()
    local leader = start { nodes = 1, faulty = true }
    leader:set_fault("plan", "eio 0 1000000 append *")
    send(leader, "INSERT INTO t VALUES ('lost')")
    await_fault(leader)
    leader:stop()
    assert.equal("", (select(2, leader.process:output())))
    leader:set_fault "plan"
    leader:restart()
    await_values "first"
  end)
end)

describe("a program whose node waits for its disk", function()
  it("is told so, and can exit", function()
    local place = scratch.new()
    finally(function() place:close() end)
    local dir = place:fresh "node"
    local output = subprocess.output_of(faults.preload(dir, subprocess.lua_command("-e", ([[
      local dqlite = require "dqlite"
      local node = assert(dqlite.node.new { address = "127.0.0.1:0", dir = %q })
      assert(node:start())
      print(node:disk_error())
      require "spec.support.fault_control".set(node.dir, "disk", 0)
      local raw = assert(dqlite.session.connect(node.address, { timeout = 3600 }))
      assert(raw:request("OPEN", { database = "d" }))
      assert(raw:send("EXEC_SQL", { sql = "CREATE TABLE t (v)" }))
      assert(raw.channel.stream:send(raw.channel.core, raw.channel.loop.now() + 3600))
      while not node:disk_error() do dqlite.sleep(0.01) end
      local message, is_full = node:disk_error()
      print(message, is_full)
      os.exit(3)]]):format(dir))) .. " 2>&1; echo $?")
    assert.equal(
      "nil\tnil\tnil\tnil\ncannot write to the disk: No space left on device\ttrue\n3\n", output)
  end)
end)
