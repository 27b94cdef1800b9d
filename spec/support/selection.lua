--- Selects the spec files for each loop and each Lua.
local selection = {}

--- Can a coroutine wait wherever the library does? In Lua 5.1 it cannot inside pcall or an
-- iterator.
selection.waits = _VERSION ~= "Lua 5.1" or rawget(_G, "jit") ~= nil

-- Live files and folders that run only on some loops, and the reason. "concurrent": on all loops
-- where coroutines run concurrently. `alone`: they start the loop themselves. `lua`: only in that
-- Lua. The entry of a file takes precedence over that of its folder.
local AT_ONCE = "other loops run nothing concurrently"
local ANY_LOOP = { "blocking concurrent" }
local ONLY = {
  ["app/"] = { "blocking", "the cluster forms in other processes" },
  ["command/"] = { "blocking", "the command runs in other processes" },
  ["node/"] = { "blocking", "the node does not use the client's loop" },
  app = { "blocking luv", "the cluster forms in other processes" },
  fast_failover = ANY_LOOP,
  http_server = { "blocking",
    "it asks a program with a loop of its own, by Debian's lua-http", lua = "LuaJIT" },
  many_coroutines = { "concurrent", AT_ONCE, alone = true },
  matrix = { "concurrent", AT_ONCE },
  neovim = { "luv", "it starts programs that use luv", lua = "LuaJIT" },
  node_limits = ANY_LOOP,
  notify = { "luv", "it advances the clock under waiting coroutines" },
  page = { "blocking", "the pages run in other processes", lua = "Lua 5.4" },
  pool_batch = { "concurrent", AT_ONCE },
  queue = { "concurrent", AT_ONCE },
  pool_cancel = { "luv host",
    "what another loop runs is not for others to close, or to resume" },
  pool_loops = { "blocking", "it begins the others itself" },
  pool_many = { "concurrent", AT_ONCE },
  pool_waits = { "concurrent", AT_ONCE },
  script_calls = { "blocking", "the script runs in other processes", lua = "Lua 5.4" },
  sharing = { "concurrent", AT_ONCE },
}

local function set_of(names)
  local set = {}
  for name in names:gmatch "%S+" do set[name] = true end
  return set
end

-- The lists have the names of files without their folders and without "_spec.lua".
local function name_of(path)
  return path:match "([^/]*)_spec%.lua$"
end

-- Files that do not run in Lua 5.1, because their coroutines wait where it does not allow that.
-- spec/unit/loop/coroutines_spec.lua tests the errors there.
local WAITING = set_of([[abandoned_wait adapter agreement busy_connection
  cancel_abandoned cancel_luv consistency cqueues cqueues_controllers foreign host_connection
  host_loop identity insert_id late_loop luv misuse outage pool_broken_off pool_closed
  pool_deadlines pool_schedules scheduler search search_nodes search_retries search_sharing
  search_sockets stream task]])

local LUA = rawget(_G, "jit") and "LuaJIT" or _VERSION

-- Returns the path of a live spec's file; nil for other files.
local function live_path(name)
  return not name:find "spec/live/go/" and name:match "spec/live/.*$" or nil
end

selection.live_path = live_path

--- Does a live spec start the loop itself?
function selection.is_alone(path)
  return ONLY[name_of(path)] ~= nil and ONLY[name_of(path)].alone == true
end

local function is_on(words, loop)
  for word in words:gmatch "%S+" do
    if word == loop.name or word == "concurrent" and loop.is_concurrent then return true end
  end
  return false
end

local function reason_against_only(only, loop)
  if not is_on(only[1], loop) then
    return ("on these loops only, %s: %s"):format(only[1], only[2])
  end
  if only.lua and only.lua ~= LUA then return ("in %s only: %s"):format(only.lua, only[2]) end
end

--- Returns why a file does not run, or nil if it does.
-- @tparam string name of the file
-- @tparam table loop `name`, `is_concurrent`
function selection.reason_against(name, loop)
  local path = live_path(name)
  local only = path and (ONLY[name_of(path)] or ONLY[path:match "^spec/live/(.*/)"])
  if only then return reason_against_only(only, loop) end
  if not selection.waits and name:find "spec/unit/" and WAITING[name_of(name)] then
    return "in Lua 5.1 coroutines cannot wait"
  end
end

return selection
