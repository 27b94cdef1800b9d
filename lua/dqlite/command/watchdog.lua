--- Restarts the process of `luadqlite node` if it hangs. A node that does not respond may also be
-- loading a snapshot, running a long statement or waiting for its disk, and a restart would only
-- set it back. So a node counts as hung only if it does nothing at all.
-- @module dqlite.command.watchdog

local core = require "dqlite.core"

local io, ipairs, setmetatable, tonumber = io, ipairs, setmetatable, tonumber

-- Probes are counted rather than timed, since the whole machine may have been paused.
local PROBE_SECONDS, HUNG_PROBES = 1, 60
local IDLE_CPU_SECONDS = 1 -- during all those probes
local TICKS_PER_SECOND = 100 -- USER_HZ

local watchdog = { PROBE_SECONDS = PROBE_SECONDS }

-- Returns the state and the CPU seconds of a process or thread; see proc_pid_stat(5).
local function read_stat(path)
  local file = io.open(path .. "/stat")
  local text = file and file:read "*a" or ""
  if file then file:close() end
  local state, user, system = text:match("^.*%) (%S)" .. (" %S+"):rep(10) .. " (%d+) (%d+)")
  return state, state and (tonumber(user) + tonumber(system)) / TICKS_PER_SECOND
end

--- Returns what a process is doing, or nil if that cannot be determined.
-- @tparam int pid
-- @tparam[opt="/proc"] string root
-- @treturn table|nil `cpu_seconds`, `is_stopped` (by a signal) and `waits_for_disk`
function watchdog.inspect(pid, root)
  local path = ("%s/%d"):format(root or "/proc", pid)
  local state, cpu_seconds = read_stat(path)
  local threads = state and core.list_files(path .. "/task")
  if not threads then return nil end
  local found = { cpu_seconds = cpu_seconds, is_stopped = state == "T", waits_for_disk = false }
  for _, thread in ipairs(threads) do
    if read_stat(path .. "/task/" .. thread) == "D" then found.waits_for_disk = true end
  end
  return found
end

local Watchdog = {}
Watchdog.__index = Watchdog

--- Creates a watchdog.
-- @tparam function is_silent probes the node; true if it has not responded within PROBE_SECONDS
-- @tparam[opt] function inspect replaces `watchdog.inspect`
function watchdog.new(is_silent, inspect)
  return setmetatable({
    is_silent = is_silent,
    inspect = inspect or watchdog.inspect,
    is_failing = false, -- the latest probe has failed
    streak = nil, -- the `pid`, its `cpu_seconds` at the first failed probe, and their `count`
  }, Watchdog)
end

--- Probes the node once. Call it every PROBE_SECONDS. A node that is not ready may not listen yet,
-- so it fails a probe only if its process is stopped.
-- @tparam Status status from app:status
-- @treturn string|nil a message, if the node is hung
function Watchdog:probe(status)
  local is_silent = status.state == "ready" and self.is_silent()
  local process, streak = status.pid and self.inspect(status.pid), self.streak
  self.is_failing, self.streak = is_silent or process and process.is_stopped, nil
  if not (self.is_failing and process) or process.waits_for_disk then return nil end
  if not streak or streak.pid ~= status.pid
    or process.cpu_seconds - streak.cpu_seconds > IDLE_CPU_SECONDS then
    streak = { pid = status.pid, cpu_seconds = process.cpu_seconds, count = 0 }
  end
  streak.count = streak.count + 1
  if streak.count < HUNG_PROBES then
    self.streak = streak
    return nil
  end
  return ("the node has not responded to %d probes, and is neither computing nor waiting for a"
    .. " disk: restarting it"):format(HUNG_PROBES)
end

return watchdog
