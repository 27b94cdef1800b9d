-- Reads the CPU time and the memory use of running processes from /proc, and the flushes of a disk.
local machine = require "bench.support.machine"
local scratch = require "spec.support.scratch"

local usage = {}

local TICKS_PER_SECOND = 100
local USER_AND_SYSTEM = ".*%)" .. (" %S+"):rep(11) .. " (%d+) (%d+)"

local function with_descendants(pids)
  local children, all = {}, { table.unpack(pids) }
  for pid, parent in machine.output_of "ps -e -o pid= -o ppid=":gmatch "(%d+) +(%d+)" do
    children[parent] = children[parent] or {}
    table.insert(children[parent], tonumber(pid))
  end
  for _, pid in ipairs(all) do -- the loop also visits the ids that it appends
    for _, child in ipairs(children[tostring(pid)] or {}) do all[#all + 1] = child end
  end
  return all
end

--- Returns the total CPU time of some processes. A process that has exited counts as 0.
function usage.cpu_seconds(pids)
  local ticks = 0
  for _, pid in ipairs(pids) do
    local user, system = scratch.read(("/proc/%d/stat"):format(pid)):match(USER_AND_SYSTEM)
    if user then ticks = ticks + user + system end
  end
  return ticks / TICKS_PER_SECOND
end

--- Returns the memory use of the largest process, in bytes.
-- @tparam table pids
-- @tparam string field "VmRSS" for the current size, "VmHWM" for the peak
function usage.largest(pids, field)
  local most = 0
  for _, pid in ipairs(pids) do
    local kilobytes = scratch.read(("/proc/%d/status"):format(pid)):match(field .. ":%s*(%d+)")
    most = math.max(most, (kilobytes or 0) * 1024)
  end
  return most
end

-- The 16th field of https://docs.kernel.org/block/stat.html
local function count_flushes(disk)
  return disk and tonumber(scratch.read(disk .. "/stat"):match(("%d+%s+"):rep(15) .. "(%d+)"))
end

--- Starts to measure some processes of spec.support.leashed and their descendants.
-- @tparam table processes
-- @tparam[opt] string disk as from machine.file_system
-- @treturn function returns their total CPU seconds since this call, the peak memory of the largest
-- one in bytes, and the number of times that the disk was flushed, if that is known
function usage.start_meter(processes, disk)
  local pids = {}
  for i, process in ipairs(processes) do
    assert(process:is_running(), select(2, process:output()))
    pids[i] = process.pid
  end
  pids = with_descendants(pids)
  for _, pid in ipairs(pids) do
    pcall(scratch.write, ("/proc/%d/clear_refs"):format(pid), "5") -- resets VmHWM; see proc(5)
  end
  local cpu, flushes = usage.cpu_seconds(pids), count_flushes(disk)
  return function()
    return usage.cpu_seconds(pids) - cpu, usage.largest(pids, "VmHWM"),
      flushes and count_flushes(disk) - flushes
  end
end

return usage
