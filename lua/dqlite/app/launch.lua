--- Runs dqlite.app.process in a child process, which is restarted whenever it exits.
-- @module dqlite.app.launch

local native = require "dqlite.util.native"
local node_core = require "dqlite.node_core"
local numbers = require "dqlite.util.number"

local io, os, package, table, pairs, type = io, os, package, table, pairs, type
local load = _VERSION == "Lua 5.1" and loadstring or load

local launch = {}

-- Each child has this variable in its environment (src/node/lua/supervisor.c).
local RESTARTS = "LUADQLITE_NODE_RESTARTS"

-- A program with the static library may run where the interpreter has no modules. Only the first
-- start gives up, since files can be missing for a moment during an upgrade.
local CHECK_MODULES = ([[
if os.getenv %q == "0" then
  local is_loaded, reason = pcall(require, "dqlite.app.process")
  if not is_loaded then
    reason = tostring(reason):match "[^\n]*":gsub(":$", "")
    io.write("failed the interpreter that runs the node cannot load its modules: ", reason,
      ". Install lua-dqlite-node for it, or set `interpreter` to your own program, which must then",
      " call luadqlite_preload_node before it runs the code after -e (docs/c-programs.md)\n")
    io.flush()
    io.read "*a"
    os.exit(1)
  end
end
]]):format(RESTARTS)

-- Serializes a value as a Lua literal on one line.
local function literal(value)
  if type(value) == "string" then return (("%q"):format(value):gsub("\\\n", "\\n")) end
  if type(value) ~= "table" then return numbers.tostring(value) end
  local parts = {}
  for key, each in pairs(value) do
    parts[#parts + 1] = ("[%s]=%s"):format(literal(key), literal(each))
  end
  return "{" .. table.concat(parts, ",") .. "}"
end

-- Called in a child that runs the application instead of the node, and so would start a child of
-- its own. It waits to be stopped, since exiting would only cause a restart.
local function refuse_to_recurse()
  io.stdout:write("\nfailed the `interpreter` started the application again instead of the node:",
    " when its first argument is -e, it must run only the Lua code in the second",
    " (docs/c-programs.md)\n")
  io.stdout:flush()
  while node_core.command(60) ~= nil do end
  os.exit(1)
end

--- Starts the process. The settings go to its standard input, since other users can see arguments.
-- @tparam string interpreter it inherits this process's module paths
-- @tparam table settings passed to the child; must not contain functions
-- @return a handle (src/node/lua/supervisor.c), or nil and a message
function launch.start(interpreter, settings)
  if os.getenv(RESTARTS) then refuse_to_recurse() end
  local code = ('package.path, package.cpath = %q, %q\n%srequire "dqlite.app.process".run()')
    :format(package.path, package.cpath, native.is_static and CHECK_MODULES or "")
  return node_core.child({ interpreter, "-e", code }, "return " .. literal(settings) .. "\n")
end

--- In the child process, returns the settings passed to launch.start; nil if the parent has exited.
function launch.read_settings()
  local line = node_core.command(5)
  return line and load(line)() or nil
end

return launch
