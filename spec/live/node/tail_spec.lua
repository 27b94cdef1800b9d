-- Following a node's log for the archive: marks, and the segments that are held open.
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local files = require "dqlite.node.files"
local node_core = require "dqlite.node_core"
local scratch = require "spec.support.scratch"
local tails = require "dqlite.node.tail"
local write_probe = require "dqlite.command.write_probe"

describe("the tail of a log", function()
  local nodes, node, tail, shop, marks
  local disk_space = node_core.disk_space

  local function poll()
    tail.next_poll = 0
    tail:poll()
  end

  local function new_mark()
    local mark = { value = write_probe.new_marker(), snapshot_index = tail:snapshot_index() }
    assert(write_probe.set_marker(marks, mark.value))
    return mark
  end

  -- Returns the outcome, the changes, and all their bytes.
  local function follow(from, ...)
    local found, bytes = nil, {}
    local outcome = tail:with_changes(from, { ... }, function(changes)
      tails.read(changes, function(_, _, page) bytes[#bytes + 1] = page end)
      found = changes
    end)
    return outcome, found, table.concat(bytes)
  end

  local function advance(from)
    local changes = eventually("there are changes", function()
      return (select(2, follow(from, new_mark())))
    end)
    tail:move(changes.index)
    return { index = changes.index, mark = changes.mark.value }, changes
  end

  -- Fills segments until the node has removed the one with an entry.
  local function outrun(index)
    eventually("the segment is gone", function()
      assert(shop:execute "REPLACE INTO filler (rowid, x) VALUES (1, randomblob(400000))")
      poll()
      local first = files.list(node.dir).closed[1]
      return first and first.first > index
    end)
    poll()
  end

  local function removed_files()
    return scratch.run("/proc/" .. scratch.read "/proc/self/stat":match "%d+",
      ("ls -l fd | grep '%s/.*deleted'"):format(node.dir))
  end

  before_each(function()
    nodes = cluster.start { nodes = 1, latency = cluster.NO_ELECTIONS, snapshot_entries = 32 }
    node = nodes.nodes[1]
    tail = tails.new(node.dir)
    shop = node:connect { database = "shop" }
    marks = node:connect { database = write_probe.DATABASE }
    assert(shop:script "CREATE TABLE t (x); CREATE TABLE filler (x)")
  end)

  after_each(function()
    node_core.disk_space = disk_space
    tail:move(math.huge)
    shop:close()
    marks:close()
    cluster.stop_all()
  end)

  it("ends at the first of the marks, although later entries repeat it", function()
    local from = advance()
    assert(shop:execute "INSERT INTO t VALUES ('before the mark')")
    local first = new_mark()
    assert(shop:execute "INSERT INTO t VALUES ('after the mark')")
    assert(marks:execute "PRAGMA user_version = 1")
    local _, changes, bytes = follow(from, first, new_mark())
    assert.equal(first, changes.mark)
    assert.is_truthy(bytes:find "before the mark")
    assert.is_nil(bytes:find "after the mark")
    assert.equal("absent", (follow(from, { value = 1 })))
  end)

  it("has no base in a snapshot that was taken after the mark", function()
    local mark = new_mark()
    nodes:compact_log()
    assert.equal("overtaken", (follow(nil, mark)))
  end)

  it("does not continue another history", function()
    local from = advance()
    assert.is_true(select(2, advance { index = from.index, mark = from.mark + 1 }).is_base)
  end)

  it("continues through segments that the node has removed, and then closes them", function()
    local from = advance()
    outrun(from.index)
    assert.not_equal("", removed_files())
    assert.is_nil(select(2, advance(from)).is_base)
    assert.equal("", removed_files())
  end)

  it("does not use a removed segment that a new leader may have replaced", function()
    local from = advance()
    outrun(from.index)
    for _, pin in pairs(tail.pins) do pin.run = { term = 0 } end
    assert.is_true(select(2, advance(from)).is_base)
  end)

  it("gives them up if the node's disk is nearly full, and then needs a base", function()
    local from = advance()
    node_core.disk_space = function() return 60e6, 1e9 end
    outrun(from.index)
    assert.equal("", removed_files())
    assert.is_true(select(2, advance(from)).is_base)
  end)

  it("stops reading segments that it has given up", function()
    local from = advance()
    outrun(from.index)
    assert.error_matches(function()
      tail:with_changes(from, { new_mark() }, function()
        node_core.disk_space = function() return 0, 1e9 end
        poll()
      end)
    end, "the node needs the room")
  end)

  it("holds no more descriptors than it may, and asks to be read", function()
    local from = advance()
    tail.max_count = 1
    outrun(from.index + 50)
    assert.same({ 1, true }, { tail.count, tail.is_filling })
  end)
end)
