-- Many coroutines share a few connections: each gets its own answers, and neither memory nor
-- connections grow. Runs the loop itself.
-- Tags: #concurrent #starts_loop
local dqlite = require "dqlite"
local handles = require "spec.support.handles"
local in_loop = require "spec.support.in_loop"
local live = require "spec.support.live"
local scale = require "spec.support.scale"

local COROUTINES, CONNECTIONS = 1000, 16
local QUERIES = scale.count(10) * COROUTINES

local PAGE = 4096 / 1024 / 1024 -- in MiB

-- Returns the memory of the process and of Lua in MiB, after a garbage collection.
local function memory()
  collectgarbage()
  collectgarbage()
  local file = assert(io.open "/proc/self/statm")
  local _, resident = file:read("*n", "*n")
  file:close()
  return resident * PAGE, collectgarbage "count" / 1024
end

-- Connections that coroutines take and return, in the order of their requests.
local function new_shelf(server)
  local free, given = {}, in_loop.module().cond()
  for i = 1, CONNECTIONS do free[i] = server:connect() end
  return {
    take = function()
      while #free == 0 do given:wait() end
      return table.remove(free)
    end,
    give = function(conn)
      free[#free + 1] = conn
      given:signal()
    end,
    close = function()
      for _, conn in ipairs(free) do conn:close() end
      return #free
    end,
  }
end

-- Runs a query whose answer is different for each coroutine and turn.
local function ask(shelf, me, turns)
  local right = 0
  for turn = 1, turns do
    local conn = shelf.take()
    local answer = assert(conn:fetchone("SELECT ? AS me, ? AS turn", { me, turn }))
    if answer.me == me and answer.turn == turn then right = right + 1 end
    shelf.give(conn)
  end
  return right
end

-- Runs all coroutines. Returns how many answers were right, and how many connections were
-- returned.
local function ask_all(server, turns)
  local shelf, tasks, right = new_shelf(server), {}, 0
  for i = 1, COROUTINES do tasks[i] = dqlite.spawn(ask, shelf, i, turns) end
  for i = 1, COROUTINES do right = right + tasks[i]:wait() end
  return right, shelf.close()
end

-- Runs and checks one round. Returns by how many MiB the process has grown.
local function growth_of_round(server)
  local resident, by_lua = memory()
  local descriptors = handles.descriptors()
  local right, back = in_loop.run(ask_all, server, QUERIES / COROUTINES)
  assert.equal(QUERIES, right)
  assert.equal(CONNECTIONS, back)
  assert.same({}, in_loop.left())
  assert.equal(descriptors, handles.descriptors())
  local resident_after, by_lua_after = memory()
  resident, by_lua = resident_after - resident, by_lua_after - by_lua
  print(("%d queries: %.2f MiB more in Lua, %.1f MiB more in the process"):format(
    QUERIES, by_lua, resident))
  assert.is_true(by_lua < 0.25, ("%.2f MiB more in Lua"):format(by_lua))
  return resident
end

live.each("a thousand coroutines over 16 connections", function(server)
  it("get their own answers, and leave memory and connections as they were", function()
    in_loop.run(ask_all, server, QUERIES / COROUTINES)
    -- The allocator may keep the pages of a new peak of garbage. A leak would show in every round.
    assert.is_true(growth_of_round(server) < 8 or growth_of_round(server) < 8)
  end)
end)
