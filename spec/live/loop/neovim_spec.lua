-- Programs that run libuv's loop from C, as Neovim does, so that luv never reports it as running.
-- Tags: #luv #luajit (it starts programs that use luv)
local live = require "spec.support.live"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

-- Needs `schedule(fn)` and `quit()`. Each step only ends if the loop keeps running meanwhile.
local PLUGIN = [[
  local OPTIONS = { database = DATABASE, timeout = SECONDS, connect_timeout = SECONDS }
  local dqlite = require "dqlite"
  local function say(text) io.stdout:write(text, ";") io.stdout:flush() end
  -- A call may end before the loop has started other tasks, if its timer is overdue or its response
  -- has already arrived. So it is repeated: one that blocks never lets them start.
  local function yields(name, fn)
    local has_run, deadline = false, os.time() + SECONDS
    dqlite.spawn(function() has_run = true end)
    repeat assert(fn() ~= false, name) until has_run or os.time() > deadline
    say(has_run and name or name .. " has blocked")
  end
  local function hop()
    local thread = coroutine.running()
    schedule(function() assert(coroutine.resume(thread)) end)
    coroutine.yield()
  end
  local function connect() return assert(dqlite.connect(ADDRESS, OPTIONS)) end
  local function nap() dqlite.sleep(0.01) end
  local function nested()
    local is_done = false
    coroutine.wrap(function()
      yields("nested", nap)
      yields("resumed", connect)
      is_done = true
    end)()
    repeat nap() until is_done
  end

  local pool = assert(dqlite.create_pool(ADDRESS, OPTIONS))
  assert(pool:execute "CREATE TABLE t AS SELECT 1 AS a")
  local next_rows = pool:watch("SELECT a FROM t", {}, { interval = 0.01 })
  assert(next_rows())
  local function steps()
    yields("sleep", nap)
    yields("connect", connect)
    dqlite.spawn(function() nap() assert(connect():execute "UPDATE t SET a = 2") end)
    yields("watch", next_rows)
    yields("pool", function() return pool:fetchval "SELECT 1" == 1 end)
    local lock = assert(pool:lock("lock", { timeout = SECONDS }))
    dqlite.spawn(function() nap() lock:unlock() end)
    yields("lock", function() assert(pool:lock("lock", { timeout = SECONDS })) end)
    yields("wait", function() return dqlite.spawn(connect):wait():close() end)
    nested()
    hop()
    yields("scheduled", connect)
    hop()
    nested()
    assert(not pcall(dqlite.run, nap))
  end
  dqlite.spawn(function()
    local ok, err = pcall(steps)
    if not ok then say(tostring(err)) end
    schedule(function()
      say(connect():fetchval "SELECT 'main'")
      say(coroutine.wrap(function() return connect():fetchval "SELECT 'generator'" end)())
      dqlite.spawn(function()
        for _ in pool:watch "SELECT 1" do schedule(quit) end
      end)
    end)
  end)]]

local EXPECTED = "sleep;connect;watch;pool;lock;wait;nested;resumed;scheduled;nested;resumed;main;"
  .. "generator;"

local IMITATION = [[
  local uv, queue = require "luv", {}
  uv.loop_mode = function() return nil end
  local function schedule(fn) queue[#queue + 1] = fn end
  local function quit() os.exit(0) end
  %s
  while uv.run "once" or queue[1] do
    while queue[1] do table.remove(queue, 1)() end
  end]]

local NEOVIM = [[
  local schedule = vim.schedule
  local function quit() vim.cmd "qa!" end
  %s]]

live.each("a task under a loop that C runs", function(server)
  local function program(frame)
    return ("local ADDRESS, DATABASE, SECONDS = %q, %q, %f\n"):format(server.address,
      server.database, watchdog.SECONDS) .. frame:format(PLUGIN)
  end

  it("waits in that loop, while other calls block", function()
    assert.same({ EXPECTED, 0 }, { subprocess.run(program(IMITATION)) })
  end)

  if subprocess.output_of "command -v nvim" == "" then
    return pending "does so in Neovim, which is not installed"
  end

  it("does so in Neovim, which can quit with open connections", function()
    local place = scratch.new()
    finally(function() place:close() end)
    scratch.write(place.path .. "/plugin.lua", program(NEOVIM))
    assert.equal(EXPECTED .. "0\n", subprocess.output_of(("LUA_PATH=%s LUA_CPATH=%s timeout -s KILL"
      .. " %f nvim --clean --headless -S %s/plugin.lua </dev/null 2>&1; echo $?"):format(
      subprocess.quote(package.path), subprocess.quote(package.cpath), watchdog.SECONDS,
      place.path)))
  end)
end)
