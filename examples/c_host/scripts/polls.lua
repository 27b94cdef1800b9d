-- The Lua part of poll_host: connections on its loop, and functions that use them.
local dqlite = require "dqlite"

local host, address, count = ...
local ROWS = 25 -- per connection

-- The timeouts allow for running under valgrind on a busy machine.
local options = { loop = host, connect_timeout = 60, timeout = 60, busy_timeout = 60 }

local conns = {}
local opened, finished = 0, 0
local highest = 0 -- largest row count that a connection has read

local program = {}

local function open(i)
  conns[i] = assert(dqlite.connect(address, options))
  opened = opened + 1
end

--- Opens the connections concurrently and creates the table.
function program.open()
  host:spawn(function()
    local tasks = {}
    for i = 1, count do tasks[i] = host:spawn(open, i) end
    for i = 1, count do tasks[i]:wait() end
    assert(conns[1]:execute "CREATE TABLE log (writer INTEGER, number INTEGER)")
  end)
end

local function write_and_read(writer)
  local conn = conns[writer]
  for number = 1, ROWS do
    assert(conn:execute("INSERT INTO log VALUES (?, ?)", { writer, number }))
    local seen = assert(conn:fetchval "SELECT count(*) FROM log")
    if seen > highest then highest = seen end
  end
  local sum = conn:fetchval("SELECT sum(number) FROM log WHERE writer = ?", { writer })
  assert(sum == ROWS * (ROWS + 1) / 2)
  finished = finished + 1
end

--- Starts writing and reading on all connections.
function program.work()
  for writer = 1, count do host:spawn(write_and_read, writer) end
end

--- Returns the i-th connection.
function program.connection(i)
  return conns[i]
end

--- Returns the result as one line.
function program.report()
  return ("%d connections opened, %d finished, %d rows seen"):format(opened, finished, highest)
end

--- Closes the connections.
function program.close()
  for _, conn in ipairs(conns) do conn:close() end
end

return program
