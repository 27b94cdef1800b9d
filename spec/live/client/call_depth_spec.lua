-- The number of Lua functions in a call, from the public method to the socket and back: readers of
-- the code have to follow them.
local live = require "spec.support.live"
local selection = require "spec.support.selection"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local PROGRAM = [[
  require "luv"
  local dqlite = require "dqlite"
  local address, database, seconds = %q, %q, %f
  local opts = { database = database, timeout = seconds, connect_timeout = seconds }

  -- Each function counts once: how often it runs depends on how the responses arrive.
  local function count(fn)
    local functions, files, seen = 0, 0, {}
    debug.sethook(function()
      local info = debug.getinfo(2, "S")
      if not info.source:find "lua/dqlite" then return end
      local name = info.source .. ":" .. info.linedefined
      if not seen[name] then functions, seen[name] = functions + 1, true end
      if not seen[info.source] then files, seen[info.source] = files + 1, true end
    end, "c")
    fn()
    debug.sethook()
    return functions, files
  end

  -- After a pause, a call also checks its connection. Wait for a call that has no such extra work.
  local function check(name, max_functions, max_files, fn)
    local deadline, functions, files = os.time() + seconds / 3
    repeat
      functions, files = count(fn)
      if functions <= max_functions and files <= max_files then return end
    until os.time() > deadline
    io.write(("%%s: %%d functions in %%d files; "):format(name, functions, files))
  end

  dqlite.run(function()
    local pool = assert(dqlite.create_pool(address, opts))
    -- Lua 5.2 lacks lua_isyieldable. Lua code emulates it, and coroutines have no fast path in C.
    local max_functions, max_files, max_to_connect = 15, 9, 132
    if _VERSION == "Lua 5.2" then max_functions, max_files, max_to_connect = 45, 18, 134 end
    check("fetch", max_functions, max_files, function() assert(pool:fetch("SELECT ?", 5)) end)
    check("connect and close", max_to_connect, 35, function()
      assert(dqlite.connect(address, opts)):close()
    end)
    pool:close()
    io.write "checked"
  end)]]

live.each("the path of a call", function(server)
  -- LuaJIT has one hook for all coroutines, so the other work of the loop would be counted, too.
  if not selection.waits or rawget(_G, "jit") then
    return pending "is short: calls cannot be counted in Lua 5.1 and LuaJIT"
  end

  it("is short", function()
    local program = PROGRAM:format(server.address, server.database, watchdog.SECONDS)
    assert.are.equal("checked", subprocess.run(program))
  end)
end)
