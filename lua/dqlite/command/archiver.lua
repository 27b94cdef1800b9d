--- The loop of `luadqlite archive --dir`. Each round commits a mark, and stores what the node's log
-- has up to that mark as a point (docs/internals/archive.md).
-- @module dqlite.command.archiver

local archive_format = require "dqlite.command.archive_format"
local archive_marks = require "dqlite.command.archive_marks"
local archive_points = require "dqlite.command.archive_points"
local archive_writer = require "dqlite.command.archive_writer"
local backup_files = require "dqlite.command.backup_files"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local extract = require "dqlite.command.extract"
local files = require "dqlite.node.files"
local node_core = require "dqlite.node_core"
local output = require "dqlite.command.output"
local tails = require "dqlite.node.tail"
local times = require "dqlite.command.times"

local error, math, pcall, type = error, math, pcall, type
local expect, storage = backup_files.expect, node_core.storage

---@class dqlite.command.archiver
local archiver = {}

local LAG_SECONDS, RETRY_SECONDS = 3, 1
local REFUSAL_SECONDS = 5 -- a node that is just starting may have no directory or cluster ID yet

---@class dqlite.command.ArchiveJob
---@field context table of the command
---@field dir string
---@field every number in seconds
---@field staging string
---@field pending dqlite.node.Mark[] the oldest and the newest mark that have not arrived yet
---@field tail dqlite.node.Tail? This and the next two exist once the node has a cluster.
---@field writer dqlite.command.ArchiveWriter?
---@field marks dqlite.command.ArchiveMarks?
---@field warnings table<string, string> the current one of each topic
---@field trouble_since number?
---@field has_begun boolean?
---@field is_writing boolean?
---@field is_ending boolean?

local function log(level, text)
  local now = times.format(times.now(), "!%Y-%m-%dT%H:%M:%S", "Z ")
  pcall(output.write, now, level, " ", text, "\n")
  pcall(output.flush)
end

-- Logs a warning once for as long as it applies. Returns true if it has changed.
local function warn(job, topic, text)
  if job.warnings[topic] == text then return false end
  job.warnings[topic] = text
  if text then log("warning", text) end
  return true
end

local function note_signals(job, seconds)
  job.is_ending = node_core.await_end(seconds) or job.is_ending
end

-- Waits, and keeps pinning segments. The next round reports any failure of that.
local function pause(job, seconds, is_over)
  local deadline = core.now() + seconds
  while core.now() < deadline and not (is_over and is_over()) do
    note_signals(job, math.max(math.min(tails.POLL_SECONDS, deadline - core.now()), 0.001))
    if job.tail then pcall(job.tail.poll, job.tail) end
  end
end

-- ---- the node and the archive ----

local function quit(message)
  error({ message = message, is_fatal = true }, 0)
end

local function check_cluster(job, id, archived)
  if (archived or id) == id then return end
  quit(job.dir .. " contains the archive of another cluster, so nothing was added. Move that"
    .. " archive elsewhere, or specify a different directory")
end

local function begin(job, data, id)
  local args, ok, archived = job.context.args, pcall(archive_points.cluster_of, job.dir)
  if not ok then quit(archived) end
  check_cluster(job, id, archived)
  local tail = tails.new(data)
  local writer = archive_writer.new { dir = job.dir, staging = job.staging, cluster = id,
    every = job.every, keep = args.keep, log = log, on_work = function() tail:poll() end }
  local current = writer.current
  if current and (writer.last.version or 0) > archive_format.VERSION then
    quit(writer.last.path .. " was written by a newer version of lua-dqlite")
  end
  if current and current.index then tail:move(current.index) end
  writer:resume()
  job.tail, job.writer = tail, writer
  job.marks = archive_marks.new(job.context, current and current.time or 0)
end

local function check_node(job)
  local dir = job.context.args.dir
  local ok, data, is_running = pcall(extract.find_node, job.context, dir)
  if not ok then error({ message = data, is_refusal = true }, 0) end
  expect(files.has_log(data), dir .. " has no data yet: waiting until its node is a voter or"
    .. " standby of a cluster")
  local id = storage.read_cluster_id(data)
  if not id then
    error({ is_refusal = true, message = "the node's cluster has no ID, because it was not founded"
      .. " by a guarded node. Use `luadqlite backup`, or see \"Rebuild a cluster\" in"
      .. " docs/recovery.md" }, 0)
  end
  if not job.writer then begin(job, data, id) end
  check_cluster(job, id, job.writer.settings.cluster)
  expect(is_running, "the node is not running")
