--- A machine that runs `luadqlite node`. In the namespaces of spec/support/with_network.sh, with
-- which its mounts end, it has a file system of its own. Elsewhere it only has a directory.
local app_timing = require "spec.support.app_timing"
local eventually = require "spec.support.eventually"
local faults = require "spec.support.fault_control"
local leashed = require "spec.support.leashed"
local ports = require "spec.support.ports"
local power = require "spec.faults.crash.power"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local machine = { FILE_SYSTEMS = { "ext4", "XFS", "Btrfs" } }

local Machine = {}
Machine.__index = Machine

local DISK_MB = 400
-- The size of an image in MB, and the command that formats it. Btrfs sets aside much of a disk.
local FORMATS = {
  ext4 = { DISK_MB, "mkfs.ext4 -qF -m0" },
  XFS = { DISK_MB + 100, "mkfs.xfs -q" },
  Btrfs = { DISK_MB + 500, "mkfs.btrfs -q" },
}
local LATENCY = 0.08 -- seconds; an election begins after 1.2 to 2.4 s of silence

-- dqlite.app has no option for snapshots, and would take one only after 16 MB.
local FREQUENT_SNAPSHOTS = [[
  package.preload["dqlite.node"] = function(name)
    local node = dofile(package.searchpath(name, package.path))
    local new = node.new
    function node.new(opts)
      opts.snapshot = { threshold = %d, trailing = %d }
      return new(opts)
    end
    return node
  end
]]

-- Returns whether a shell command succeeds, and its output.
local function sh(command, ...)
  local pipe = assert(io.popen("exec 2>&1; " .. command:format(...)))
  local output = pipe:read "*a"
  return pipe:close() == true, output
end

local function mount_image(path)
  return sh("mount -o loop %s.img %s", path, path)
end

local function make_image(path)
  local megabytes, mkfs = table.unpack(FORMATS[machine.file_system])
  local ok, output = sh("truncate -s %dM %s.img && %s %s.img", megabytes, path, mkfs, path)
  if not ok then return false, output end
  return mount_image(path)
end

--- True inside with_network.sh, which makes this directory. Otherwise no disk can fill up.
machine.can_mount = uv.fs_stat "/run/etc" ~= nil

local function probe_power_switch()
  if not machine.can_mount then
    return false, "disks are mounted only inside spec/support/with_network.sh: run make test-crash"
  end
  sh "mkdir /run/probe"
  local works, output = make_image "/run/probe"
  if works then works, output = pcall(power.cut, "/run/probe") end -- Btrfs needs a recent kernel
  sh "umount /run/probe; rm -r /run/probe*"
  return works, not works and ("an image with %s cannot be mounted and shut down: %s")
    :format(machine.file_system, output:match "[^\n]*")
end

--- Selects the `file_system` of new machines. Sets `has_power_switch` if their power can be cut,
-- and otherwise `why_no_power_switch`. Nodes are then only killed. Sets `fills_segments` if a node
-- fills its segments with zeros there.
function machine.use_file_system(name)
  machine.file_system = name
  machine.has_power_switch, machine.why_no_power_switch = probe_power_switch()
  machine.fills_segments = machine.has_power_switch and name ~= "Btrfs"
end

