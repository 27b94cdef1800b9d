--- Memory cgroups below that of this process, in version 1 or 2.
local eventually = require "spec.support.eventually"
local scratch = require "spec.support.scratch"
local uv = require "luv"

local cgroups = {}

local own = scratch.read "/proc/self/cgroup" or ""
local v1 = own:match ":memory:(%S*)"
local PARENT = "/sys/fs/cgroup" .. (v1 and "/memory" .. v1 or own:match "0::(%S*)" or "")
local LIMIT = v1 and "/memory.limit_in_bytes" or "/memory.max"

local Group = {}
Group.__index = Group

--- Creates a group without swap. Returns nil if that is not allowed. Its `prefix` goes before a
-- command that is to run in it.
-- @tparam table place of spec.support.scratch
function cgroups.new(place, bytes)
  local path, script = uv.fs_mkdtemp(PARENT .. "/lua-dqlite.XXXXXX"), place:fresh "enter"
  if not path then return nil end
  local self = setmetatable({ path = path, prefix = "sh " .. script }, Group)
  if not uv.fs_stat(path .. LIMIT) then return self:remove() end
  self:set_limit(bytes)
  pcall(scratch.write, path .. (v1 and "/memory.swappiness" or "/memory.swap.max"), "0")
  scratch.write(script, ('echo $$ >%s/cgroup.procs && exec "$@"'):format(path))
  return self
end

function Group:set_limit(bytes)
  scratch.write(self.path .. LIMIT, ("%.0f"):format(bytes))
end

--- Returns how many of its processes the kernel has killed for lack of memory.
function Group:kills()
  local events = scratch.read(self.path .. (v1 and "/memory.oom_control" or "/memory.events"))
  return tonumber(events:match "oom_kill (%d+)")
end

--- Removes the group once its processes have ended.
function Group:remove()
  eventually("the cgroup is empty", function() return uv.fs_rmdir(self.path) end)
end

return cgroups
