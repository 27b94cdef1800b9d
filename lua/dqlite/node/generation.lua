--- The generation in a node's files. Each recovery starts a new one, which is a range of Raft terms
-- (docs/internals/durability.md). The functions raise a message if a file cannot be read or
-- written.
-- @module dqlite.node.generation

local core = require "dqlite.core"
local files = require "dqlite.node.files"
local storage = require "dqlite.node_core".storage

local error, ipairs, math, string, tonumber = error, ipairs, math, string, tonumber

local generation = {}

local TERMS = core.extensions.TERMS_PER_GENERATION
local MAX_TERM_STEP = 1e6 -- no cluster holds this many elections while a node is down
local MAX_NOTE_BYTES = 1024

--- Returns the generation of a term.
function generation.of(term)
  return math.floor(term / TERMS)
end

--- True if a term can follow an earlier one. The metadata files have no checksum, and a flipped bit
-- must not pass for a recovery.
function generation.is_plausible(term, earlier)
  return generation.of(term) <= generation.of(earlier) or term % TERMS < MAX_TERM_STEP
end

local function newest_metadata(list)
  local newest = { version = 0, term = 0 }
  for _, file in ipairs(list.metadata) do
    local each = files.read_metadata(file)
    if each and each.is_well_formed and each.version > newest.version then newest = each end
  end
  return newest
end

--- Returns the generation of a node; nil if it has neither a log nor one that it is to join.
function generation.read(dir)
  local number = generation.of(newest_metadata(files.list(dir)).term)
  return (number > 0 or files.has_log(dir)) and number or nil
end

--- Commits an empty node to a generation, so that no earlier one can send it a log.
function generation.join(dir, number)
  files.expect(storage.make_directory(dir))
  files.write_metadata(dir, 1, number * TERMS)
end

--- Tells whether a node has found that its cluster was recovered without it.
-- @treturn string|nil where it has found the recovered cluster
-- @treturn number|nil the generation of that cluster, or 0 if the disk had no room for it
function generation.successor(dir)
  local text = storage.read(dir .. "/" .. files.SUPERSEDED, MAX_NOTE_BYTES)
  if not text then return nil end
  local number, address = text:match "^(%d+) (%S+)"
  return address or "another member", tonumber(number or 0)
end

local function little_endian(number, size)
  if size == 0 then return "" end
  return string.char(math.floor(number % 256)) .. little_endian(math.floor(number / 256), size - 1)
end

-- The segment has one entry (src/node/storage/segment.h): format (8), checksum of the count and the
-- header (4), checksum of the data (4), count (8), term (8), rest of the header (8), data.
local function set_term(path, term)
  local bytes = files.expect(storage.read(path, files.expect(storage.size(path))))
  local header = bytes:sub(17, 24) .. little_endian(term, 8) .. bytes:sub(33, 40)
  local done, _, reason = core.replace_file(path, bytes:sub(1, 8)
    .. little_endian(storage.checksum(header), 4) .. bytes:sub(13, 16) .. header .. bytes:sub(41))
  if not done then error(path .. ": " .. reason, 0) end
end

--- Starts a later generation than any that the node knows. libdqlite must just have appended the
-- recovered configuration, as a segment of its own.
function generation.advance(dir)
  local list = files.list(dir)
  if not files.is_known_format(list) then return end
  local metadata, _, seen = newest_metadata(list), generation.successor(dir)
  local term = (math.max(generation.of(metadata.term), seen or 0) + 1) * TERMS + 1
  local last = list.closed[#list.closed]
  files.write_metadata(dir, metadata.version + 1, term)
  if last and last.first == last.last then set_term(last.path, term) end
  files.remove(dir .. "/" .. files.SUPERSEDED)
end

return generation
