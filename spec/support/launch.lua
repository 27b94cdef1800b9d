-- Passes the command line to busted.sh, and exits with its result. `busted` runs this file through
-- .busted, and `luarocks test` runs it directly, each with whichever Lua it has started with.
local support = debug.getinfo(1, "S").source:match "^@(.*/)"
local selection = dofile(support .. "selection.lua")
local subprocess = dofile(support .. "subprocess.lua")

local unpack = table.unpack or rawget(_G, "unpack")

local words = { support .. "busted.sh", selection.LUA, subprocess.interpreter(), package.path,
  package.cpath, unpack(arg) }
for i, word in ipairs(words) do words[i] = subprocess.quote(word) end
local status = os.execute("exec " .. table.concat(words, " "))
os.exit((status == true or status == 0) and 0 or 1)