end

-- ---- rounds ----

local function add_mark(job)
  local mark, trouble = job.marks:write(job.tail)
  if not mark then error(trouble, 0) end
  job.pending[job.pending[1] and 2 or 1] = mark
  warn(job, "clock", mark.ahead > times.CLOCK_SLACK_MS and "the clock is behind the archive, so"
    .. " points are dated too late. If the clock is right, they catch up in twice the time by which"
    .. " it was set back. If that is too long, start a new archive" or nil)
end

local function store(job, from, changes)
  if from and changes.is_base then
    log("warning", "the node's log no longer continues the archive, so a new base is needed")
  end
  job.pending, job.is_writing = {}, true
  job.writer:store(changes, function(on_page)
    local next_check = core.now() + tails.POLL_SECONDS
    tails.read(changes, function(...)
      if changes.is_base and core.now() > next_check then
        next_check = core.now() + tails.POLL_SECONDS
        note_signals(job, 0)
        expect(not job.is_ending, "the new base was interrupted")
      end
      on_page(...)
    end)
  end, job.is_ending)
  job.tail:move(changes.index)
end

local function round(job)
  if not storage.is_directory(job.staging) then quit(job.staging .. " has been removed") end
  check_node(job)
  local from, seconds = job.writer:position(job.is_ending), 0.02
  add_mark(job)
  local deadline = core.now() + LAG_SECONDS
  repeat
    pause(job, seconds)
    local outcome = job.tail:with_changes(from, job.pending,
      function(changes) store(job, from, changes) end)
    if outcome == "done" then return end
    if outcome == "overtaken" then
      job.pending = {}
      add_mark(job)
    else
      seconds = math.min(2 * seconds, RETRY_SECONDS)
    end
  until core.now() > deadline
  error("the node lags behind the cluster, is cut off from it, or has become a spare", 0)
end

-- Runs a round and prunes, even if the disk is full. Returns the round's trouble, if any.
local function work(job)
  job.is_writing = false
  local ok, err = pcall(round, job)
  local trouble = not ok and (type(err) == "table" and err or { message = errors.describe(err) })
  if trouble and trouble.is_fatal then return trouble end
  if warn(job, "round", trouble and "nothing is being archived: " .. trouble.message or nil) then
    job.trouble_since = core.now()
    job.has_begun = job.has_begun or ok
    if ok then log("info", "archiving to " .. job.dir) end
  end
  if job.writer then
    local is_pruned, reason = pcall(job.writer.prune, job.writer)
    warn(job, "prune", not is_pruned and "nothing is being removed: " .. reason or nil)
  end
  return trouble
end

local function follow(job)
  local every = job.every
  repeat
    local began, is_last = core.now(), job.is_ending
    local trouble = work(job)
    local is_refused = trouble and trouble.is_refusal and not job.has_begun
      and core.now() - job.trouble_since >= REFUSAL_SECONDS
    if is_refused or trouble and trouble.is_fatal then return nil, trouble.message end
    local seconds = began + every - core.now()
    if trouble then seconds = job.is_writing and every or math.min(RETRY_SECONDS, every) end
    note_signals(job, 0)
    pause(job, seconds, function() return job.is_ending or not trouble and job.tail.is_filling end)
  until is_last or job.is_ending and trouble
  local current = job.writer and job.writer.current
  log("info", current and "stopped: the archive ends at " .. times.format(current.time)
    or "stopped")
  return true
end

--- Archives until SIGTERM or SIGINT.
---@param context table of the command
---@param dir string of the archive
---@param every number seconds between rounds
---@return true?
---@return string? error
function archiver.run(context, dir, every)
  node_core.await_end(0)
  expect(storage.make_directory(dir))
  return backup_files.with_staging(dir .. "/", function(staging)
    return follow {
      context = context, dir = dir, every = every, staging = staging, pending = {},
      warnings = { round = "not yet begun" }, tail = nil, writer = nil, marks = nil,
      trouble_since = nil,
      has_begun = false, is_writing = false, is_ending = false,
    }
  end, "another archiver or backup is writing to " .. dir)
end

return archiver
