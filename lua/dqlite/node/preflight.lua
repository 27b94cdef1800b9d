--- Checks what a node needs from its machine. libdqlite's own errors rarely name the cause, and
-- each failed start leaks descriptors.
-- @module dqlite.node.preflight

local core = require "dqlite.core"
local errors = require "dqlite.error"
local storage = require "dqlite.node_core".storage

local ipairs, tonumber = ipairs, tonumber

local preflight = {}

local EAGAIN, ENOMEM = 11, 12
local AIO_CONTEXTS = 4 -- a node needs one kernel AIO context per open log segment

-- Errors are matched by text, since those of Lua's own functions have no errno. That is safe
-- because the node's process never changes its locale.
local TRANSIENT = { "No space left", "uota exceeded", "Input/output error", "I/O error",
  "Too many open files", "allocate memory", "Out of memory" }

local PERMISSION = "The user that runs the node needs permission to read and write its directory"
  .. " and all files in it. If it was once started as root, fix the ownership with `chown -R`"
local WRONG_PATH = "Check that path"

-- Errors that need an operator, with the advice for each.
local PERMANENT = {
  ["Permission denied"] = PERMISSION,
  ["Operation not permitted"] = PERMISSION,
  ["Read-only file system"] = "Mount the file system read-write, or add the directory to"
    .. " ReadWritePaths in the systemd unit. If the kernel has remounted it read-only, check the"
    .. " disk",
  ["Not a directory"] = WRONG_PATH,
  ["Is a directory"] = WRONG_PATH,
  ["File name too long"] = WRONG_PATH,
  ["Too many levels of symbolic links"] = WRONG_PATH,
}

--- Returns true if a message reports an error that may be temporary, such as a full disk.
function preflight.is_transient(message)
  for _, pattern in ipairs(TRANSIENT) do
    if message:find(pattern) then return true end
  end
  return false
end

local PERMISSION_BY_CAUSE = {
  cannot_listen = "Ports below 1024 need CAP_NET_BIND_SERVICE: choose a higher port",
  tls = "The user that runs the node needs permission to read this file",
}

--- Adds advice to a message if retrying cannot help. Returns nil for other messages. `cause` is
-- "cannot_listen" or "tls" for a failure that does not concern the node's directory.
function preflight.explain_permanent(message, cause)
  local advice = PERMANENT[message:match ": ([^:]+)$"]
  if advice == PERMISSION then advice = PERMISSION_BY_CAUSE[cause] or advice end
  return advice and message .. ". " .. advice
end

--- The `cause` of an error about the node's address (errors.cause_of).
preflight.CANNOT_LISTEN = { name = "cannot_listen" }

local function failure(kind, message, retryable, address, cause)
  return nil, errors.new { kind = kind, message = errors.visible(message), retryable = retryable,
    address = address, cause = cause }
end

local function check_port(bind)
  local kind, host, port = core.parse_address(bind)
  if kind ~= "tcp" then return true end
  local free, reason, is_taken = core.unused_port(host, port)
  if free then return true end
  return failure("connect", "cannot listen: " .. reason, is_taken, bind, preflight.CANNOT_LISTEN)
end

local function check_files(dir)
  local ok, message = storage.check_access(dir, true)
  for _, name in ipairs(ok and storage.list(dir) or {}) do
    local is_written = name:find "^open%-" or name:find "^metadata" or name == "dqlite-lock"
      or name == "lua-dqlite.cluster"
    if ok and (is_written or name:find "^%d+%-%d+$" or name:find "^snapshot%-") then
      ok, message = storage.check_access(dir .. "/" .. name, is_written)
    end
  end
  if ok then return true end
  return failure("connect", message, preflight.is_transient(message))
end

local function read_sysctl(name)
  return tonumber(core.read_file("/proc/sys/fs/" .. name, 32) or "")
end

local function check_aio()
  local ok, message, errno = storage.check_aio()
  if not ok and errno ~= EAGAIN and errno ~= ENOMEM then
    return failure("unsupported", ("libdqlite needs asynchronous I/O (%s). The kernel must have"
      .. " CONFIG_AIO, a sandbox must allow io_setup, and the sysctl fs.aio-max-nr must not be 0")
      :format(message))
  end
  local used, limit = read_sysctl "aio-nr", read_sysctl "aio-max-nr"
  if ok and not (used and limit and used + AIO_CONTEXTS > limit) then return true end
  return failure("connect", "the machine has reached its limit for asynchronous I/O, which"
    .. " libdqlite needs: raise the sysctl fs.aio-max-nr", true)
end

--- Checks the address to listen on, the permissions of a node's files, and asynchronous I/O.
-- @tparam string dir
-- @tparam string bind
-- @treturn true|nil
-- @treturn dqlite.error|nil of kind "connect", which may be retryable, or "unsupported"
function preflight.check(dir, bind)
  local ok, err = check_port(bind)
  if ok then ok, err = check_files(dir) end
  if ok then ok, err = check_aio() end
  return ok, err
end

return preflight
