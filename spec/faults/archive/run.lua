--- Three nodes, two writers and an archiver. It applies faults (faults.lua), and compares what can
-- be restored with the writers' records.
local archive = require "spec.faults.archive.archive"
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local faults = require "spec.faults.archive.faults"
local leashed = require "spec.support.leashed"
local random = require "spec.support.random"
local record = require "spec.faults.archive.record"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local run = {}

local Run = {}
Run.__index = Run

local LATENCY = 0.05 -- seconds; an election begins after 0.75 to 1.5 s of silence
local DATABASES = { { "shop", "tenant" }, { "log" } } -- of each writer

--- @tparam table opts `seed`; `snapshot_entries`; in seconds: `pause` between the commits of a
-- writer, and the archiver's `every` and, optionally, `keep`
function run.new(opts)
  local place = scratch.new()
  return setmetatable({ seed = opts.seed, generator = random(opts.seed), pause = opts.pause,
    every = opts.every, keep = opts.keep, snapshot_entries = opts.snapshot_entries, place = place,
    archive = archive.new(place:fresh "archive", place), writers = {}, times = {},
    counts = { exact = 0, refused = 0, faults = 0 } }, Run)
end

function Run:start_archiver()
  local command = subprocess.luadqlite(nil, "archive", "--dir", self.node.dir, "--every",
    tostring(self.every), self.archive.dir)
  if self.keep then command = ("%s --keep %ds"):format(command, self.keep) end
  self.archiver = leashed.start(command, self.place:fresh "archiver")
end

function Run:start()
  self.nodes = cluster.start { cuttable = true, latency = LATENCY,
    snapshot_entries = self.snapshot_entries }
  self.node = self.generator:pick(self.nodes.nodes)
  for i, databases in ipairs(DATABASES) do
    self.writers[i] = record.start(self.place, { addresses = self.nodes:addresses(),
      databases = databases, seed = self.generator:upto(1e9), pause = self.pause })
  end
  self:start_archiver()
  self:await_point()
end

function Run:close()
  for _, writer in ipairs(self.writers) do writer:stop() end
  if self.archiver then self.archiver:kill() end
  cluster.stop_all()
  self.place:close()
end

--- The other writer may be waiting to drop a database, which needs all nodes.
function Run:await_commits(count)
  self.writers[2]:await_commits(count)
end

function Run:await_point()
  return self.archive:await_point(self.archiver)
end

--- Adds a time to those that the next `check` tries.
function Run:remember(time)
  self.times[#self.times + 1] = time
end

local function between(self, from, to)
  return from + math.floor(self.generator:number() * (to - from + 1))
end

--- Returns a list in a random order.
function Run:shuffle(list)
  local shuffled = {}
  for i, element in ipairs(list) do table.insert(shuffled, self.generator:upto(i), element) end
  return shuffled
end

--- Applies a fault. Remembers a time during it, and the first points after it.
function Run:apply(name)
  local began = math.floor(record.now())
  dqlite.sleep(self.generator:number() * self.every)
  faults[name](self)
  self:await_commits(3)
  local time = self:await_point().time
  self:remember(time)
  self:remember(between(self, began, time))
  self.counts.faults = self.counts.faults + 1
end

--- Returns the archive as it is now, which neither new points nor pruning change.
function Run:copy_archive()
  local dir = self.place.path .. "/copy"
  leashed.without({ self.archiver.pid }, function()
    subprocess.succeed(("rm -rf %s; mkdir %s; cp -al %s/* %s"):format(dir, dir, self.archive.dir,
      dir))
  end)
  return archive.new(dir, self.place)
end

local function check_time(self, copy, ranges, time)
  if archive.covers(ranges, time) then
    for _, writer in ipairs(self.writers) do copy:assert_exact(time, writer) end
    self.counts.exact = self.counts.exact + 1
  else
    local digest, output = copy:restore(time, "log")
    assert(not digest, archive.format(time) .. " is not listed, but was restored: " .. output)
    self.counts.refused = self.counts.refused + 1
  end
end

--- Verifies the archive, and tries the remembered times and both sides of the ends of its ranges.
-- @treturn table the ranges
function Run:check()
  local copy = self:copy_archive()
  for _, writer in ipairs(self.writers) do writer:await_commits(1) end
  local ranges = copy:list "--verify"
  for _, range in ipairs(ranges) do
    for _, time in ipairs { range.from - 1, range.from, range.to, range.to + 1 } do
      if time > (self.checked or 0) or range == ranges[1] and time <= range.from then
        self:remember(time)
      end
    end
  end
  for _, time in ipairs(self.times) do check_time(self, copy, ranges, time) end
  self.times, self.checked = {}, ranges[#ranges].to + 1
  return ranges
end

--- Asserts that a point after the last commit of each writer has that commit.
function Run:check_last_commits()
  for _, writer in ipairs(self.writers) do
    writer:while_resting(function()
      self:await_point() -- its round may have begun earlier
      local time = self:await_point().time
      self.archive:assert_exact(time, writer, time)
    end)
  end
end

function Run:summary()
  local commits, vacuums = 0, 0
  for _, writer in ipairs(self.writers) do
    commits, vacuums = commits + #writer.commits, vacuums + writer.vacuums
  end
  return ("%d commits, %d VACUUMs, %d faults; %d times were exact, and %d were refused as listed")
    :format(commits, vacuums, self.counts.faults, self.counts.exact, self.counts.refused)
end

return run
