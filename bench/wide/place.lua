-- Where a worker runs: its source tree, its sandbox, and its shell.
local quote = require "spec.support.subprocess".quote

---@class bench.wide.place
---@field tree string the source tree that is measured
---@field build string the directory with the benchmark's own programs
---@field sandbox table from bench.support.harness
local place = {}

---@param tree string
---@param build string
---@param sandbox table
function place.enter(tree, build, sandbox)
  place.tree, place.build, place.sandbox = tree, build, sandbox
end

--- Returns the path of a file in the sandbox.
---@param name string
---@return string
function place.path(name)
  return place.sandbox.dir .. "/" .. name
end

--- Runs a shell command in the sandbox's directory, and raises its output if it fails.
---@param format string for string.format
---@return string output
function place.shell(format, ...)
  local command = format:format(...)
  local pipe = assert(io.popen(("exec 2>&1; cd %s; %s"):format(quote(place.sandbox.dir), command)))
  local output = pipe:read "a"
  assert(pipe:close(), command .. ": " .. output)
  return output
end

---@return string command the tree's `luadqlite`
function place.luadqlite()
  return "lua5.4 " .. quote(place.tree .. "/bin/luadqlite")
end

return place
