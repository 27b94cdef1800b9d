-- Disks that fail, fill up or hang while their nodes run. SCALE=3 runs every case.
local dqlite = require "dqlite"
local machine = require "spec.faults.crash.machine"
local patient = require "spec.support.patient"
local rigs = require "spec.faults.crash.rig"
local scale = require "spec.support.scale"
local scratch = require "spec.support.scratch"

local FOREVER = 1000000000 -- calls that fail

local rig

local function await_hit(node)
  rig:await("the fault takes effect", function() return node:first_hit() end)
end

-- The files have to be right, too, which only the next start shows.
local function verify_across_restart(node)
  rig:verify()
  machine.crash({ node }, true)
  node:start()
  rig:verify()
  assert(not node:has "repair", node:describe())
end

local function assert_not_restarted(node)
  assert.not_matches("restarted", node:log())
end

describe("a node whose disk fails for a while", function()
  setup(function() rig = rigs.start(3) end)
  teardown(rigs.close_all)

  local CALLS = { "append *", "allocate *", "create open-*", "truncate *", "sync open-*",
    "rename open-*", "sync data", "write tmp-*", "sync tmp-*", "unlink 0*", "*" }
  for i, calls in ipairs(scale.sample(CALLS, 1 / 3)) do
    local leads = i % 2 == 1
    it(("recovers by itself: %s, as the %s"):format(calls, leads and "leader" or "follower"),
      function()
        local node = leads and rig:leader() or rig:others(rig:leader())[1]
        rig:start_writers()
        node:plan("eio 0 %d %s", FOREVER, calls)
        finally(function() node:plan() end)
        await_hit(node)
        rig:leader(node)
        rig:await_writes(20)
        node:plan()
        rig:verify()
        assert_not_restarted(node)
        verify_across_restart(node)
      end)
  end

  it("installs a snapshot that it could not store at first #slow", function()
    local node = rig:others(rig:leader())[1]
    node:kill()
    rig:write(260)
    node:plan "eio 1 3 sync tmp-*"
    node:start()
    await_hit(node)
    verify_across_restart(node)
  end)

  it("says so in its log and in the status, and can be stopped meanwhile #slow", function()
    local node = rig:others(rig:leader())[1]
    rig:start_writers()
    node:plan("eio 0 %d append *", FOREVER)
    node:await_log "cannot write to the disk: Input/output error"
    rig:await_status "the loss of another voter.+it cannot write to its disk"
    node:stop()
    node:plan()
    node:start()
    verify_across_restart(node)
  end)

  it("restarts if only one file stays unwritable #slow", function()
    local node = rig:others(rig:leader())[1]
    node:stop()
    node.disk_restart_seconds = 1
    node:start()
    node:await_log "ready:"
    rig:start_writers()
    node:plan("eio 0 %d append open-!(1) *", FOREVER)
    node:await_log "error exit: "
    node:await_log "restarted"
    node:plan()
    verify_across_restart(node)
  end)
end)

describe("a leader", function()
  setup(function() rig = rigs.start(3) end)
  teardown(rigs.close_all)

  it("hands over when a write hangs, and is neither fenced nor restarted #slow", function()
    local leader = rig:leader()
    leader:plan "hang 0 0 append *"
    rig:start_writers()
    rig:leader(leader)
    rig:await_writes(20)
    leader:plan()
    rig:verify()
    assert_not_restarted(leader)
    assert.not_matches("cannot write", leader:log())
  end)

  it("keeps storing on a slow disk #slow", function()
    local leader = rig:leader()
    for _, each in ipairs(rig) do each:plan "slow 0 1200 append *" end
    for i = 1, 3 do rig:execute(("REPLACE INTO large VALUES (1, %d)"):format(i)) end
    for _, each in ipairs(rig) do each:plan() end
    rig:verify()
    assert_not_restarted(leader)
    assert.not_matches("cannot write", leader:log())
  end)
end)

