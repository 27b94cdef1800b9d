--- Raw sessions exchange single messages with one node, for bootstrapping a cluster by hand, for
-- tools and for new drivers. They do not search for the leader, and open no database unless OPEN
-- is sent. Messages are tables as in dqlite.wire.
--
-- Some requests are refused with an error of kind "value" before anything is sent: HEARTBEAT,
-- CONNECT, DESCRIBE with a format other than 0, ADD with the id 0, ASSIGN with an unknown role, and
-- OPEN with a name that crashes the server. SQL is not checked, even if it would harm some servers.
-- Prepared statement ids are not checked either: an unknown or finalized id crashes the server.
-- @module dqlite.session

local core = require "dqlite.util.native".load "dqlite.core" -- first: explains a bad installation

local channels = require "dqlite.protocol.channel"
local classes = require "dqlite.util.class"
local errors = require "dqlite.error"
local loops = require "dqlite.loop"
local addresses = require "dqlite.util.address"
local options = require "dqlite.config.options"
local turns = require "dqlite.protocol.turns"

local next, pcall, setmetatable, type = next, pcall, setmetatable, type

local session = {}

local Session = {}

-- Under nginx the socket belongs to the worker, so it must be closed explicitly when the HTTP
-- request that opened it ends.
local function close_with_request(channel)
  local user = channel.loop.watch_request()
  if not user then return end
  channel.loop.every_tick(function()
    if user:has_ended() then channel:close() end
    return channel:is_open()
  end)
end

-- Sends the end of a TLS handshake at once, since a node does not wait long for it.
local function dial(channel, deadline)
  local ok, err = channel:dial(deadline)
  if not (ok and channel.tls) then return ok, err end
  return channel:push(deadline)
end

--- Connects to one node.
-- @tparam string address as in dqlite.connect
-- @tparam[opt] ConnectOptions opts only `timeout` (of this and each later call), `loop` and
-- `max_message_size` have an effect
-- @treturn[nodiscard] Session|nil
-- @treturn dqlite.error|nil the error
function session.connect(address, opts)
  local settings = options.connect(opts)
  if type(address) ~= "string" then
    errors.misuse("an address must be a string, not a " .. type(address))
  end
  local channel, problem = nil, addresses.refusal(address)
  if not problem then
    channel, problem = channels.new(channels.loop(settings), address, settings)
  end
  if not channel then return nil, problem end
  local ok, err = turns.run(channel, settings.timeout, channel.loop.now() + settings.timeout, dial)
  if not ok then return nil, err end
  if channel.loop.watch_request then close_with_request(channel) end
  return setmetatable({
    channel = channel,
    timeout = settings.timeout,
    address = address,
    closed = false, -- false, or the coroutine that closed the session
    write = false, -- true if an outstanding request may be a write
  }, Session)
end

-- Requests whose outcome is ambiguous if the response is lost.
local WRITES = {
  EXEC = true, EXEC_SQL = true, QUERY = true, QUERY_SQL = true, ADD = true,
  ASSIGN = true, REMOVE = true, TRANSFER = true, WEIGHT = true,
}

-- A request is encoded after the connection has been checked, which may wait.
local function copy_fields(given)
  if type(given) ~= "table" then return given end
  local fields = {}
  for name, value in next, given do fields[name] = core.copy(value) end
  return fields
end

local function check_usable(self)
  if self.closed == loops.running() then errors.misuse("the session is closed") end
  return self.channel:check(self.channel.loop.now() + self.timeout)
end

local function check_idle(channel)
  channel:enter()
  local ok, err = channel:check_idle(channel.loop.now())
  channel:leave()
  return ok, err
end

--- A session, created by @{connect}.
-- @type Session
-- @tfield string address

--- Queues a request, which the next `receive` sends. Several requests may be outstanding.
-- @tparam string name the name of a request in dqlite.wire
-- @tparam[opt] table fields its fields
-- @treturn true|nil
-- @treturn dqlite.error|nil the error; of kind "value" when the request is refused
function Session:send(name, fields)
  fields = copy_fields(fields)
  local usable, err = check_usable(self)
  if usable then usable, err = check_idle(self.channel) end
  if not usable then return nil, err end
  local ok, sent, kind, reason =
    pcall(self.channel.core.send, self.channel.core, name, fields or {})
  if not ok then errors.reraise(sent) end
  if sent then
    self.write = self.write or WRITES[name] or false
    return true
  end
  if kind ~= "value" then return nil, self.channel:fail(kind, reason) end
  return nil, errors.new { kind = "value", message = reason }
end

-- Returns the deadline for a call: `timeout` seconds from now, or the session's default if it is
-- nil. Raises if `timeout` is invalid.
local function deadline_of(self, timeout)
  if timeout ~= nil then options.call({ timeout = timeout }, {}) end
  return self.channel.loop.now() + (timeout or self.timeout)
end

local function receive(self, deadline)
  local channel = self.channel
  channel:enter()
  local name, last = channel:reply(deadline, self, true)
  if not name then return nil, last end
  local message, kind, reason = channel.core:message()
  if not message then return nil, channel:fail(kind, reason, self) end
  message.last = last
  channel:leave()
  return message
end

local function clear_write_flag(self)
  if self.channel.core:outstanding() == 0 then self.write = false end
end

--- Receives the next reply. A FAILURE is returned like any other message.
-- @tparam[opt] number timeout seconds
-- @treturn dqlite.wire.Message|nil its `last` field indicates whether the request is finished
-- @treturn dqlite.error|nil the error, after which the session cannot be used
function Session:receive(timeout)
  local usable, err = check_usable(self)
  if not usable then return nil, err end
  if self.channel.core:outstanding() == 0 then
    errors.misuse("no request is in flight")
  end
  local message, why = receive(self, deadline_of(self, timeout))
  clear_write_flag(self)
  if message then return message end
  return nil, why
end

local function append_rows(rows, more)
  for i = 1, more.n do rows[rows.n + i] = more[i] end
  rows.n = rows.n + more.n
end

--- Sends one request and waits for its complete response. The rows of all frames are joined into
-- one message.
-- @tparam string name the name of a request
-- @tparam[opt] table fields its fields
-- @tparam[opt] number timeout seconds
-- @treturn dqlite.wire.Message|nil the message
-- @treturn dqlite.error|nil the error; a FAILURE is also returned as an error
function Session:request(name, fields, timeout)
  fields = copy_fields(fields)
  local usable, lost = check_usable(self)
  if not usable then return nil, lost end
  if self.channel.core:outstanding() > 0 then
    errors.misuse("other requests are in flight: use send and receive")
  end
  local deadline = deadline_of(self, timeout)
  local sent, refused = self:send(name, fields)
  if not sent then return nil, refused end
  local response
  repeat
    local message, err = receive(self, deadline)
    if not message then return nil, err end
    if message.name == "FAILURE" then
      local failure = self.channel:failure(self)
      clear_write_flag(self)
      return nil, failure
    end
    if response then append_rows(response.rows, message.rows) end
    response = response or message
  until message.last
  clear_write_flag(self)
  if response.rows then response.rows.more = false end
  response.last = true
  return response
end

--- Closes the session. Calling it again does nothing.
-- @treturn true
function Session:close()
  self.closed = self.closed or loops.running()
  self.channel:close()
  return true
end

Session.__close = Session.close

function Session:__tostring()
  return "dqlite session with " .. self.address
end

classes.lock(Session)

return session
