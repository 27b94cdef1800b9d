--- Finds the longest intact history in the files of a node, which may be damaged, and copies it
-- into a new directory. A history is a snapshot or the first entry, and the entries that follow it
-- without a gap. The functions raise a message if a file cannot be read or written.
-- @module dqlite.node.salvage

local core = require "dqlite.core"
local files = require "dqlite.node.files"
local generation = require "dqlite.node.generation"
local integrity = require "dqlite.node.integrity"

local error, io, ipairs, math = error, io, ipairs, math

local salvage = {}

local CHUNK_BYTES = 2 ^ 20

-- ---- finding the intact snapshots and log entries ----

-- Records a span: a run of intact log entries in a segment, with its `first` and `last` Raft index.
local function add_span(survey, segment, first, run)
  survey.spans[#survey.spans + 1] =
    { path = segment.path, first = first, last = first + run.entries - 1, run = run }
  survey.configuration = run.configuration or survey.configuration
  survey.term = math.max(survey.term, run.term)
end

-- Records the intact entries at the start and at the end of a closed segment. The file name gives
-- the first and last index, so both runs can be numbered even if there is damage between them.
local function survey_closed(survey, segment)
  local runs = files.scan(segment, true)
  local leading, trailing = integrity.leading_run(runs), runs[#runs]
  if leading and leading.entries <= segment.last - segment.first + 1 then
    add_span(survey, segment, segment.first, leading)
  end
  if trailing ~= leading and trailing.stop == runs.size then
    add_span(survey, segment, segment.last - trailing.entries + 1, trailing)
  end
  if segment.last > survey.snapshot_index then survey.bytes = survey.bytes + runs.size end
  survey.last_index = math.max(survey.last_index, segment.last)
end

-- Records the intact entries of the open segments. Their names carry no indexes, so entries are
-- numbered by counting on from the preceding log; `is_numbered` turns false at the first gap.
local function survey_open(survey, segments, is_numbered)
  for i, segment in ipairs(segments) do
    local runs = files.scan(segment, true)
    local leading = integrity.leading_run(runs)
    is_numbered = is_numbered and (i == 1 or segments[i - 1].counter + 1 == segment.counter)
    if leading and is_numbered then add_span(survey, segment, survey.last_index + 1, leading) end
    is_numbered = is_numbered and leading and runs.is_padded and not runs[2]
    if integrity.is_truncated(runs, i == #segments) then
      survey.last_index = survey.last_index + 1
    end
    for _, run in ipairs(runs) do
      survey.last_index = survey.last_index + run.entries + (run == leading and 0 or 1)
      survey.bytes = survey.bytes + run.stop - run.start
    end
  end
end

local function survey_snapshots(survey, snapshots)
  for _, snapshot in ipairs(snapshots) do
    if snapshot.has_data then
      local configuration = snapshot.has_meta and files.snapshot_configuration(snapshot)
      if configuration and files.has_intact_data(snapshot, true) then
        survey.intact_snapshots[#survey.intact_snapshots + 1] = snapshot
      end
      survey.configuration = configuration or survey.configuration
      survey.snapshot_index, survey.last_index = snapshot.index, snapshot.index
      survey.term = math.max(survey.term, snapshot.term)
      survey.bytes = files.snapshot_size(snapshot)
    end
  end
end

local function survey_files(list)
  local survey = { spans = {}, intact_snapshots = {}, snapshot_index = 0, last_index = 0, term = 0,
    bytes = 0 }
  survey_snapshots(survey, list.snapshots)
  local closed, dropped = integrity.resolve_duplicates(list.closed)
  for _, segment in ipairs(closed) do survey_closed(survey, segment) end
  local last = closed[#closed]
  local is_ambiguous = dropped[1] and dropped[1].first == last.first
  local is_continued = not last or last.last == survey.last_index and not is_ambiguous
  survey_open(survey, list.open, is_continued and survey.last_index >= list.committed.closed_index)
  survey.last_index = math.max(survey.last_index, list.committed.index)
  for _, file in ipairs(list.metadata) do
    local metadata = files.read_metadata(file)
    if metadata and generation.is_plausible(metadata.term, survey.term) then
      survey.term = math.max(survey.term, metadata.term)
    end
  end
  return survey
end

-- ---- the longest history ----

-- Returns the longest gapless history that starts at `snapshot` (or at the first log entry, if that
-- is nil) and continues with entries from `spans`.
local function extend(snapshot, spans)
  local history = { snapshot = snapshot, spans = {}, index = 0, term = 0 }
  if snapshot then
    history.index, history.term = snapshot.index, snapshot.term
    history.configuration = files.snapshot_configuration(snapshot)
  end
  for _, span in ipairs(spans) do
    local overlaps_snapshot = not history.spans[1] and span.first <= history.index
    if span.last > history.index and (span.first == history.index + 1 or overlaps_snapshot) then
      history.spans[#history.spans + 1] = span
      history.index, history.term = span.last, span.run.term
      history.configuration = span.run.configuration or history.configuration
    end
  end
  return history
end

--- Reads and verifies all files of a node. Changes nothing.
-- @tparam string dir
-- @treturn table the history: the `index` and `term` of its last entry, both 0 if nothing can be
-- saved; `last_index`, which the log had at least reached; `members`, the last known ones, as in
-- files.members; `bytes`, the size of the last snapshot and the entries after it
function salvage.plan(dir)
  local list = files.list(dir)
  if not files.is_known_format(list) then
    error(dir .. " was written by a newer libdqlite, in a format that this one cannot read", 0)
  end
  local survey = survey_files(list)
  local best = extend(nil, survey.spans)
  if not best.configuration then best = extend(nil, {}) end
  for _, snapshot in ipairs(survey.intact_snapshots) do
    local history = extend(snapshot, survey.spans)
    if history.index >= best.index then best = history end
  end
  return { snapshot = best.snapshot, spans = best.spans, index = best.index, term = best.term,
    last_index = survey.last_index, highest_term = survey.term, bytes = survey.bytes,
    members = files.members(survey.configuration or ""), dir = dir }
end

-- ---- copying the history ----

local function expect_written(path, done, _, reason)
  if not done then error(path .. ": " .. reason, 0) end
  return done
end

-- Writes a header and then the bytes `start` to `stop` of a file into a new file.
local function copy(from, to, header, start, stop)
  local input = files.expect(io.open(from, "rb"))
  local output = expect_written(to, core.new_file(to))
  local left = (stop or input:seek "end") - start
  input:seek("set", start)
  expect_written(to, output:write(header))
  while left > 0 do
    local bytes, reason = input:read(math.floor(math.min(left, CHUNK_BYTES)))
    if not bytes then error(from .. ": " .. (reason or "the file was truncated"), 0) end
    expect_written(to, output:write(bytes))
    left = left - #bytes
  end
  input:close()
  expect_written(to, output:finish())
end

--- Copies the snapshot and log entries chosen by `plan` into an empty directory, and stores a term
-- higher than any that the node has seen.
-- @tparam table history from `plan`
-- @tparam string dir
function salvage.write(history, dir)
  local snapshot = history.snapshot
  for _, suffix in ipairs(snapshot and { ".meta", "" } or {}) do
    copy(snapshot.path .. suffix, dir .. "/" .. snapshot.name .. suffix, "", 0)
  end
  for _, span in ipairs(history.spans) do
    copy(span.path, dir .. "/" .. files.segment_name(span.first, span.last),
      files.segment_header(), span.run.start, span.run.stop)
  end
  for _, name in ipairs(files.names(history.dir)) do
    if name == files.IDENTITY or name == files.MEMORY or name == files.SUPERSEDED then
      copy(history.dir .. "/" .. name, dir .. "/" .. name, "", 0)
    end
  end
  files.write_metadata(dir, 1, history.highest_term + 1)
end

return salvage
