--- Reads the files of a node, and changes those of a stopped one as bad disks and bugs do.
local consistently = require "spec.support.consistently"
local eventually = require "spec.support.eventually"
local files = require "dqlite.node.files"
local pages = require "dqlite.node.pages"
local raft_wire = require "spec.support.raft_wire"
local scratch = require "spec.support.scratch"
local storage = require "dqlite.node_core".storage

-- From its first write on, libdqlite keeps this many unused open segments of this size ready.
local SPARE_SEGMENTS, SEGMENT_BYTES = 2, 8 * 2 ^ 20

local damage = {}

--- Writes bytes at an offset.
function damage.overwrite(path, offset, bytes)
  local file = assert(io.open(path, "r+b"))
  assert(file:seek("set", offset))
  assert(file:write(bytes))
  assert(file:close())
end

--- Flips a bit, 0 to 7, of the byte at an offset.
function damage.flip(path, offset, bit)
  local byte, value = scratch.read(path):byte(offset + 1), 2 ^ (bit or 0)
  local flipped = math.floor(byte / value) % 2 == 1 and byte - value or byte + value
  damage.overwrite(path, offset, string.char(math.floor(flipped)))
end

local function find(dir, text)
  local list = files.list(dir)
  for _, kind in ipairs { "closed", "open" } do
    for _, segment in ipairs(list[kind]) do
      local at = scratch.read(segment.path):find(text, 1, true)
      if at then return segment.path, at - 1 end
    end
  end
end

--- Finds the first occurrence of a text in the log of a node that is not running.
-- @treturn string the path of the segment
-- @treturn number the offset
function damage.find(dir, text)
  local path, offset = find(dir, text)
  if not path then error("the log does not contain " .. text) end
  return path, offset
end

--- Returns true if the log of a node, which may be running, contains a text.
function damage.is_stored(dir, text)
  return consistently(dir, function() return find(dir, text) end) ~= nil
end

local function has_spare_segments(dir)
  local count = 0
  for _, segment in ipairs(files.list(dir).open) do
    local runs = files.scan(segment, false)
    if not runs[1] and runs.size >= SEGMENT_BYTES then count = count + 1 end
  end
  return count >= SPARE_SEGMENTS
end

--- Copies the directory of an idle node, as a crash would leave it. It first waits for the spare
-- segments, which the node allocates in the background, so that every copy has the same ones.
-- @tparam string dir of a running node that has written since its start, or a copy of that
-- @tparam string to
-- @treturn string the path `to`
function damage.copy(dir, to)
  eventually("the spare segments in " .. dir .. " are allocated", function()
    return consistently(dir, has_spare_segments)
  end)
  consistently(dir, function()
    local errors = scratch.run(".", ("rm -rf %s; cp -r %s %s 2>&1"):format(to, dir, to))
    assert(errors == "", errors)
  end)
  return to
end

local function read_u32(bytes, offset)
  local a, b, c, d = bytes:byte(offset + 1, offset + 4)
  return a + 256 * (b + 256 * (c + 256 * d))
end

--- Returns a node's stored term, and the id that it has voted for. Both must be below 2^32.
function damage.vote(dir)
  local bytes, other = scratch.read(dir .. "/metadata1"), scratch.read(dir .. "/metadata2")
  if other ~= "" and read_u32(other, 8) > read_u32(bytes, 8) then bytes = other end
  return read_u32(bytes, 16), ("%d"):format(read_u32(bytes, 24))
end

--- Lists the batches of an intact segment (src/node/storage/segment.h).
-- @treturn table each with the offsets `start`, `data` and `stop`, and the number of `entries`
function damage.batches(path)
  local bytes, batches, start = scratch.read(path), {}, files.SEGMENT_HEADER_BYTES
  while start + 16 <= #bytes and read_u32(bytes, start + 8) > 0 do
    local entries = read_u32(bytes, start + 8)
    local data = start + 16 + 16 * entries
    local stop = data
    for header = start + 16, data - 1, 16 do stop = stop + read_u32(bytes, header + 12) end
    batches[#batches + 1] = { start = start, data = data, stop = stop, entries = entries }
    start = stop
  end
  return batches
end

--- Replaces bytes in the data of an entry and corrects the checksum, so that the node starts with a
-- database that differs from the others.
function damage.forge(path, offset, bytes)
  damage.overwrite(path, offset, bytes)
  for _, batch in ipairs(damage.batches(path)) do
    if batch.data <= offset and offset < batch.stop then
      local sum = storage.checksum(scratch.read(path):sub(batch.data + 1, batch.stop))
      for i = 0, 3 do
        damage.overwrite(path, batch.start + 4 + i, string.char(math.floor(sum / 256 ^ i) % 256))
      end
    end
  end
end

--- Replaces a snapshot by an uncompressed one, which has no checksum, and changes a database in it.
-- @tparam string path
-- @tparam[opt] string database
-- @tparam[opt] function change maps the database's pages, with its WAL applied, to the new ones
function damage.rewrite_snapshot(path, database, change)
  local snapshot, pages_of, names = { path = path }, {}, {}
  pages.read({ snapshot = snapshot, segments = {} }, function(name, number, page)
    if not pages_of[name] then pages_of[name], names[#names + 1] = {}, name end
    pages_of[name][number] = page
  end)
  local parts = { raft_wire.words(files.FORMAT, #names) }
  for _, name in ipairs(names) do
    local file = table.concat(pages_of[name])
    if name == database then file = change(file) end
    parts[#parts + 1] = name .. ("\0"):rep(8 - #name % 8) .. raft_wire.words(#file, 0) .. file
  end
  scratch.write(path, table.concat(parts))
end

--- Returns the names and checksums of all files in a directory and below, as text.
function damage.fingerprint(dir)
  return scratch.run(dir, "find . -type f ! -name '*lock' | sort | xargs cksum")
end

return damage
