-- One bit flips in a file of one machine at a time, while that is down. The cluster must neither
-- lose nor change a confirmed write, and the machine must come back by itself. SCALE=100 SEED=n
-- runs more. The summary says which flips were noticed.
local damage = require "spec.support.damage"
local files = require "dqlite.node.files"
local random = require "spec.support.random"
local rigs = require "spec.faults.crash.rig"
local scale = require "spec.support.scale"
local scratch = require "spec.support.scratch"
local storage = require "dqlite.node_core".storage

local FLIPS, SEED = scale.count(2), tonumber(os.getenv "SEED" or 1)

local generator = random(SEED)

-- Half of the flips hit the first bytes of something, since the rest is mostly pages of SQLite.
local function choose_offset(start, stop, head)
  local size = generator:chance(0.5) and math.min(head, stop - start) or stop - start
  return start + generator:upto(size) - 1
end

local function in_segment(path)
  local batches = damage.batches(path)
  local i = generator:upto(#batches)
  return choose_offset(i == 1 and 0 or batches[i].start, batches[i].stop, 40), i == #batches
end

local function in_snapshot(list, suffix)
  local complete = {}
  for _, each in ipairs(list.snapshots) do
    complete[#complete + 1] = each.has_data and each.has_meta and each or nil
  end
  local i = math.max(1, #complete - (generator:chance(0.15) and 1 or 0))
  local path = complete[i].path .. suffix
  return path, choose_offset(0, #scratch.read(path), 32), i < #complete and "superseded"
end

-- Returns the data of an intact compressed snapshot, and nil for any other file.
local function decompress(path)
  local parts = {}
  local is_intact = storage.read_frame(path, function(part) parts[#parts + 1] = part end)
  return is_intact and table.concat(parts) or nil
end

-- A flip in the offset of an LZ4 match can select another copy of the same bytes.
local function flip_bit(path, offset)
  local data = decompress(path)
  damage.flip(path, offset, generator:upto(8) - 1)
  return data and data == decompress(path) and "same data"
end

-- Each returns a file, an offset in it, and perhaps a word for that part.
local TARGETS = {
  { "closed segment", function(list)
    if not list.closed[1] then return in_snapshot(list, "") end -- it has just received that
    local segment = generator:pick(list.closed)
    return segment.path, (in_segment(segment.path))
  end },
  { "open segment", function(list)
    local used = {}
    for _, each in ipairs(list.open) do used[#used + 1] = damage.batches(each.path)[1] and each end
    if not list.open[1] then return in_snapshot(list, "") end -- it has just received that
    if not used[1] then return list.open[1].path, generator:upto(4096), "unused space" end
    local offset, is_last = in_segment(used[#used].path)
    return used[#used].path, offset, is_last and "last entry"
  end },
  { "snapshot", function(list) return in_snapshot(list, "") end },
  { "metadata", function(list)
    local offset = generator:upto(32) - 1
    return generator:pick(list.metadata).path, offset,
      ({ "format", "version", "term", "vote" })[offset // 8 + 1]
  end },
  { "snapshot's .meta", function(list) return in_snapshot(list, ".meta") end },
}

describe("a flipped bit", function()
  local rig, outcomes = nil, {}

  teardown(function()
    rigs.close_all()
    local lines = {}
    for outcome, count in pairs(outcomes) do lines[#lines + 1] = outcome .. ": " .. count end
    table.sort(lines)
    print("\n" .. table.concat(lines, "\n"))
  end)

  for flip = 1, FLIPS do
    local kind, choose = table.unpack(TARGETS[(flip - 1) % #TARGETS + 1])
    it(("loses nothing: SEED=%d, flip %d, %s"):format(SEED, flip, kind), function()
      if not rig then rigs.close_all() end
      local used = rig or rigs.start(3)
      local machine = generator:pick(used)
      rig = nil -- after a failure, the next flip gets a new cluster
      used:write(150)
      used:verify()
      machine:kill()
      local path, offset, part = choose(files.list(machine.data))
      part = flip_bit(path, offset) or part
      machine:start()
      machine:await_log "ready:"
      used:verify()
      -- without the record, the next repair is allowed on the same day
      local is_repaired = os.remove(machine.dir .. "/repair")
      files.remove_directory(machine.dir .. "/data.damaged")
      local outcome = ("%s%s, %s"):format(kind, part and ", " .. part or "",
        is_repaired and "repaired" or "unnoticed")
      outcomes[outcome], rig = (outcomes[outcome] or 0) + 1, used
      assert(is_repaired or part or kind ~= "snapshot", "the flip went unnoticed")
    end)
  end
end)
