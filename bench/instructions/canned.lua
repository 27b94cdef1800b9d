-- Connections that replay canned responses. There is no socket and no server, so only the client's
-- instructions are counted.
local core = require "dqlite.core"
local dqlite = require "dqlite"
local wire = require "dqlite.wire"

local canned = {}

local function frame(name, fields)
  return assert(wire.encode(name, fields))
end

local ADDRESS = "127.0.0.1:9001"

local OPENING = frame("SERVER", { id = "1", address = ADDRESS })
  .. frame("SERVERS", { servers = {} })
  .. frame("WELCOME", { heartbeat = 15000 }):rep(3) .. frame("DB", {})

local Stream = {}
Stream.__index = Stream

-- The client does extra work if time passes during a call or between two, as it does on a busy
-- machine. Each request sets the clock back, so that the counts do not depend on the load.
local set_clock_offset, offset = core.set_clock_offset, 0

function Stream.send(_, session)
  offset = offset - 10
  set_clock_offset(offset)
  session:take()
  return true
end

-- Delivers the frames in `first` once, and then cycles through `responses`.
function Stream:recv(session)
  local i = self.next
  self.next = i + 1
  session:feed(self.first[i] or self.responses[(i - 1) % #self.responses + 1])
  return true
end

function Stream.alive()
  return true
end

function Stream.close() end

function Stream.core_socket()
  return nil, "blocks"
end

local function loop_of(stream)
  return {
    now = core.now,
    sleep = function() end,
    connect = function() return stream end,
  }
end

--- Encodes a complete result as one ROWS frame.
-- @tparam table rows `columns` and the rows
function canned.rows(rows)
  return frame("ROWS", { rows = rows })
end

-- Connects and runs the statement twice, which makes the client prepare it. `preflight` holds the
-- responses to any requests that the client sends before the first run.
local function open(connect, use, preflight, responses, ...)
  local prepared = frame("STMT", { db = 0, stmt = 0, params = select("#", ...) })
  local n = #responses
  local stream = setmetatable({
    first = { OPENING, preflight .. responses[1 % n + 1], responses[2 % n + 1] .. prepared },
    responses = responses,
    next = 1, -- the number of the next recv call
  }, Stream)
  local conn = assert(connect(ADDRESS, { loop = loop_of(stream) }))
  for _ = 1, 2 do assert(use(conn, ...)) end
  return conn
end

local function fetch(text)
  return function(conn, ...) return conn:fetchall(text, ...) end
end

--- Makes a connection that reads.
-- @tparam string text the query, which the connection has prepared
-- @tparam {string,...} responses
-- @param ... parameters
function canned.open(text, responses, ...)
  return open(dqlite.connect, fetch(text), "", responses, ...)
end

--- Like `open`, but makes a pool.
function canned.open_pool(text, responses, ...)
  return open(dqlite.create_pool, fetch(text), "", responses, ...)
end

local function inserted(id)
  return frame("RESULT", { last_insert_id = id, rows_affected = 1 })
end

--- Makes a connection that writes. Successive row ids differ, as they do in a real table.
-- @tparam string text the statement, which the connection has prepared
-- @param ... parameters
function canned.open_write(text, ...)
  return open(dqlite.connect, function(conn, ...) return conn:execute(text, { ... }) end,
    inserted(0), { inserted(1), inserted(2) }, ...)
end

return canned