local SEED = tonumber(os.getenv "SEED" or 1)
machine.use_file_system(machine.FILE_SYSTEMS[(SEED - 1) % #machine.FILE_SYSTEMS + 1])

local count = 0

--- Makes a machine with an empty disk, and does not start it.
-- @tparam[opt] number megabytes the size of a disk in memory, whose power cannot be cut
-- @treturn table `address`, `dir`, `data`, `disk`; and what the caller sets for `start`: `members`,
-- a list of addresses; `init`, Lua code that runs first; `checkout`, another built version;
-- `disk_restart_seconds`, the seconds after which a failing file operation restarts the node;
-- `snapshot_entries` between two snapshots
function machine.new(megabytes)
  count = count + 1
  local place = not machine.can_mount and scratch.new()
  local disk = (place and place.path or "/run") .. "/machine" .. count
  local self = setmetatable({ disk = disk, dir = disk .. "/node", data = disk .. "/node/data",
    address = "127.0.0.1:" .. ports.free(), starts = 0, place = place }, Machine)
  self.has_power_switch = machine.has_power_switch and not megabytes
  assert(sh("mkdir %s", disk))
  if self.has_power_switch then
    assert(make_image(disk))
  elseif machine.can_mount then
    assert(sh("mount -t tmpfs -o size=%dM disk %s", megabytes or DISK_MB, disk))
  end
  return self
end

local function command_of(self)
  local words = ("node --dir %s --address %s --latency %s"):format(self.dir, self.address, LATENCY)
  if self.members then words = words .. " --members " .. table.concat(self.members, ",") end
  local command = subprocess.luadqlite(self.checkout)
  local entries = self.snapshot_entries or 64
  local init = FREQUENT_SNAPSHOTS:format(entries, 2 * entries)
    .. app_timing(self.disk_restart_seconds) .. (self.init or "")
  return ("LUA_INIT=%s %s %s"):format(subprocess.quote(init), command, words)
end

-- A plan must not kill the node before the command is among the victims, or that would restart it.
local AWAIT_VICTIMS = [[sh -c 'until [ -e "$0" ]; do sleep 0.01; done; exec "$@"' %s.victims %s]]

function Machine:start()
  self.starts = self.starts + 1
  faults.set(self.disk, "victims")
  self.process = leashed.start(
    AWAIT_VICTIMS:format(self.disk, faults.preload(self.disk, command_of(self))),
    ("%s.log%d"):format(self.disk, self.starts))
  self:die_with {}
end

function Machine:is_running()
  return self.process ~= nil and self.process:is_running()
end

--- Returns what it has printed since its last start.
function Machine:log()
  return self.process and table.concat { self.process:output() } or ""
end

--- Raises if the command has had to restart its node, except to look for a lost cluster.
function Machine:assert_no_crash()
  local log = self:log()
  local _, starts = log:gsub(" info start: ", "")
  local _, excused = log:gsub("exit: the cluster no longer exists", "")
  assert(starts <= 1 + excused, "a node has crashed:\n" .. log)
end

--- Waits until it has printed a text.
function Machine:await_log(text)
  local ok = pcall(eventually, text, function() return self:log():find(text, 1, true) end)
  assert(ok, ("the log does not say '%s':\n%s"):format(text, self:log()))
end

--- Returns the ids of its processes: the command, and then its child, which runs the node.
function Machine:pids()
  if not self:is_running() then return {} end
  local pids = { self.process.pid }
  local tasks = uv.fs_scandir(("/proc/%d/task"):format(pids[1]))
  for task in function() return tasks and uv.fs_scandir_next(tasks) end do
    local children = scratch.read(("/proc/%d/task/%s/children"):format(pids[1], task))
    for pid in children:gmatch "%d+" do pids[#pids + 1] = tonumber(pid) end
  end
  return pids
end

--- Sends a signal to both processes. The command is stopped first, or it might start another child.
function Machine:signal(name)
  if self:is_running() then uv.kill(self.process.pid, "sigstop") end
  for _, pid in ipairs(self:pids()) do uv.kill(pid, name) end
end

--- Sets or ends a plan of spec/support/faults.c.
-- @tparam[opt] string plan a format
function Machine:plan(plan, ...)
  faults.set(self.disk, "plan", plan and plan:format(...))
end

--- Returns the first call that its last plan has affected, or nil.
-- @tparam[opt] string action as for fault_control.first_hit
function Machine:first_hit(action)
  return faults.first_hit(self.disk, action)
end

--- Names the machines that die with this one when its plan kills it.
function Machine:die_with(others)
  local pids = { self.process.pid }
  for _, other in ipairs(others) do
    for _, pid in ipairs(other ~= self and other:pids() or {}) do pids[#pids + 1] = pid end
  end
  faults.set(self.disk, "victims", table.concat(pids, " "))
end

local function await_end(self)
  if self.process then self.process:kill() end
  -- if the plan has killed only the command, its child takes a moment to notice
  eventually("the node has ended", function()
    return sh("[ ! -e %s ] || flock -n %s/lua-dqlite.lock true", self.dir, self.dir)
  end)
end

--- Kills machines at the same time.
-- @tparam table machines
-- @tparam[opt] boolean cuts_power they also lose all that is not on their disks
function machine.crash(machines, cuts_power)
  for _, each in ipairs(machines) do each:signal "sigkill" end
  for _, each in ipairs(cuts_power and machines or {}) do
    if each.has_power_switch then power.cut(each.disk) end
  end
  for _, each in ipairs(machines) do
    if cuts_power and each.has_power_switch then
      if each.process then each.process:kill() end
      eventually("the disk is free", function() return (sh("umount %s", each.disk)) end)
      assert(mount_image(each.disk))
    else
      await_end(each)
    end
  end
end

--- Kills it.
function Machine:kill()
  machine.crash { self }
end

--- Stops it with SIGTERM.
function Machine:stop()
  self.process:stop "TERM"
  await_end(self)
end

--- Removes all of its data.
function Machine:wipe()
  assert(sh("rm -rf %s && sync -f %s", self.dir, self.disk))
end

--- Fills its disk, until `make_room`.
function Machine:fill()
  sh("cat /dev/zero >>%s/filler", self.disk)
end

function Machine:make_room()
  assert(os.remove(self.disk .. "/filler"))
end

--- Does its directory contain this name?
function Machine:has(name)
  return uv.fs_stat(self.dir .. "/" .. name) ~= nil
end

--- Sets a plan that only records the writes that fill a segment with zeros.
function Machine:record_filling()
  self:plan "slow 0 0 write open-*"
end

--- Has it closed all segments before the first that it filled since `record_filling`? This stays
-- true, whereas a busy node may never have all of its spares filled at the same time.
function Machine:has_reached_filled_segment()
  local first = tonumber((self:first_hit() or ""):match "%d+$")
  if not first then return false end
  for number in table.concat(scratch.names(self.data), " "):gmatch "open%-(%d+)" do
    if tonumber(number) < first then return false end
  end
  return true
end

--- Returns how many of its open segments are filled with zeros or entries, and how many it has.
-- @tparam[opt] string name of the only segment to count
function Machine:count_filled_segments(name)
  local _, output = sh("filefrag -v %s/%s", self.data, name or "open-*")
  local filled, total = 0, 0
  for extents in output:gmatch "File size of %S+ is 8388608 (.-) found" do
    filled, total = filled + (extents:find "unwritten" and 0 or 1), total + 1
  end
  return filled, total
end

--- Returns its log and its files, for the message of a failure.
function Machine:describe()
  local _, names = sh("cd %s && stat -c %%n:%%s * data/*", self.dir)
  return ("%s:\n%s%s\n"):format(self.address, self:log(),
    (names:gsub("%f[%d]00+(%d)", "%1"):gsub("\n", " ")))
end

--- Kills it and frees its disk.
function Machine:destroy()
  self:kill()
  if self.place then return self.place:close() end
  sh("umount -l %s; rm -rf %s %s.*", self.disk, self.disk, self.disk)
end

return machine
