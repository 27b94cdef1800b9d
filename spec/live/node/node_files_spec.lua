-- What dqlite.node does with the files that it finds at its start: it tidies what a crash leaves,
-- and refuses damage. spec/faults/crash has real crashes.
-- Tags: #quick
local consistently = require "spec.support.consistently"
local damage = require "spec.support.damage"
local eventually = require "spec.support.eventually"
local files = require "dqlite.node.files"
local nodes = require "spec.support.nodes"
local preload = require "spec.support.preload"
local salvage = require "dqlite.node.salvage"
local scratch = require "spec.support.scratch"
local storage = require "dqlite.node_core".storage

local ROWS = 25 -- the snapshot has about 20 of them
local SNAPSHOTS = { threshold = 22, trailing = 100 }

local template -- the directory of a node that was killed
local dir, closed, open, snapshot -- a copy, and its last closed and first open segment

local function insert(address, first, last)
  nodes.with_connection(address, function(conn)
    for i = first, last do assert(conn:execute("INSERT INTO t VALUES (?)", "row " .. i .. ".")) end
  end)
end

local function count_rows(node)
  return nodes.with_connection(node.address, function(conn)
    return assert(conn:fetchval "SELECT count(*) FROM t")
  end)
end

local function copy_of(source)
  return damage.copy(source, nodes.fresh_dir())
end

local function make_template()
  local node = nodes.start { snapshot = SNAPSHOTS }
  nodes.with_connection(node.address, function(conn) assert(conn:execute "CREATE TABLE t (v)") end)
  insert(node.address, 1, 20)
  eventually("there is a snapshot", function()
    return (files.list(node.dir).snapshots[1] or {}).has_data
  end)
  insert(node.address, 21, ROWS)
  eventually("the last commit is recorded", function()
    return files.committed(node.dir).index == consistently(node.dir, salvage.plan).index
  end)
  template = copy_of(node.dir)
  node:stop()
end

local function sh(command, ...)
  assert.equal("", scratch.run(dir, command:format(...) .. " 2>&1"))
end

