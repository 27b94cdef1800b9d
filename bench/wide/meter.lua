-- Measures one side of a use once.
local cpu_time = require "cpu_time"
local scratch = require "spec.support.scratch"
local servers = require "bench.wide.servers"
local uv = require "luv"

local TICKS_PER_SECOND = 100
local TIMES_OF_CHILDREN = ".*%)" .. (" %S+"):rep(13) .. " (%d+) (%d+)"

-- The server of each peer
local SERVERS = {
  libpq = servers.postgresql, pgmoon = servers.postgresql, psql = servers.postgresql,
  pg_dump = servers.postgresql, pg_restore = servers.postgresql, pg_amcheck = servers.postgresql,
  Redis = servers.redis, sqlite = servers.sqlite, ["our SQL"] = servers.node,
}

-- Includes all descendants, whether they are running or have ended.
---@param pid integer
---@return number seconds
local function cpu_time_of_family(pid)
  local user, system = scratch.read(("/proc/%d/stat"):format(pid)):match(TIMES_OF_CHILDREN)
  local seconds = cpu_time(pid) + ((user or 0) + (system or 0)) / TICKS_PER_SECOND
  local tasks = uv.fs_scandir(("/proc/%d/task"):format(pid))
  for task in function() return tasks and uv.fs_scandir_next(tasks) end do
    for child in scratch.read(("/proc/%d/task/%s/children"):format(pid, task)):gmatch "%d+" do
      seconds = seconds + cpu_time_of_family(assert(math.tointeger(child)))
    end
  end
  return seconds
end

---@param server bench.wide.Server?
---@return number seconds
local function cpu_time_of(server)
  return server and server.process and cpu_time_of_family(server.process.pid) or 0
end

---@param use bench.wide.Use
---@param side string
---@return bench.wide.Server?
local function server_of(use, side)
  if use.is_standalone then return nil end
  local start = side == "ours" and (use.node or servers.node) or SERVERS[side]
  return start()
end

---@param use bench.wide.Use
---@param side string "ours", "sqlite", or the name of a peer
---@return number cost microseconds for each unit, unless the use measures memory
---@return number share the server's part of the CPU time
return function(use, side)
  local server, helper = server_of(use, side), use.helper and use.helper()
  local run = use.peers[side] or use[side]
  if use.before then use.before(server, side) end
  collectgarbage()
  local served, helped = cpu_time_of(server), cpu_time_of(helper)
  local began, used = uv.hrtime(), cpu_time(0)
  local result = run(server and server.conn, use.count, server)
  local elapsed_ns = uv.hrtime() - began
  used = cpu_time(0) - used + cpu_time_of(helper) - helped
  served = cpu_time_of(server) - served
  if use.after then use.after(server, side) end
  if use.measures == "kB" then return result, 0 end
  if use.measures == "elapsed" then return elapsed_ns / 1e3 / use.count, 0 end
  return (used + served) * 1e6 / use.count, served / (used + served)
end
