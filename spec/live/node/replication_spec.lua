-- What a follower answers to forged Raft messages (docs/internals/server-hazards.md).
-- Tags: #luv #lua5.4 (for spec.support.raft_network)
local ask = require "spec.support.ask"
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local damage = require "spec.support.damage"
local eventually = require "spec.support.eventually"
local files = require "dqlite.node.files"
local new_network = require "spec.support.raft_network"
local node_core = require "dqlite.node_core"
local raft_wire = require "spec.support.raft_wire"
local subprocess = require "spec.support.subprocess"

local OWN_TERM, TERM = 1, 50 -- of the real leader's entries, and of the forged messages
local BARRIER, PRE_VOTE = 2, 2
local ENTRY_WORDS = 1000 -- so that a message takes several reads
local TRAILING, NEVER = 8, 100000 -- entries between snapshots, and kept after one
local IS_LIBRAFT = node_core.version_number() < 11700

local nodes, network, leader, follower
local responses -- of the follower to forged messages
local stored -- the index that it has acknowledged to the real leader
local base, last -- the indexes of its snapshot and of its last entry

local observer = { on_delivered = function() end }

function observer.on_sent(_, message)
  if message.from ~= 2 then return end
  if message.term > OWN_TERM or message.kind == "vote" then
    table.insert(responses, message)
  elseif message.rejected_index == 0 then
    stored = message.last_index
  end
end

local function write(count)
  local conn = leader:connect { database = "d" }
  for version = 1, count do assert(conn:execute("PRAGMA user_version = " .. version)) end
  conn:close()
end

