-- The loop of a host: a step that fails for lack of memory can be repeated.
local core = require "dqlite.core"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local new_server = require "spec.faults.oom.peered"
local oom = require "oom"
local selection = require "spec.support.selection"
local suspend = require "dqlite.loop.suspend"
local watchdog = require "spec.support.watchdog"

if not selection.waits then return {} end -- Lua 5.1 cannot run this loop

suspend.report = function() end -- a task that lacks memory reports it, hundreds of times

local NO_MEMORY = "not enough memory"

local INSERT = "INSERT INTO t VALUES (?)"

-- Takes steps until fn() returns true; returns whether it did.
local function drive(server, host, is_over)
  local deadline = core.now() + watchdog.SECONDS
  local more = true
  while more and not is_over() do
    assert(core.now() < deadline, "it never ends")
    oom.aside(server.answer, server)
    more = host:step()
  end
  return is_over()
end

-- LuaJIT writes beyond its stack if that cannot grow, so it is enlarged beforehand.
local function in_large_stack(fn)
  select("#", (table.unpack or rawget(_G, "unpack"))({}, 1, 4000))
  fn()
end

-- Returns a connection or a pool, and starts a task that makes its call on demand.
local function opener(call, connect)
  return function()
    local server, host = new_server(), dqlite.host.new()
    server.begin, server.conn = host.cond(), false
    -- Creates the fields now, so that they need no memory later.
    server.value, server.err, server.over = false, false, false
    host:spawn(in_large_stack, function()
      local opts = { timeout = watchdog.SECONDS, connect_timeout = watchdog.SECONDS }
      server.conn = assert((connect or dqlite.connect)(server.address, opts))
      server.begin:wait()
      local value, err = call(server.conn)
      server.value, server.err, server.over = value, err, true
    end)
    assert(drive(server, host, function() return server.conn end))
    host:step()
    return server, host
  end
end

local function run(server, host)
  server.begin:signal()
  if not drive(server, host, function() return server.over end) then return nil, NO_MEMORY end
  if server.value then return server.value end
  return nil, server.err
end

-- Checks that everything has ended, and that the loop still works.
local function after(_, server, host)
  collectgarbage()
  drive(server, host, function() return server.over end) -- where a step lacked memory
  local ok, value, err
  host:spawn(function()
    ok, value, err = pcall(server.conn.fetchval, server.conn, "SELECT a FROM t")
    server.conn:close()
  end)
  local done = drive(server, host, function() return ok ~= nil end)
  server.peer:close()
  if not done then return "the loop does not go on" end
  if not ok then return "the next call raises " .. tostring(value) end
  if value ~= 1 and not (err and err.kind == "closed" and err.fatal) then
    return "the next call answers " .. tostring(err)
  end
  drive(server, host, function() return host:is_idle() end)
  if not host:is_idle() or host:pollfds()[1] then return "somebody is said to wait" end
  return fake.violations()[1]
end

local function scenario(name, call, want)
  return { name = name, open = opener(call), run = run, want = want, after = after }
end

local function nothing() end

-- A pool whose reads share a connection even without other callers.
local function sharing_pool(address, opts)
  opts.max_size = 1
  local pool = assert(dqlite.create_pool(address, opts))
  pool.multiplex_from, pool.reads.min_in_use = 0, 0
  return pool
end

return {
  {
    name = "a loop",
    open = nothing,
    run = function()
      local host = dqlite.host.new()
      return host:is_idle(), host:timeout(), #host:pollfds(), host:step()
    end,
    want = { true, nil, 0, false, n = 4 },
    after = nothing,
  },
  {
    name = "spawn",
    open = dqlite.host.new,
    run = function(host)
      local ran = false
      host:spawn(function() ran = true end)
      host:step()
      if ran then return true end
      return nil, NO_MEMORY
    end,
    want = { true },
    after = function(_, host)
      if host:step() or not host:is_idle() then return "somebody is said to wait" end
    end,
  },
  scenario("fetch", function(conn) return conn:fetchval "SELECT a FROM t" end, { 1 }),
  scenario("execute", function(conn)
    local done, err = conn:execute(INSERT, ("x"):rep(2000))
    return done and done.rows_affected, err
  end, { 1 }),
  {
    name = "a read that shares a connection",
    open = opener(function(pool) return pool:fetchval "SELECT 1" end, sharing_pool),
    run = run,
    want = { 1 },
    after = after,
  },
  scenario("sleep", function() return dqlite.sleep(0.001) == nil end, { true }),
  {
    name = "the lists for poll",
    open = opener(function(conn) return conn:fetchval "SELECT a FROM t" end),
    run = function(server, host)
      server.begin:signal()
      host:step()
      local entry = host:pollfds()[1]
      local conn = server.conn
      if not entry then return nil, NO_MEMORY end
      return entry.fd == conn:pollfd(), entry.events, conn:events(), conn:timeout() >= 0
    end,
    want = { true, "r", "r", true },
    after = after,
  },
}
