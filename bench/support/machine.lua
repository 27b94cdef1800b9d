-- Shell commands, and a description of the machine for the head of the results.
local quote = require "spec.support.subprocess".quote
local uv = require "luv"

local machine = {}

local PACKAGES = "libsqlite3-0 lua5.4 libluajit2-5.1-2 lua-luv golang-go"
  .. " golang-github-canonical-go-dqlite-dev nginx libnginx-mod-http-lua wrk redis-server"
  .. " lua-nginx-redis mariadb-server-core postgresql etcd-server"

--- Prefix for the name of a PostgreSQL program. They refuse to run as root, so `unshare` gives them
-- another user id.
machine.POSTGRESQL = "unshare --user /usr/lib/postgresql/*/bin/"

--- Returns the output of a command without trailing white space. Raises an error if it fails.
function machine.output_of(command)
  local pipe = assert(io.popen(command))
  local text = pipe:read "*a"
  assert(pipe:close(), command)
  return (text:gsub("%s+$", ""))
end

--- Describes the file system of a directory.
-- @treturn table its `type`, `has_journal`, a `description`, and the `disk`'s directory in /sys,
-- which does not exist for Btrfs and others
function machine.file_system(dir)
  local kind, number = machine.output_of("findmnt -no FSTYPE,MAJ:MIN -T " .. quote(dir))
    :match "(%S+)%s+(%S+)$"
  local device = uv.fs_realpath("/sys/dev/block/" .. number) or "/sys/none"
  local name = device:match "[^/]+$"
  local has_journal = kind == "xfs" or uv.fs_stat(("/proc/fs/jbd2/%s-8"):format(name)) ~= nil
  return { type = kind, has_journal = has_journal,
    disk = uv.fs_stat(device .. "/partition") and device .. "/.." or device,
    description = ("%s %s a journal%s"):format(kind, has_journal and "with" or "without",
      name:find "^loop" and ", on a loop device" or "") }
end

--- Returns a Markdown list with the date, the hardware and the software versions.
function machine.describe()
  local output_of = machine.output_of
  local packages = output_of("dpkg-query -W -f '${Package} ${Version}, ' " .. PACKAGES)
  return table.concat({
    "* Date: " .. os.date "!%Y-%m-%d",
    "* libdqlite: " .. require "dqlite.node.library".release,
    "* Compiler: " .. output_of "$(tools/compiler.sh) --version | head -n 1",
    ("* Machine: %s, %s cores, %s GB of memory, Linux %s"):format(
      output_of "sed -n 's/^model name[^:]*: //p' /proc/cpuinfo | head -n 1", output_of "nproc",
      output_of "free --giga":match "%d+", output_of "uname -r"),
    output_of(("echo '* Packages: %s' | fold -s -w 114 | sed '2,$s/^/  /; s/ $//'"):format(
      packages:sub(1, -2))),
  }, "\n")
end

return machine
