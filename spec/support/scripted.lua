--- A server that follows a script, without a socket: a loop whose streams answer requests from a
-- table. Its clock moves only when it is told to.
--
--    local server = scripted.server { QUERY_SQL = { scripted.rows {...} } }
--    local conn = dqlite.connect(server.address, { loop = server.loop })
--
-- An answer is a list of frames (bytes) or a function of the request and its
-- stream that returns one; "close" in the list closes the connection, and a
-- request without an answer stays unanswered. `server.sent` has the decoded
-- requests, `server.writes` the bytes of each send.
local dqlite = require "dqlite"
local sql = require "dqlite.client.statement_info"
local wire = require "dqlite.wire"

local scripted = {}

function scripted.frame(name, fields)
  return assert(wire.encode(name, fields))
end

function scripted.failure(code, message)
  return scripted.frame("FAILURE", { code = code, message = message })
end

--- Makes a ROWS frame from { columns = {...}, {...}, ..., more = true? }.
function scripted.rows(rows)
  return scripted.frame("ROWS", { rows = rows })
end

function scripted.result(id, affected)
  return scripted.frame("RESULT",
    { last_insert_id = id, rows_affected = affected })
end

local function opening(address)
  return {
    LEADER = { scripted.frame("SERVER", { id = "1", address = address }) },
    CLIENT = { scripted.frame("WELCOME", { heartbeat = 15000 }) },
    OPEN = { scripted.frame("DB", {}) },
    CLUSTER = { scripted.frame("SERVERS", {
      servers = { { id = "1", address = address, role = "voter" } },
    }) },
  }
end

local Stream = {}
Stream.__index = Stream

-- Returns the number of requests whose answers the client has not read completely.
local function unanswered(self)
  while self.ends[1] and self.ends[1] <= self.taken do
    table.remove(self.ends, 1)
  end
  return #self.ends
end

-- Answers whether a table has rowids. The client asks when an INSERT returns the same id as the
-- previous one, which often happens with answers written by hand.
local HAS_ROWIDS = { scripted.rows { columns = { "wr" }, { 1 } } }

-- The client sends these once per connection, before other statements (src/lua/put.c).
local ROOM = "SELECT zeroblob(4096)"
local AHEAD = {
  [ROOM] =
    scripted.rows { columns = { "zeroblob(4096)" }, { dqlite.blob(("\0"):rep(4096)) }, more = true }
    .. scripted.rows { columns = { "zeroblob(4096)" } },
  ["PRAGMA cache_spill = 2147483647"] = scripted.result(0, 0),
}

--- Answers a request that the client sends on its own, so that specs need not know of it. Returns
-- nil for other requests.
function scripted.ahead(request)
  return AHEAD[request.sql]
end

