-- Runs shellcheck on the scripts of `luadqlite certificates`, assembled as that command does it.
-- Run it with Lua 5.4, from the top directory.

local source = assert(io.open "lua/dqlite/command/certificates.lua"):read "a"

-- The scripts are the first constants in that file.
local constants = assert(source:match "\n(local PROLOGUE = .-)\nlocal LOCAL_NAMES = ")

-- SC2046 warns about words that are meant to be split.
local function check(name)
  local script = assert(load(constants .. "\nreturn PROLOGUE .. " .. name))()
  local pipe = assert(io.popen("shellcheck -S warning -s sh -e SC2046 -", "w"))
  pipe:write(script)
  assert(pipe:close(), "shellcheck has rejected PROLOGUE .. " .. name)
end

local is_checked = {}
for name in source:gmatch "run_script%(([%u_]+)" do
  if not is_checked[name] then check(name) end
  is_checked[name] = true
end
assert(next(is_checked), "no script was found")
