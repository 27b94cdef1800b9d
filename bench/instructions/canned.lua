-- A connection whose server is a list of answers. It has no socket and no decoder, so that only
-- the instructions of the client are counted.
local core = require "dqlite.core"
local dqlite = require "dqlite"
local wire = require "dqlite.wire"

local canned = {}

local function frame(name, fields)
  return assert(wire.encode(name, fields))
end

local ADDRESS = "127.0.0.1:9001"

local OPENING = frame("SERVER", { id = "1", address = ADDRESS })
  .. frame("WELCOME", { heartbeat = 15000 }) .. frame("DB", {})

local Stream = {}
Stream.__index = Stream

function Stream.send(_, session)
  session:take()
  return true
end

-- The first frames are returned once, then the answers in turn, again and again.
function Stream:recv(session)
  local i = self.next
  self.next = i + 1
  session:feed(self.first[i] or self.answers[(i - 1) % #self.answers + 1])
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

--- Makes a ROWS frame that is a complete answer.
-- @tparam table rows `columns` and the rows
function canned.rows(rows)
  return frame("ROWS", { rows = rows })
end

-- The first two uses of a text, after which it is prepared, have already happened. `ahead` answers
-- the requests before the first of them.
local function open(connect, use, ahead, answers, ...)
  local prepared = frame("STMT", { db = 0, stmt = 0, params = select("#", ...) })
  local n = #answers
  local stream = setmetatable({
    first = { OPENING, ahead .. answers[1 % n + 1], answers[2 % n + 1] .. prepared },
    answers = answers,
    next = 1, -- counts the receives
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
-- @tparam {string,...} answers
-- @param ... parameters
function canned.open(text, answers, ...)
  return open(dqlite.connect, fetch(text), "", answers, ...)
end

--- The same for a pool.
function canned.open_pool(text, answers, ...)
  return open(dqlite.create_pool, fetch(text), "", answers, ...)
end

local function inserted(id)
  return frame("RESULT", { last_insert_id = id, rows_affected = 1 })
end

--- Makes a connection that writes. Each id differs from the previous one, as in a real table.
-- @tparam string text the statement, which the connection has prepared
-- @param ... parameters
function canned.open_write(text, ...)
  return open(dqlite.connect, function(conn, ...) return conn:execute(text, ...) end,
    inserted(0), { inserted(1), inserted(2) }, ...)
end

return canned