local function push(self, bytes)
  self.incoming[#self.incoming + 1] = bytes
  self.queued = self.queued + 1
end

local function answer(self, request)
  local server = self.server
  request.write = #server.writes
  self.has_room = self.has_room or request.sql == ROOM
  request.has_room = self.has_room
  local ahead = scripted.ahead(request)
  if ahead then return self.silent or push(self, ahead) end
  local frames = server.answers[request.name]
  if request.sql and request.sql:find("pragma_table_list", 1, true) then
    frames = HAS_ROWIDS
  else
    server.sent[#server.sent + 1] = request
  end
  if self.silent then frames = nil end
  if type(frames) == "function" then frames = frames(request, self) end
  for _, bytes in ipairs(frames or {}) do push(self, bytes) end
  self.silent = request.name ~= "HANDSHAKE"
    and (not frames or #frames == 0 or frames[#frames] == "close")
  self.ends[#self.ends + 1] = self.queued
  server.ahead = math.max(server.ahead, unanswered(self))
end

function Stream:send(session)
  local refused = self.server.refuse_send
  if refused then return nil, refused, "nothing of it was taken" end
  local bytes = session:take()
  self.server.writes[#self.server.writes + 1] = bytes
  self.decoder:feed(bytes)
  while true do
    local request, err = self.decoder:next()
    if err then error(tostring(err)) end
    if not request then return true end
    answer(self, request)
  end
end

-- Returns at most the next `chunk` bytes.
local function next_chunk(self)
  local bytes = table.remove(self.incoming, 1)
  local chunk = self.server.chunk
  if bytes == "close" or #bytes <= chunk then
    self.taken = self.taken + 1
    return bytes
  end
  table.insert(self.incoming, 1, bytes:sub(chunk + 1))
  return bytes:sub(1, chunk)
end

function Stream:recv(session, deadline)
  local server = self.server
  server.time = server.time + server.delay
  if #self.incoming == 0 or server.time >= deadline then
    server.time = math.max(server.time, deadline)
    return nil, "timeout", "the deadline has passed"
  end
  local bytes = next_chunk(self)
  if bytes == "close" then
    return nil, "closed", "the server closed the connection"
  end
  session:feed(bytes)
  return true
end

function Stream:alive()
  return not self.closed and self.incoming[1] ~= "close"
end

function Stream:close()
  if not self.closed then self.server.closed = self.server.closed + 1 end
  self.closed = true
end

local function connect(server)
  server.connects = server.connects + 1
  local stream = setmetatable({
    server = server,
    decoder = wire.decoder("request"),
    incoming = {},
    queued = 0, -- frames that the server has put into it
    taken = 0, -- frames that the client has received
    ends = {}, -- for each request under way, the number of its last frame
    silent = false, -- a request gets no answer, nor do those after it
    closed = false,
    has_room = false, -- whether the server has room for rows with many columns
  }, Stream)
  server.streams[#server.streams + 1] = stream
  return stream
end

-- Closes all connections once their bytes have been read.
local function hang_up(server)
  for _, stream in ipairs(server.streams) do stream.incoming[#stream.incoming + 1] = "close" end
end

--- Forgets which reads were lost with an earlier server: their values would be looked at first.
function scripted.forget_suspects()
  for _, info in pairs(sql.examined) do
    if info.suspected then sql.acquit(info) end
  end
end

--- Makes a server. `answers`: request name -> list of frames or function.
function scripted.server(answers)
  scripted.forget_suspects()
  local server = {
    address = "127.0.0.1:9001",
    answers = nil,
    sent = {},
    writes = {},
    connects = 0,
    streams = {}, -- all streams so far
    hang_up = hang_up,
    dialled = {}, -- addresses
    closed = 0, -- streams
    time = 100, -- of the loop's clock, seconds
    delay = 0, -- seconds that each receive takes
    chunk = math.huge, -- bytes of each receive at most
    slept = 0, -- seconds
    refuse_send = nil, -- the error of each send; nothing is sent then
    ahead = 0, -- the largest number of requests that were under way at once
  }
  server.answers = opening(server.address)
  for name, frames in pairs(answers or {}) do server.answers[name] = frames end
  server.loop = {
    now = function() return server.time end,
    sleep = function(seconds)
      server.time = server.time + seconds
      server.slept = server.slept + seconds
    end,
    connect = function(address)
      server.dialled[#server.dialled + 1] = address
      return connect(server)
    end,
  }
  return server
end

--- Connects to a server. Its `bytes()` returns how many bytes were sent since then.
function scripted.connect(server, opts)
  opts = opts or {}
  opts.loop = server.loop
  local conn = assert(dqlite.connect(server.address, opts))
  local before = scripted.bytes_sent(server)
  server.bytes = function() return scripted.bytes_sent(server) - before end
  return conn, server
end

--- Makes a server with these answers, and returns a connection to it and the server.
function scripted.open(answers, opts)
  return scripted.connect(scripted.server(answers), opts)
end

--- Returns how many bytes were sent.
function scripted.bytes_sent(server)
  return #table.concat(server.writes)
end

return scripted
