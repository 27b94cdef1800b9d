--- A fake dqlite node in the process of the specs. It gives out statement ids, keeps the state of
-- the transaction, counts parameters, and has a version: "1.11.1", "1.14" (any of 1.12 to 1.14),
-- "1.18.1" or "1.18.6". By default, a query returns one row { a = 1 }, and a write affects one row.
--
--    local conn, server = fake.open "1.11.1"
--    server:on("SELECT a FROM t", { fake.failure(1, "no such table: t") })
--
-- `server.answers` has the answer to each request, by its name: a list of frames, or a function of
-- the request and the peer that returns one. "close" in the list closes the connection. A request
-- without an answer stays unanswered, as do those after it on that connection. `server.sent` has
-- the decoded requests, and `server.applied` the texts of the committed writes.
--
-- If a request would kill a real server, lose a write or be misread, the connection is closed, and
-- `after_each(fake.verify)` fails the spec.
--
-- Three transports carry its bytes, and know nothing of the messages:
--
-- * fake/direct.lua is `server.loop`. It has no socket, and a clock that the spec moves.
-- * fake/network.lua has many nodes, latency and connection faults, on a virtual loop.
-- * fake/tcp.lua has real sockets, for specs of the event loops.
--
-- spec/faults/hostile/server.lua is the other fake server. It runs in its own process.
local direct = require "spec.support.fake.direct"
local dqlite = require "dqlite"
local frames = require "spec.support.fake.frames"
local sql = require "dqlite.client.statement_info"
local statements = require "spec.support.fake.statements"
local wire = require "dqlite.wire"

local fake = {
  ADDRESS = "127.0.0.1:9001",
  frame = frames.frame,
  failure = frames.failure,
  result = frames.result,
  rows = frames.rows,
  asks_for_triggers = statements.asks_for_triggers,
  violations = statements.violations,
}

--- Fails the test if a real server would have suffered.
function fake.verify()
  local found = table.concat(fake.violations(), "\n")
  if found ~= "" then error("a real server would have suffered:\n" .. found, 0) end
end

local Server = { roll_back = statements.roll_back, apply = statements.apply }
Server.__index = Server

-- ---- requests ----

-- Answers whether a table has rowids. The client asks when an INSERT returns the same id as the
-- previous one, which often happens with answers written by hand.
local HAS_ROWIDS = { fake.rows { columns = { "schema", "name", "type", "ncol", "wr" },
  { "main", "t", "table", 1, 0 } } }

-- The client sends these once per connection, before other statements (src/lua/call/enqueue.c).
local ROOM = "SELECT zeroblob(4096)"
local AHEAD = {
  [ROOM] =
    fake.rows { columns = { "zeroblob(4096)" }, { dqlite.blob(("\0"):rep(4096)) }, more = true }
    .. fake.rows { columns = { "zeroblob(4096)" } },
  ["PRAGMA cache_spill = 2147483647"] = fake.result(0, 0),
}

--- Answers a request that the client sends on its own, so that specs need not know of it. Returns
-- nil for other requests.
function fake.ahead(request)
  return AHEAD[request.sql]
end

