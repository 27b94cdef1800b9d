--- Programs in separate processes, run with the interpreter of the specs, and forked children.
local subprocess = {}

--- Returns the command that started this Lua.
function subprocess.interpreter()
  local i = 0
  while arg[i - 1] do i = i - 1 end
  return arg[i]
end

local function write(path, text)
  local file = assert(io.open(path, "wb"))
  file:write(text)
  file:close()
end

function subprocess.quote(text)
  return "'" .. text:gsub("'", "'\\''") .. "'"
end

--- Runs a shell command.
-- @treturn string its output
function subprocess.output_of(command)
  local pipe = assert(io.popen(command))
  local text = pipe:read "*a"
  pipe:close()
  return text
end

--- Runs a shell command, and raises its output if it fails.
-- @treturn string its output, including standard error
function subprocess.succeed(command)
  local output = subprocess.output_of(("(%s) 2>&1; echo status $?"):format(command))
  return (assert(output:match "^(.*)status 0\n$", output))
end

--- Returns the command line that runs a Lua program with this library.
-- @tparam string ... the program's file and its arguments
function subprocess.lua_command(...)
  local words = { "env" }
  for _, word in ipairs { "LUA_PATH=" .. package.path, "LUA_CPATH=" .. package.cpath,
    subprocess.interpreter(), ... } do
    words[#words + 1] = subprocess.quote(word)
  end
  return table.concat(words, " ")
end

--- Returns the command line of `luadqlite`.
-- @tparam[opt] string checkout the path of another version, built for Lua 5.4
-- @tparam string ... its arguments
function subprocess.luadqlite(checkout, ...)
  if not checkout then return subprocess.lua_command("bin/luadqlite", ...) end
  local words = { checkout .. "/bin/luadqlite", ... }
  for i, word in ipairs(words) do words[i] = subprocess.quote(word) end
  return subprocess.lua_of(checkout) .. " " .. table.concat(words, " ")
end

--- Returns the command for a Lua that uses the modules of another built version.
function subprocess.lua_of(checkout)
  return (("env 'LUA_PATH=@/lua/?.lua;@/lua/?/init.lua;;' 'LUA_CPATH=@/build/lua5.4/?.so;;' lua5.4")
    :gsub("@", checkout))
end

--- Runs a Lua program from its text.
-- @tparam string text
-- @tparam string ... its arguments
-- @treturn string its output, including standard error
-- @treturn number its exit status
function subprocess.run(text, ...)
  local path = os.tmpname()
  write(path, text)
  local output = subprocess.output_of(("(%s) 2>&1; printf '\\n%%d' $?"):format(
    subprocess.lua_command(path, ...)))
  os.remove(path)
  local printed, status = output:match "^(.*)\n(%d+)$"
  return printed, tonumber(status)
end

-- ---- forked children ----

local function read(path)
  local file = assert(io.open(path, "rb"))
  local text = file:read "*a"
  file:close()
  os.remove(path)
  return text
end

--- Runs a function in a forked child, which ends directly after it, without collecting garbage or
-- flushing files.
-- @treturn string the function's result; raises its error as text
function subprocess.fork(fn)
  local fork = require "spec.support.fork" -- in C; `make spec-modules` builds it
  local path = os.tmpname()
  local pid = fork.fork()
  if pid == 0 then
    local ok, result = pcall(fn)
    pcall(write, path, tostring(result))
    fork.exit(ok and 0 or 1)
  end
  local status, text = fork.wait(pid), read(path)
  if status ~= 0 then error(("in the child, status %d: %s"):format(status, text), 0) end
  return text
end

return subprocess