local function last_batch()
  local batches = damage.batches(open.path)
  return batches[#batches]
end

-- Leaves only the closed segments, as they are before the log is truncated.
local function close_segments()
  nodes.start { dir = dir }:stop()
  local list = files.list(dir).closed
  return list[#list]
end

-- Replaces the last closed segment by an open one with as many entries, and returns the former.
local function lose_closed_segment()
  local last = close_segments()
  sh("mv %s open-1; truncate -s 8M open-1", last.name)
  return last
end

local function write_shorter_copy(segment)
  local batches = damage.batches(segment.path)
  scratch.write(dir .. "/" .. files.segment_name(segment.first, segment.last - 1),
    scratch.read(segment.path):sub(1, batches[#batches].start))
end

-- What a crash leaves, and how many rows are there afterwards
local LEFTOVERS = {
  { "nothing special", ROWS, function() end },
  { "a write without its last sector", ROWS - 1, function()
    damage.overwrite(open.path, last_batch().stop - 4096, ("\0"):rep(4096))
  end, precedes_commit = true },
  { "a large write that ends early", ROWS, function()
    nodes.with_connection(nodes.start { dir = dir }.address, function(conn)
      assert(conn:execute "INSERT INTO t VALUES (randomblob(10e6))")
    end)
    nodes.stop_all()
    local list = files.list(dir).closed
    while #scratch.read(list[#list].path) < 10e6 do os.remove(table.remove(list).path) end
    sh("mv %s open-1; truncate -s 9M open-1", list[#list].name)
  end, precedes_commit = true },
  { "a write without its first sector", ROWS - 1, function()
    damage.overwrite(open.path, last_batch().start, ("\0"):rep(512))
  end, precedes_commit = true },
  { "a first write without its first sector", ROWS, function()
    scratch.write(dir .. "/open-" .. open.counter + 1, ("\0"):rep(512) .. ("x"):rep(2 ^ 23))
  end },
  { "a segment that is full except for one word", ROWS, function()
    sh("truncate -s %d %s", last_batch().stop + 8, open.name)
  end },
  { "a segment of a few bytes", ROWS, function() scratch.write(dir .. "/open-99", "\0\0\0") end },
  { "an empty segment", ROWS, function() scratch.write(dir .. "/open-99", "") end },
  { "half of a truncation", ROWS, function() write_shorter_copy(close_segments()) end },
  { "half of an earlier truncation", ROWS, function()
    close_segments()
    write_shorter_copy(closed)
  end },
  { "the old log beside a snapshot from the leader", 20, function()
    sh("rm %s %s", closed.name, open.name)
  end, precedes_commit = true },
  { "a record of commits that is empty", ROWS, function() sh(": >%s", files.COMMITTED) end },
  { "half of a later record", ROWS, function()
    damage.overwrite(dir .. "/" .. files.COMMITTED, 2 * 21, "1")
  end },
  { "a metadata file that was never written", ROWS, function()
    scratch.write(dir .. "/metadata2", ("\0"):rep(32))
  end },
}

local function flip_text(text)
  return function() damage.flip(damage.find(dir, text)) end
end

local DAMAGE = {
  { "a bit in an open segment", flip_text "row 22." },
  { "a bit in the last write but one", flip_text("row " .. ROWS - 1 .. ".") },
  { "a bit in the format of an open segment", function() damage.flip(open.path, 0) end },
  { "a bit in a count of entries", function() damage.flip(open.path, 8 + 8, 1) end },
  { "a bit in the size of an entry", function() damage.flip(open.path, 8 + 30, 4) end },
  { "a block of zeros", function() damage.overwrite(open.path, 4096, ("\0"):rep(4096)) end },
  { "an open segment that is too short", function() sh("truncate -s 9000 %s", open.name) end },
  { "an open segment that has become empty", function()
    sh(": >%s; truncate -s 8M open-%d", open.name, open.counter + 1)
  end },
  { "a bit in the last closed segment", flip_text "row 3." },
  { "a bit in an older segment", function() damage.flip(files.list(dir).closed[1].path, 50) end },
  { "a closed segment that is too short", function() sh("truncate -s -8 %s", closed.name) end },
  { "an empty closed segment", function() sh(": >%s", closed.name) end },
  { "a missing closed segment", function() sh("rm %s", closed.name) end },
  { "a missing open segment", function() sh("rm %s", open.name) end },
  { "a committed write without its first sector", function()
    damage.overwrite(open.path, last_batch().start, ("\0"):rep(512))
  end },
  { "the loss of what it wrote just before it stopped", function()
    local node = nodes.start { dir = dir }
    insert(node.address, 101, 101)
    node:stop()
    local list = files.list(dir).closed
    sh("rm %s", list[#list].name)
  end },
  { "a missing closed segment before as many entries as it had", lose_closed_segment },
  { "the loss of all segments and snapshots", function() sh "rm 0* open-* snapshot-*" end },
  { "a missing beginning", function() sh("rm 0* snapshot-*") end },
  { "a missing beginning before a configuration", function()
    assert(require "dqlite.node".recover { dir = dir, id = "1", address = "127.0.0.1:1",
      members = { { id = "1", address = "127.0.0.1:1" }, { id = "2", address = "127.0.0.1:2" } } })
    local list = files.list(dir).closed
    sh("mv %s open-1; rm 0* snapshot-*", list[#list].name)
  end },
  { "a bit in a snapshot", function() damage.flip(snapshot.path, 100) end },
  { "a bit in a snapshot's header", function() damage.flip(snapshot.path, 0) end },
  { "a snapshot that is too short", function() sh("truncate -s -20 %s", snapshot.name) end },
  { "an empty snapshot", function() sh(": >%s", snapshot.name) end },
  { "a bit in a snapshot's members", function() damage.flip(snapshot.path .. ".meta", 45) end },
  { "a bit in the version of the metadata", function() damage.flip(dir .. "/metadata1", 9) end },
  { "a term that has gone back", function() damage.flip(dir .. "/metadata1", 16) end },
  { "a huge term", function() damage.flip(dir .. "/metadata1", 23) end },
  { "missing metadata", function() sh "rm metadata*" end },
}

describe("dqlite.node", function()
  setup(function()
    nodes.open()
    make_template()
  end)
  teardown(nodes.close)

  before_each(function()
    dir = copy_of(template)
    local list = files.list(dir)
    closed, open, snapshot = list.closed[#list.closed], list.open[1], list.snapshots[1]
  end)

  after_each(function()
    nodes.stop_all()
    scratch.run(".", "rm -rf " .. dir)
  end)

  for _, case in ipairs(LEFTOVERS) do
    it("starts after a crash that left " .. case[1], function()
      case[3]()
      if case.precedes_commit then sh("rm %s", files.COMMITTED) end
      local node = nodes.start { dir = dir }
      assert.equal(case[2], count_rows(node))
      insert(node.address, 101, 102)
      assert.equal(case[2] + 2, count_rows(nodes.start { dir = copy_of(dir) }))
    end)
  end

  it("starts after a crash in its first start", function()
    sh("rm 0* open-* snapshot-* %s", files.COMMITTED)
    assert.equal(42, nodes.answer(nodes.start { dir = dir }.address))
  end)

  it("starts without the end of its log if it may recover automatically", function()
    if not require "dqlite.node".features.auto_recovery then return pending "needs 1.16" end
    sh("rm %s", open.name)
    nodes.start { dir = dir, auto_recovery = true }:stop()
    assert.is_true(count_rows(nodes.start { dir = dir }) < ROWS)
  end)

  -- An earlier release, which knows no such record, has replaced the log.
  for name, replace in pairs {
    ["another cluster"] = function() assert(storage.write_cluster_id(dir)) end,
    ["the time before a recovery"] = function()
      local own = { id = "1", address = "127.0.0.1:1" }
      assert(require "dqlite.node".recover { dir = dir, id = own.id, address = own.address,
        members = { own } })
    end,
  } do
    it("ignores a record of commits from " .. name, function()
      sh("rm %s %s", open.name, files.COMMITTED)
      replace()
      sh("cp %s/%s .", template, files.COMMITTED)
      assert.is_true(count_rows(nodes.start { dir = dir }) < ROWS)
    end)
  end

  it("salvages no open segment whose indexes are unknown", function()
    local last = lose_closed_segment()
    local plan = salvage.plan(dir)
    assert.equal(last.first - 1, plan.index)
    assert.is_true(plan.last_index >= last.last)
  end)

  for _, case in ipairs(DAMAGE) do
    it("refuses " .. case[1] .. ", and changes nothing", function()
      case[2]()
      local before, node = damage.fingerprint(dir), nodes.make { dir = dir }
      for _ = 1, 2 do -- the port is free again
        local started, err = node:start()
        assert.is_nil(started)
        assert.same({ "connect", "SQLITE_CORRUPT" }, { err.kind, err.name })
      end
      assert.equal(before, damage.fingerprint(dir))
    end)
  end

  -- Where a flip makes the data longer, libdqlite by itself hangs or skips the checksum.
  it("never loads a snapshot with a flipped bit near its end", function()
    local size = #scratch.read(snapshot.path)
    for offset = size - 40, size - 1 do
      damage.flip(snapshot.path, offset, 2)
      local node = nodes.make { dir = dir }
      local started, err = node:start()
      -- LZ4 has several encodings of the same data
      if started then assert.is_true(files.has_intact_data(snapshot, true)) end
      if not started then assert.equal("SQLITE_CORRUPT", err.name) end
      node:stop()
      damage.flip(snapshot.path, offset, 2)
    end
  end)

  it("knows that it has a log although the first sector of that is blank", function()
    sh("rm 0* snapshot-* %s", files.COMMITTED)
    damage.overwrite(open.path, 0, ("\0"):rep(512))
    assert.is_true(files.has_log(dir))
  end)

  it("does not take a file that it cannot read for damage", function()
    sh("rm %s; mkdir %s", closed.name, closed.name)
    local _, err = nodes.make { dir = dir }:start()
    assert.is_nil(err.name)
    assert.matches(closed.name .. ": Is a directory", err.message, 1, true)
  end)

  -- On Btrfs, an empty directory has a size of 0, as those in /proc do.
  it("does not take a directory for an empty file", function()
    for _, name in ipairs { closed.name, snapshot.name, snapshot.name .. ".meta" } do
      sh("mv %s kept; ln -s /proc/sys %s", name, name)
      local _, err = nodes.make { dir = dir }:start()
      assert.matches(name .. ": Is a directory", err.message, 1, true)
      assert.is_nil(err.name)
      sh("rm %s; mv kept %s", name, name)
    end
  end)
end)

describe("the copy of a running node", function()
  local SLOW_ALLOCATION = [[
    #include <errno.h>
    #include <fcntl.h>
    #include <unistd.h>
    int posix_fallocate64(int fd, off64_t offset, off64_t size) {
      if (size >= 1 << 20) usleep(200000);
      return ftruncate64(fd, offset + size) ? errno : 0;
    }
    int posix_fallocate(int fd, off_t offset, off_t size) {
      return posix_fallocate64(fd, offset, size);
    }]]

  it("has complete spare segments, even if allocating them is slow", function()
    assert.equal("open-1 8388608\nopen-2 8388608\nopen-3 8388608\n", preload(SLOW_ALLOCATION, [[
      local nodes = require "spec.support.nodes"
      nodes.open()
      local node = nodes.start {}
      assert(nodes.with_connection(node.address, function(conn)
        return conn:execute "CREATE TABLE t (v)"
      end))
      require "spec.support.damage".copy(node.dir, arg[1])
      io.write(require "spec.support.scratch".run(arg[1], "stat -c '%n %s' open-*"))
      node:stop()
      nodes.close()]]))
  end)
end)
