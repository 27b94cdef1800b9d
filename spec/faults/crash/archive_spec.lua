-- Power cuts and full disks under `luadqlite archive`. SCALE=25 SEED=n cuts at more random calls.
local archive = require "spec.faults.archive.archive"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local faults = require "spec.support.fault_control"
local leashed = require "spec.support.leashed"
local machine = require "spec.faults.crash.machine"
local patient = require "spec.support.patient"
local random = require "spec.support.random"
local record = require "spec.faults.archive.record"
local scale = require "spec.support.scale"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local SEED = tonumber(os.getenv "SEED" or 1)
local EVERY_SECONDS, KEEP_SECONDS = 0.1, 0.5 -- a new base, and pruning, after every few points
local NODE_MEGABYTES = 200

-- The power fails before these calls, as spec/support/faults.c describes them, after so many others
-- of their kind. "#*" is a file that has no name yet, and "*Z" the directory of a base.
local CUTS = {
  { "before a base has its name", "rename *.base", 0 },
  { "before the first base is in place", "rename new", 0 },
  { "after a base", "@(sync #*|rename *.delta)", 1 },
  { "after two points", "sync #*", 2 },
  { "after three points", "sync #*", 3 },
  { "before a delta has its name", "rename *.delta", 1 },
  { "before that name is durable", "sync *Z", 1 },
  { "before a later base is in place", "rename new", 1 },
  { "before pruning", "rename *Z", 0 },
  { "during pruning", "unlink *Z.@(base|delta)", 1 },
}

describe("luadqlite archive", function()
  local place, server, disk, writer, files, archiver

  local function start(keep)
    local command = subprocess.luadqlite(nil, "archive", "--dir", server.dir, "--every",
      tostring(EVERY_SECONDS), "--keep", keep or KEEP_SECONDS .. "s", files.dir)
    archiver = leashed.start(faults.preload(disk.disk, command), place:fresh "archiver")
  end

  local function set_up(opts)
    place = scratch.new()
    server, disk = machine.new(opts.node_megabytes), machine.new(opts.archive_megabytes)
    files = archive.new(disk.disk .. "/archive", place)
    server.snapshot_entries = opts.snapshot_entries or 256
    server:start()
    server:await_log "ready:"
    writer = record.start(place, { addresses = { server.address }, databases = { "shop" },
      seed = SEED, pause = 0.01 })
    writer:await_commits(2)
  end

  after_each(function()
    if archiver then archiver:kill() end
    if not place then return end
    writer:stop()
    server:destroy()
    disk:destroy()
    place:close()
    place, archiver = nil, nil
  end)

  -- Asserts that the archive is intact, and that its oldest and newest points are right.
  local function assert_usable()
    local points = files:points()
    if not points[1] then return end
    local ranges = files:list "--verify"
    for _, point in ipairs(points) do assert(archive.covers(ranges, point.time), point.path) end
    writer:await_commits(1)
    files:assert_exact(points[1].time, writer)
    files:assert_exact(points[#points].time, writer)
  end

  local function paths_of(points)
    local paths = {}
    for i, point in ipairs(points) do paths[i] = point.path end
    return paths
  end

  -- Runs the archiver until a call, and cuts the power.
  local function cut(pattern, skip, machines)
    local oldest = files:points()[1]
    disk:plan("kill %d 0 %s", skip, pattern)
    start()
    eventually("the archiver calls " .. pattern, function()
      return not archiver:is_running(), table.concat { archiver:output() }
    end)
    local call = assert(disk:first_hit(), table.concat { archiver:output() })
    archiver:kill()
    local before, time = files:points(), record.now()
    machine.crash(machines, true)
    disk:plan()
    local after = files:points()
    if oldest then
      local needed = math.max(oldest.time, time - KEEP_SECONDS * 1000)
      assert(after[1] and after[1].time <= needed, "a base that is still needed is gone")
    end
    -- While a directory is being synced, its last change may be undone: a new name, or pruning.
    if call:find "^kill sync [^#]" then
      if before[1] and not (after[1] and after[#after].time >= before[#before].time) then
        table.remove(before)
      end
      while after[1] and before[1] and after[1].time < before[1].time do table.remove(after, 1) end
    end
    assert.same(paths_of(before), paths_of(after), "the power failed at: " .. call)
  end

  local function assert_continues()
    files:await_point(archiver)
    files:await_point(archiver)
    archiver:stop "TERM"
    assert_usable()
  end

  it(("survives power cuts on %s: SEED=%d"):format(machine.file_system, SEED), function()
    if not machine.has_power_switch then return pending(machine.why_no_power_switch) end
    local generator = random(SEED)
    set_up {}
    for _, each in ipairs(CUTS) do
      local ok, err = pcall(function()
        cut(each[2], each[3], { disk })
        assert_usable()
      end)
      if not ok then error(("after a cut %s: %s"):format(each[1], tostring(err)), 0) end
    end
    for round = 1, scale.count(3) do
      local has_one_supply = round % 3 == 1
      cut("*", generator:upto(80) - 1, { disk, has_one_supply and server or nil })
      if has_one_supply then server:start() end
      assert_usable()
    end
    start()
    assert_continues()
  end)

  local function fill_archive_disk()
    eventually("it reports the full disk", function()
      disk:fill() -- including what a failed point has freed
      local log = table.concat { archiver:output() }
      return log:find "No space left" or log:find "nearly full", log
    end)
  end

  it("keeps its points while its disk is full, and then continues", function()
    if not machine.can_mount then return pending(machine.why_no_power_switch) end
    set_up { archive_megabytes = 16 }
    start "1h"
    files:await_point(archiver)
    fill_archive_disk()
    local before = paths_of(files:points())
    writer:await_commits(20)
    assert_usable()
    disk:make_room()
    assert_continues()
    assert.same(before, { table.unpack(paths_of(files:points()), 1, #before) })
  end)

  it("gives up the node's old segments before they fill its disk", function()
    if not machine.can_mount then return pending(machine.why_no_power_switch) end
    set_up { node_megabytes = NODE_MEGABYTES, archive_megabytes = 16, snapshot_entries = 4 }
    start "1h"
    files:await_point(archiver)
    fill_archive_disk() -- so that it cannot store what it holds
    local pool = assert(dqlite.create_pool(server.address, patient { database = "bulk" }))
    finally(function() pool:close() end)
    local function write_megabyte()
      assert(pool:execute "REPLACE INTO t VALUES (1, randomblob(1000000))")
    end
    assert(pool:execute "CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
    eventually("it holds a segment that the node has removed", function()
      write_megabyte()
      return subprocess.output_of(("ls -l /proc/%d/fd 2>&1"):format(archiver.pid))
        :find "/data/%d+%-%d+ %(deleted%)"
    end)
    for _ = 1, 1.5 * NODE_MEGABYTES do write_megabyte() end
    disk:make_room()
    assert_continues()
    assert.matches("a new base is needed", (archiver:output()))
    server:assert_no_crash()
  end)
end)
