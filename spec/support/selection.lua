--- Selects the spec files for each tier, loop and Lua, by their folders and tags. The tags of
-- a whole file are on a line `-- Tags: #one #other`; docs/internals/testing.md lists them.
local selection = {}

--- Can a coroutine wait wherever the library does? In Lua 5.1 it cannot inside pcall or an
-- iterator.
selection.waits = _VERSION ~= "Lua 5.1" or rawget(_G, "jit") ~= nil

local KINDS = {
  quick = "tier", versions = "tier", slow = "tier",
  blocking = "loop", concurrent = "loop", luv = "loop", host = "loop",
  luajit = "lua", ["lua5.4"] = "lua",
  starts_loop = "trait", waits = "trait",
}

-- What these folders test runs in other processes, where the loop of the specs does not matter.
local BLOCKING = { ["live/app"] = true, ["live/command"] = true, ["live/node"] = true }

local LUA = rawget(_G, "jit") and "luajit" or "lua" .. _VERSION:match "%d%.%d"

local function folder_of(path)
  return path:match "spec/(.*)/"
end

-- Returns the set of a file's tags. The first tag of each kind is also stored under that kind.
local function read_tags(path)
  local file = assert(io.open(path))
  local line, tags = ("\n" .. file:read "*a"):match "\n%-%- Tags: ([^\n]*)" or "", {}
  file:close()
  for tag in line:gmatch "#(%S+)" do
    local kind = KINDS[tag] or error(("%s has the unknown tag #%s"):format(path, tag), 0)
    tags[tag], tags[kind] = true, tags[kind] or tag
  end
  if not tags.loop and BLOCKING[folder_of(path)] then
    tags.loop, tags.blocking = "blocking", true
  end
  return tags
end

local tags_of = setmetatable({}, { __index = function(known, path)
  known[path] = read_tags(path)
  return known[path]
end })

--- Returns the path of a live spec's file; nil for other files.
function selection.live_path(name)
  return not name:find "spec/live/go/" and name:match "spec/live/.*$" or nil
end

--- Does a live spec start the loop itself?
function selection.is_alone(path)
  return tags_of[path].starts_loop
end

--- Returns why a file does not run, or nil if it does.
-- @tparam string path of the file
-- @tparam table loop `name`, `is_concurrent`
function selection.reason_against(path, loop)
  local tags = tags_of[path]
  if tags.loop and not (tags[loop.name] or tags.concurrent and loop.is_concurrent) then
    return ("it needs a %s loop"):format(tags.loop)
  end
  if tags.lua and not tags[LUA] then return "it needs " .. tags.lua end
  if tags.waits and not selection.waits then return "in Lua 5.1 coroutines cannot wait" end
end

-- ---- running each file once ----

local FILES_PER_SUITE = 4

local function first_loop(path)
  local loop = tags_of[path].loop or selection.live_path(path) and "luv" or "blocking"
  return loop == "concurrent" and "luv" or loop
end

local function print_group(key, paths)
  local count = math.ceil(#paths / FILES_PER_SUITE)
  for share = 1, count do
    io.write(key, " ", share, "/", count)
    for i = share, #paths, count do io.write(" ", paths[i]) end
    io.write "\n"
  end
end

--- Reads paths from the standard input, and prints a line `LOOP FOLDER LUA SHARE PATH...` for each
-- suite.
-- @tparam string tier "quick" or "versions"; "gate" for the files that are neither quick nor slow
function selection.print_suites(tier)
  local groups = {}
  for path in io.lines() do
    local tags = tags_of[path]
    if tags[tier] or tier == "gate" and not (tags.quick or tags.slow) then
      local key = ("%s %s %s"):format(first_loop(path), folder_of(path), tags.lua or "lua5.4")
      groups[key] = groups[key] or {}
      table.insert(groups[key], path)
    end
  end
  for key, paths in pairs(groups) do print_group(key, paths) end
end

return selection