local function serve(self, peer, request)
  request.write = #self.writes
  peer.has_room = peer.has_room or request.sql == ROOM
  request.has_room = peer.has_room
  local ahead = fake.ahead(request)
  if ahead then return peer.silent or peer:respond({ ahead }, true) end
  local list = self.answers[request.name]
  if request.sql and request.sql:find("PRAGMA table_list", 1, true) then
    list = self.answers.table_list or HAS_ROWIDS
  else
    self.sent[#self.sent + 1] = request
  end
  if peer.silent then list = nil end
  if type(list) == "function" then list = list(request, peer) end
  list = list or {}
  peer.silent = request.name ~= "HANDSHAKE" and (#list == 0 or list[#list] == "close")
  peer:respond(list)
end

--- For transports: begins a connection. Its `peer` gets each answer by `peer:respond(frames)`, and
-- counts the frames that were `queued`, and `taken` by the client.
function Server.accept(_, peer)
  peer.decoder = wire.decoder "request"
  peer.silent = false -- a request gets no answer, nor do those after it
  peer.has_room = false -- whether the server has room for rows with many columns
end

--- For transports: answers the requests that these bytes complete.
function Server:receive(peer, bytes)
  peer.decoder:feed(bytes)
  while true do
    local request, err = peer.decoder:next()
    if err then error(tostring(err)) end
    if not request then return end
    serve(self, peer, request)
  end
end

-- ---- for specs ----

--- Sets the answer to a text: frames, or a function of the request and of whether it came as a
-- query, which returns frames. With nil, the default answer is used.
function Server:on(text, answer)
  self.planned[text] = answer
end

--- Lets a text end the transaction, as INSERT OR ROLLBACK does, and get this answer.
function Server:roll_back_on(text, answer)
  self:on(text, function()
    self:roll_back()
    return answer
  end)
end

--- Sets the answers to the next requests with a text. Later ones get the default answer.
function Server:sequence(text, ...)
  local list, n = { ... }, 0
  self.planned[text] = function()
    n = n + 1
    return list[n]
  end
end

--- Lets the PREPARE of a text fail.
function Server:on_prepare(text, answer)
  self.unpreparable[text] = answer
end

local function show(request)
  local text = request.text
  if request.name == "EXEC" or request.name == "QUERY" then
    text = ("%d %s"):format(request.stmt, text or "?")
  elseif request.name == "FINALIZE" then
    text = tostring(request.stmt)
  end
  return text and request.name .. " " .. text or request.name
end

--- Returns the requests since the opening, or since the last call: "EXEC_SQL text", "QUERY id
-- text", "PREPARE text", "FINALIZE id". With `true`, returns a list for each write of the client.
function Server:log(by_write)
  local list, write = {}, nil
  for i = self.seen + 1, #self.sent do
    local request = self.sent[i]
    if by_write and request.write ~= write then
      list[#list + 1], write = {}, request.write
    end
    local into = by_write and list[#list] or list
    into[#into + 1] = show(request)
  end
  self.seen = #self.sent
  return list
end

-- ---- making servers ----

--- Forgets which reads were lost with an earlier server: their values would be looked at first.
function fake.forget_suspects()
  for _, info in pairs(sql.examined) do
    if info.suspected then sql.clear_suspicion(info) end
  end
end

local function opening(address)
  return {
    LEADER = { fake.frame("SERVER", { id = "1", address = address }) },
    CLIENT = { fake.frame("WELCOME", { heartbeat = 15000 }) },
    OPEN = { fake.frame("DB", {}) },
    CLUSTER = { fake.frame("SERVERS", {
      servers = { { id = "1", address = address, role = "voter" } },
    }) },
  }
end

local function new(version)
  fake.forget_suspects()
  local self = setmetatable({
    address = fake.ADDRESS,
    answers = opening(fake.ADDRESS),
    sent = {},
    seen = 0, -- number of requests that log has returned
  }, Server)
  statements.init(self, version or "1.18.6")
  direct.attach(self)
  return self
end

--- Makes a server with a version, by default "1.18.6".
function fake.server(version)
  local self = new(version)
  for name, handler in pairs(statements.HANDLERS) do
    self.answers[name] = function(request, peer) return handler(self, request, peer) end
  end
  return self
end

--- Makes a server that runs no statements. It has only these answers, and those to the opening.
function fake.scripted(answers)
  local self = new()
  for name, list in pairs(answers or {}) do self.answers[name] = list end
  return self
end

-- ---- direct connections ----

--- Returns how many bytes were sent.
function fake.bytes_sent(server)
  return #table.concat(server.writes)
end

--- Connects to a server. Its `bytes()` returns how many bytes were sent since then.
function fake.connect(server, opts)
  opts = opts or {}
  opts.loop = server.loop
  local conn = assert(dqlite.connect(server.address, opts))
  local before = fake.bytes_sent(server)
  server.bytes = function() return fake.bytes_sent(server) - before end
  return conn, server
end

--- Returns a connection to a new fake.server, and the server.
-- @tparam[opt] string version
-- @tparam[opt] table opts of the connection
function fake.open(version, opts)
  local conn, server = fake.connect(fake.server(version), opts)
  server:log()
  return conn, server
end

--- The same for fake.scripted.
function fake.open_scripted(answers, opts)
  return fake.connect(fake.scripted(answers), opts)
end

return fake
