--- Runs Lua code in a child process, which is restarted whenever it exits.
-- @module dqlite.app.launch

local node_core = require "dqlite.node_core"
local numbers = require "dqlite.util.number"

local package, table, pairs, type = package, table, pairs, type
local load = _VERSION == "Lua 5.1" and loadstring or load

local launch = {}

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

--- Starts the process. The settings go to its standard input, since other users can see arguments.
-- @tparam string interpreter
-- @tparam string code the Lua code to run; it inherits this process's module paths
-- @tparam table settings passed to the child; must not contain functions
-- @return a handle (src/node/lua/supervisor.c), or nil and a message
function launch.start(interpreter, code, settings)
  local paths = ("package.path, package.cpath = %q, %q\n"):format(package.path, package.cpath)
  return node_core.child({ interpreter, "-e", paths .. code },
    "return " .. literal(settings) .. "\n")
end

--- In the child process, returns the settings passed to launch.start; nil if the parent has exited.
function launch.read_settings()
  local line = node_core.command(5)
  return line and load(line)() or nil
end

return launch
