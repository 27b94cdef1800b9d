--- An archive as its user sees it: through `luadqlite`, and through the names and dates of its
-- files. Times are in milliseconds since 1970.
local eventually = require "spec.support.eventually"
local record = require "spec.faults.archive.record"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local archive = {}

local Archive = {}
Archive.__index = Archive

local POINT = "(%d+)%-(%d+)%-(%d+)T(%d%d)(%d%d)(%d%d)%.(%d+)Z%.%l+$"
local PRINTED = "(%d+)%-(%d+)%-(%d+) (%d+):(%d+):(%d+)%.(%d+) UTC"

-- The days are counted from March, so that a leap day is the last of its year.
local function to_time(year, month, day, hour, minute, second, ms)
  if not year then return nil end
  local years = tonumber(year) - (tonumber(month) < 3 and 1 or 0)
  local days = years * 365 + math.floor(years / 4) - math.floor(years / 100)
    + math.floor(years / 400) + math.floor((153 * ((month + 9) % 12) + 2) / 5) + day - 719469
  return (((days * 24 + hour) * 60 + minute) * 60 + second) * 1000 + ms
end

function archive.format(time)
  return os.date("!%Y-%m-%d %H:%M:%S", math.floor(time / 1000)) .. (".%03d UTC"):format(time % 1000)
end

-- Returns the output of a command, and whether it has succeeded.
local function luadqlite(...)
  local output = subprocess.output_of(subprocess.luadqlite(nil, ...) .. " 2>&1 || echo FAILED")
  return output, not output:find "FAILED\n$"
end

local function names_in(dir)
  local list = uv.fs_scandir(dir)
  return function() return list and uv.fs_scandir_next(list) end
end

--- @tparam string dir which need not exist yet
-- @tparam table place a scratch directory
function archive.new(dir, place)
  return setmetatable({ dir = dir, place = place }, Archive)
end

--- Returns the points, oldest first: `time`, `path`, `is_base`, and when the file was `written`.
function Archive:points()
  local points = {}
  for chain in names_in(self.dir) do
    for name in names_in(chain:find "^%d" and self.dir .. "/" .. chain or "") do
      local path = ("%s/%s/%s"):format(self.dir, chain, name)
      local time, stat = to_time(name:match(POINT)), uv.fs_stat(path)
      points[#points + 1] = time and stat and { time = time, path = path,
        is_base = name:find "base$" ~= nil, written = stat.mtime.sec * 1e3 + stat.mtime.nsec / 1e6 }
    end
  end
  table.sort(points, function(a, b) return a.time < b.time end)
  return points
end

--- Waits for a point with a time after this call, and returns it.
-- @tparam table archiver its process, which must keep running
function Archive:await_point(archiver)
  local now = record.now()
  return eventually("there is a new point", function()
    local log = table.concat { archiver:output() }:sub(-2000)
    assert(archiver:is_running(), "the archiver has ended:\n" .. log)
    local last = table.remove(self:points())
    return last and last.time > now and last, log
  end)
end

--- Returns the ranges that `--list` prints, with `from` and `to`. Raises if the command fails.
-- @tparam string ... more arguments
function Archive:list(...)
  local output, ok = luadqlite("archive", "--list", self.dir, ...)
  assert(ok, output)
  local ranges = {}
  for from, to in output:gmatch "(%d[^\n]- UTC)(.- UTC)" do
    ranges[#ranges + 1] = { from = to_time(from:match(PRINTED)), to = to_time(to:match(PRINTED)) }
  end
  return ranges
end

function archive.covers(ranges, time)
  for _, range in ipairs(ranges) do
    if range.from <= time and time <= range.to then return true end
  end
  return false
end

--- Returns the digest of a database at a time, or nil if the time is refused, and the output.
function Archive:restore(time, database)
  local path = self.place:fresh "restored"
  local output, ok = luadqlite("restore", "--at", archive.format(time), "--output", path, database,
    self.dir)
  if ok then
    local digest = record.digest(path)
    os.remove(path)
    return digest, output
  end
  if output:find "there was no database" then return record.ABSENT, output end
  assert(output:find "cannot restore", output)
  return nil, output
end

--- Asserts that a time can be restored, and that the result agrees with a writer's record. The
-- archiver takes one point after the other, so each must have all that was confirmed before the
-- previous one was written. Unlike an age in seconds, this holds on a machine of any speed.
-- @tparam number time
-- @tparam table writer from record.start
-- @tparam[opt] number earliest a later time before which all confirmed commits must be included
-- @treturn string the state
function Archive:assert_exact(time, writer, earliest)
  local digests, previous, last = {}, nil, nil
  for _, point in ipairs(self:points()) do
    if point.time <= time then previous, last = last, point end
  end
  for i, database in ipairs(writer.databases) do
    digests[i] = assert(self:restore(time, database))
  end
  local state = table.concat(digests, "/")
  local fault = writer:find_fault(state, earliest or previous and previous.written or 0, time)
  if not fault then return state end
  error(("%s at %s is wrong: %s"):format(table.concat(writer.databases, "/"), archive.format(time),
    fault), 0)
end

return archive