describe("a full disk", function()
  if not machine.can_mount then return pending "needs spec/support/with_network.sh" end

  after_each(rigs.close_all)

  -- Writes until that fails, and returns the error.
  local function write_until_refused(megabytes)
    for _ = 1, 100 do
      local done, err = rig:write_large(megabytes)
      if not done then return err end
    end
    error "the writes do not fail"
  end

  local function assert_reads()
    for _, database in ipairs { "first", "second" } do
      rig:execute("SELECT count(*) FROM t", database)
    end
  end

  it("makes a leader hand over, and catch up when there is room", function()
    rig = rigs.start(3, 300)
    local leader = rig:leader()
    leader:fill()
    for _ = 1, 12 do rig:await("a write", function() return rig:write_large(1) end) end
    rig:leader(leader)
    rig:await_status "its disk is full"
    leader:make_room()
    rig:verify()
    assert_not_restarted(leader)
    verify_across_restart(leader)
  end)

  it("does not fill the memory of a follower #slow", function()
    rig = rigs.start(3, 800)
    local node = rig:others(rig:leader())[1]
    node:fill()
    -- 160 MB, of which the node queues 64 MB at most
    for _ = 1, 32 do rig:await("a write", function() return rig:write_large(5) end) end
    local status = scratch.read(("/proc/%d/status"):format(node:pids()[2]))
    local kilobytes = tonumber(status:match "RssAnon:%s*(%d+) kB")
    assert.is_true(kilobytes < 160000, kilobytes)
    node:make_room()
    rig:verify()
  end)

  it("on all machines refuses writes, but not reads", function()
    rig = rigs.start(3, 100)
    for _, each in ipairs(rig) do each:fill() end
    rig:await("the write is refused", function()
      return write_until_refused(0.5).name == "SQLITE_FULL"
    end)
    assert_reads()
    for _, each in ipairs(rig) do each:make_room() end
    rig:verify()
  end)

  local WRITES = { { "small writes", 0.2 }, { "a large write", 30 },
    { "the first write after a start", 0.001, restarts = true } }
  for _, case in ipairs(scale.sample(WRITES, 1 / 3)) do
    it("lets a sole voter refuse " .. case[1] .. ", and answer reads", function()
      rig = rigs.start(1, 100)
      if case.restarts then
        rig[1]:stop()
        rig[1]:start()
        rig[1]:await_log "ready:"
      end
      rig[1]:fill()
      local err = write_until_refused(case[2])
      assert.same({ "SQLITE_FULL", false }, { err.name, err.ambiguous })
      dqlite.sleep(0.3) -- a few turns of the watchdog
      assert_reads()
      rig[1]:make_room()
      rig:verify()
      assert_not_restarted(rig[1])
      verify_across_restart(rig[1])
    end)
  end
end)

-- A snapshot ends a segment, so each 64 writes need a new one.
for _, name in ipairs(machine.FILE_SYSTEMS) do
  describe("the segments of a node on " .. name, function()
    local by_seed, node, conn = machine.file_system, nil, nil
    machine.use_file_system(name)
    teardown(function() machine.use_file_system(by_seed) end)
    if not machine.has_power_switch then return pending(machine.why_no_power_switch) end

    before_each(function()
      rig = rigs.start(1)
      node, conn = rig[1], assert(rig.cluster:connect(patient { database = "first" }))
      node:record_filling()
    end)
    after_each(function()
      conn:close()
      rigs.close_all()
    end)

    local function write(count, bytes)
      for _ = 1, count do
        assert(conn:execute("REPLACE INTO large VALUES (1, randomblob(?))", { bytes }))
      end
    end

    local function write_until_allocated(bytes)
      rig:await("it has allocated further segments", function()
        write(16, bytes)
        return table.concat(scratch.names(node.data), " "):find "open%-[6-9]"
      end)
    end

    if not machine.fills_segments then
      return it("are not filled with zeros", function()
        write_until_allocated(10)
        assert.is_nil(node:first_hit())
      end)
    end

    it("are filled with zeros, except at the start and for large writes", function()
      rig:await("it has its spares", function() return node:has "data/open-3" end)
      assert.equal(0, (node:count_filled_segments()))
      write_until_allocated(100000)
      assert.is_nil(node:first_hit())
      rig:await("it uses a filled segment", function()
        write(16, 10)
        return node:has_reached_filled_segment()
      end)
      rig:await("its segments are filled", function()
        local filled, total = node:count_filled_segments()
        if filled == 2 and total == 2 then write(1, 10) end -- a snapshot has left only the spares
        return filled == 3
      end)
    end)

    it("make it report a disk that fails while they are filled", function()
      node:plan("eio 3 %d write open-*", FOREVER)
      rig:start_writers()
      node:await_log "cannot write to the disk: Input/output error"
      node:plan()
      verify_across_restart(node)
    end)
  end)
end