-- Encodes an AppendEntries. Its entries have the real leader's term before the index `fork`.
local function append(previous_index, last_index, fork, commit_index, term)
  local function term_of(index)
    return index == 0 and 0 or index < (fork or last + 1) and OWN_TERM or TERM
  end
  local headers, data = {}, {}
  for index = previous_index + 1, last_index do
    table.insert(headers, raft_wire.words(term_of(index), BARRIER + 8 * ENTRY_WORDS * 2 ^ 32))
    table.insert(data, ("mark%04d"):format(index):rep(ENTRY_WORDS))
  end
  return raft_wire.words(raft_wire.APPEND_ENTRIES, 40 + 16 * #data, term or TERM, previous_index,
    term_of(previous_index), commit_index or 0, #data, table.concat(headers), table.concat(data))
end

local function response_to(bytes)
  network:inject(leader, follower, bytes)
  return eventually("it has responded", function() return table.remove(responses, 1) end)
end

local function acknowledged(bytes)
  local response = response_to(bytes)
  assert.equal(0, response.rejected_index)
  return response.last_index
end

-- Waits until the follower has all entries, and fewer than `limit` of them follow its snapshot.
-- Raft skips a snapshot that falls due while it writes another, and tries again only at the next
-- entry. Those entries must be rare, or the next snapshot would be out of date too.
local function await_follower(limit)
  local written_at = core.now()
  eventually("it has caught up", function()
    base, last = follower:snapshot().index, leader:last_index()
    if stored ~= last then return false end
    if last - base < limit then return true end
    if core.now() - written_at < 1 then return false end
    write(1)
    written_at = core.now()
  end)
end

-- Starts a standby, which never stands for election, and then cuts it off from its leader.
-- Its snapshot, if any, is "installed", so that its log begins there, or its "own".
local function start(snapshot)
  responses, stored, network = {}, nil, new_network(observer)
  nodes = cluster.start { nodes = 1, cuttable = network,
    snapshot_entries = snapshot == "installed" and TRAILING or NEVER }
  leader = nodes.nodes[1]
  if snapshot == "installed" then nodes:compact_log() end
  nodes.snapshot_entries = snapshot == "own" and TRAILING or NEVER
  follower = nodes:add_node "standby"
  if snapshot == "own" then nodes:compact_log(follower) else write(3) end
  await_follower(snapshot == "own" and TRAILING or NEVER)
  network:set(leader, follower, "hold")
  network:set(follower, leader, "hold")
  if snapshot ~= "own" then return end
  eventually("Raft knows that the snapshot is written", function()
    return acknowledged(append(0, last)) == base
  end)
end

after_each(cluster.stop_all)

describe("a follower", function()
  it("acknowledges only the entries that a message has matched", function()
    start()
    assert.equal(1, acknowledged(append(0, 0))) -- every log has the same first entry
    assert.equal(last - 2, acknowledged(append(last - 2, last - 2)))
    assert.equal(last - 1, acknowledged(append(last - 3, last - 1)))
    assert.equal(last + 1, acknowledged(append(last - 1, last + 1)))
  end)

  it("skips a message that begins with the first entry, since it may compact its log", function()
    start()
    assert.equal(1, acknowledged(append(0, last + 1)))
    assert.equal(last + 1, acknowledged(append(1, last + 1)))
  end)

  it("commits no stale entry because of a message that it skips", function()
    start()
    assert.equal(last + 1, acknowledged(append(last, last + 1, last + 2, 0, TERM - 1)))
    assert.equal(1, acknowledged(append(0, last + 1, last + 1, last + 1)))
    assert.equal(last + 1, acknowledged(append(1, last + 1))) -- Raft stops if that is committed
  end)

  it("commits no stale entry beyond the end of a message", function()
    start()
    assert.equal(last + 1, acknowledged(append(last, last + 1, last + 2, 0, TERM - 1)))
    assert.equal(last, acknowledged(append(last - 1, last, last + 1, last + 1)))
    assert.equal(last + 1, acknowledged(append(last, last + 1))) -- Raft stops if that is committed
  end)

  it("tells a candidate of an earlier term its own, unless that term is 0", function()
    if IS_LIBRAFT then return pending "libraft 0.15 keeps this fault" end
    start()
    acknowledged(append(last, last))
    for term, expected in pairs { [0] = 0, [2] = TERM, [TERM + 1] = TERM + 1 } do
      local request = raft_wire.words(raft_wire.REQUEST_VOTE, 40, term, 1, 0, 0, PRE_VOTE)
      assert.equal(expected, response_to(request).term)
    end
  end)
end)

describe("a follower with a snapshot", function()
  it("compares the entries that it has kept before it", function()
    start "own"
    assert.equal(last + 1, acknowledged(append(base - 2, last + 1)))
  end)

  for _, snapshot in ipairs { "installed", "own" } do
    it(("skips the entries that it has compacted (%s)"):format(snapshot), function()
      start(snapshot)
      -- Each is a message that its leader has shortened.
      for _, previous_index in ipairs { 0, 1, 2 } do
        local limit = previous_index + 2
        assert.equal(IS_LIBRAFT and base or limit, acknowledged(append(previous_index, limit)))
      end
      for _, last_index in ipairs { base, base + 1, last + 1 } do
        assert.equal(base, acknowledged(append(0, last_index)))
        assert.equal(base, acknowledged(append(2, last_index)))
      end
      assert.falsy(damage.is_stored(follower.dir, "mark0"))
      assert.equal(last + 1, acknowledged(append(base, last + 1)))
      assert.truthy(damage.is_stored(follower.dir, ("mark%04d"):format(last + 1)))
    end)
  end
end)

-- Returns the error, or "". In this process, libdqlite would leave descriptors open.
local function recover()
  return subprocess.succeed(subprocess.lua_command("-e", ([[
    local member = { id = %q, address = %q }
    local _, err = require "dqlite.node".recover { dir = %q, id = member.id,
      address = member.address, members = { member } }
    io.write(err and err.message or "")]]):format(follower.id, follower.address, follower.dir)))
end

-- The other machines have been put back to old disk images.
local function assert_stops_after(bytes)
  network:inject(leader, follower, bytes)
  eventually("it has stopped", function() return not ask(follower.inner, "LEADER") end)
  follower:stop()
  assert.matches("lacks writes that this node has", select(2, follower.process:output()))
  assert.same({}, responses)
  assert.falsy(damage.is_stored(follower.dir, "mark0"))
  assert.error_matches(function() follower:restart() end, "damaged: the leader lacks writes")
end

describe("a follower whose snapshot a leader contradicts", function()
  it("stops if the leader's log ends earlier", function()
    start "installed"
    assert_stops_after(append(2, 4, 4))
  end)

  it("keeps its files from that leader until a recovery has succeeded", function()
    start "installed"
    assert_stops_after(append(2, 4, 4))
    os.execute(("cd %s && mkdir ../aside && cp metadata* ../aside && truncate -s 9 metadata*")
      :format(follower.dir))
    assert.matches("damaged", recover())
    os.execute(("cd %s && mv ../aside/* . && rmdir ../aside"):format(follower.dir))
    assert.error_matches(function() follower:restart() end, "damaged: the leader lacks writes")
    assert.equal("", recover())
    follower:restart()
  end)

  it("stops if it ends there", function()
    start "installed"
    assert_stops_after(append(0, base, base))
  end)

  it("stops if it ends later", function()
    start "installed"
    assert_stops_after(append(2, last + 1, base))
  end)
end)

describe("a follower that has restarted", function()
  before_each(function()
    start()
    network:heal()
    eventually("all is recorded", function() return files.committed(follower.dir).index == last end)
    network:set(leader, follower, "hold")
    network:set(follower, leader, "hold")
    follower:kill()
    follower:restart()
    eventually("the leader has a new connection", function()
      return network:is_connected(leader, follower)
    end)
  end)

  it("keeps its committed entries from a leader with a shorter log", function()
    assert_stops_after(append(last - 1, last - 1, last - 1))
  end)

  it("keeps them from a leader with a longer log", function()
    assert_stops_after(append(last - 2, last + 2, last))
  end)

  it("keeps them from an earlier snapshot", function()
    local members = files.scan(files.list(leader.dir).closed[1], true)[1].configuration
    assert_stops_after(raft_wire.words(raft_wire.INSTALL_SNAPSHOT, 48 + #members, TERM, last - 1,
      TERM, 1, #members, members, 16, files.FORMAT, 0))
  end)

  it("only rejects a former leader that lacks them", function()
    assert.equal(last, acknowledged(append(last, last, nil, 0, TERM + 1)))
    assert.equal(last - 2, response_to(append(last - 2, last, last)).rejected_index)
    assert.equal(last, acknowledged(append(last, last, nil, 0, TERM + 1)))
  end)

  it("can be recovered with them", function()
    assert_stops_after(append(last - 1, last, last))
    assert.equal("", recover())
    follower:restart()
    local conn = follower:connect { database = "d" }
    assert.equal(3, conn:fetchval "PRAGMA user_version")
    conn:close()
  end)
end)
