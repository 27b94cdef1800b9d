-- A luv program that shuts down from a callback, or closes every handle with uv.walk.
-- Tags: #waits
local live = require "spec.support.live"
local subprocess = require "spec.support.subprocess"

local PRELUDE = [[
  local dqlite, uv = require "dqlite", require "luv"
  local LONG = require "spec.support.live".FOREVER
  local function open()
    return assert(dqlite.create_pool(arg[1],
      { database = arg[2], timeout = LONG, connect_timeout = LONG, busy_timeout = LONG }))
  end
  local function in_callback(fn)
    local timer = uv.new_timer()
    timer:start(0, 0, function() timer:close() fn() end)
  end
  local function close_all()
    uv.walk(function(handle) if not handle:is_closing() then handle:close() end end)
  end
]]

live.each("a luv program", function(server)
  local function output_of(program)
    local text, status = subprocess.run(PRELUDE .. program, server.address, server.database)
    assert.equal(0, status, text)
    return text
  end

  it("lets calls finish if it closes a pool in a callback, but only for that long", function()
    local function close_after(seconds)
      return output_of(([[
        dqlite.run(function()
          local pool = open()
          local done, err = pool:transaction(function(conn)
            in_callback(function() pool:close(%s) end)
            while pool:is_open() or %s and conn:is_open() do dqlite.sleep(0.001) end
            return conn:fetchval "SELECT 7"
          end)
          print(done or err.kind)
        end)]]):format(tostring(seconds), tostring(seconds == 0.01)))
    end
    assert.equal("7\n", close_after(nil))
    assert.equal("7\n", close_after(live.FOREVER))
    assert.equal("pool\n", close_after(0.01))
  end)

  it("can go on after it has closed every handle", function()
    assert.equal("1\t2\n1\t2\n1\t2\n", output_of [[
      local old = dqlite.run(open)
      for _ = 1, 3 do
        close_all()
        uv.run()
        print(dqlite.run(function()
          local first = old:fetchval "SELECT 1"
          dqlite.sleep(0.001)
          return first, open():fetchval "SELECT 2"
        end))
      end]])
  end)

  it("ends with the handles, and the waits fail if it goes on", function()
    local text = output_of [[
      local pool = dqlite.run(open)
      local holder = dqlite.run(function() return assert(pool:acquire()) end)
      assert(dqlite.run(holder.execute, holder, "BEGIN IMMEDIATE"))
      local tasks = {
        dqlite.spawn(pcall, dqlite.sleep, LONG),
        dqlite.spawn(pcall, pool.execute, pool, "CREATE TABLE t (a)"),
      }
      dqlite.spawn(in_callback, close_all)
      uv.run()
      print(tasks[1])
      dqlite.run(function()
        for _, task in ipairs(tasks) do print(task:wait()) end
      end)
      print(pcall(dqlite.run, function()
        in_callback(close_all)
        dqlite.sleep(LONG)
      end))]]
    local failure = "false\t[^\n]*uv.walk[^\n]*\n"
    assert.matches("^dqlite task %(running%)\n" .. failure:rep(3) .. "$", text)
  end)
end)
