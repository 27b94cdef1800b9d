--- Selects the spec files for each tier, loop and Lua, by their folders and tags. The tags of
-- a whole file are on a line `-- Tags: #one #other`; docs/internals/testing.md lists them.
local selection = {}

--- Can a coroutine wait wherever the library does? In Lua 5.1 it cannot inside pcall or an
-- iterator.
selection.waits = _VERSION ~= "Lua 5.1" or rawget(_G, "jit") ~= nil

local KINDS = {
  quick = "tier", slow = "tier", chromium = "tier",
  blocking = "loop", concurrent = "loop", luv = "loop", host = "loop",
  luajit = "lua", ["lua5.4"] = "lua",
  starts_loop = "trait", waits = "trait", idle_machine = "trait",
  node = "rock", tls = "rock",
}

-- What these folders test runs in other processes, where the loop of the specs does not matter.
local BLOCKING = { ["live/app"] = true, ["live/command"] = true, ["live/node"] = true }

--- The running Lua, by its name in the Makefile.
selection.LUA = rawget(_G, "jit") and "luajit" or "lua" .. _VERSION:match "%d%.%d"

local BUILT_MODULES = package.cpath:match "[^;]*" -- before busted's --cpath is put in front of it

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

local function reason_against(path, lua, loop)
  local tags = tags_of[path]
  if tags.loop and not (tags[loop] or tags.concurrent and loop ~= "blocking") then
    return ("it needs a %s loop"):format(tags.loop)
  end
  if tags.lua and not tags[lua] then return "it needs " .. tags.lua end
  if tags.waits and lua == "lua5.1" then return "in Lua 5.1 coroutines cannot wait" end
end

--- Returns why a spec with this tag cannot run in this build, or nil. The tags "node" and "tls" ask
-- for the C module of that rock. An installed one does not count: it is not the code under test.
function selection.missing_rock(tag)
  if KINDS[tag] ~= "rock" then return nil end
  local module = io.open((BUILT_MODULES:gsub("%?", "dqlite/" .. tag .. "_core")))
  if not module then return ("it needs lua-dqlite-%s, which is not in this build"):format(tag) end
  module:close()
end

--- Returns why a file does not run with this Lua, this build and a loop, or nil if it does.
-- @tparam string path of the file
-- @tparam string loop its name
function selection.reason_against(path, loop)
  return reason_against(path, selection.LUA, loop) or selection.missing_rock(tags_of[path].rock)
end

-- ---- dividing the files into suites ----

-- Suites are small, so that they share the cores evenly, and because busted slows down with every
-- spec that it has run.
local FILES_PER_SUITE = { default = 4, unit = 24, ["faults/crash"] = 1 }

local function first_loop(path)
  local loop = tags_of[path].loop or selection.live_path(path) and "luv" or "blocking"
  return loop == "concurrent" and "luv" or loop
end

local function has_tags(path, wanted)
  for minus, tag in wanted:gmatch "(%-?)(%w+)" do
    if (tags_of[path][tag] == nil) ~= (minus == "-") then return false end
  end
  return true
end

local function print_group(key, paths)
  local count = math.ceil(#paths / (FILES_PER_SUITE[key:match "%S+"] or FILES_PER_SUITE.default))
  for share = 1, count do
    io.write(key, " ", share, "/", count)
    for i = share, #paths, count do io.write(" ", paths[i]) end
    io.write "\n"
  end
end

--- Reads paths from the standard input, and prints a line `FOLDER LUA LOOP SHARE PATH...` for each
-- suite. Live specs for another Lua or loop are left out; other specs report that they are skipped.
-- @tparam string lua or "own" for the first Lua that each file supports
-- @tparam string loop or "own", likewise
-- @tparam string tags that a file must have or lack, such as "quick -slow"
function selection.print_suites(lua, loop, tags)
  local keys, groups = {}, {}
  for path in io.lines() do
    local its_lua = lua == "own" and (tags_of[path].lua or "lua5.4") or lua
    local its_loop = loop == "own" and first_loop(path) or loop
    local is_for_others = selection.live_path(path) and reason_against(path, its_lua, its_loop)
    local is_wanted = has_tags(path, tags) and not is_for_others
    local key = ("%s %s %s"):format(folder_of(path):match "^unit" or folder_of(path), its_lua,
      its_loop)
    if is_wanted and tags_of[path].idle_machine then
      io.write(key, " alone ", path, "\n")
    elseif is_wanted then
      if not groups[key] then groups[key], keys[#keys + 1] = {}, key end
      table.insert(groups[key], path)
    end
  end
  for _, key in ipairs(keys) do print_group(key, groups[key]) end
end

return selection
