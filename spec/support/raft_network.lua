--- The network between the nodes of a cluster, for the option `cuttable` of spec.support.cluster.
-- It parses Raft's messages (src/node/raft/message.c), shows them to an observer, and can hold,
-- drop or reorder them. The connections of clients pass through unchanged.
--
-- It runs in this process, so nothing passes while a call blocks. It needs luv and Lua 5.4.
local ports = require "spec.support.ports"
local uv = require "luv"
local wire = require "dqlite.wire"

local HOST, BACKLOG = "127.0.0.1", 128
local WORD_BYTES, PREAMBLE_BYTES = 8, 16
local APPEND_BYTES, ENTRY_HEADER_BYTES = 56, 16 -- the first is without entries
local CONNECT = wire.messages.requests.CONNECT.number

-- ---- messages ----
--
-- Every message has `kind` and `term`, the numeric ids `from` and `to`, and its `bytes`.

local KINDS = { "append", "result", "request_vote", "vote", "snapshot", "timeout_now" }
local REQUEST_IS_PRE_VOTE, RESULT_IS_PRE_VOTE = 2, 1 -- flags

-- Each of these reads the header from the position after the term. If the message has a payload,
-- it returns its size.
local read = {}

function read.append(message, bytes, at, header_size)
  local count
  message.previous_index, message.previous_term, message.commit_index, count, at =
    ("<i8i8i8i8"):unpack(bytes, at)
  local last_byte = header_size
  message.entries = {}
  for i = 1, count do
    local term, size
    term, size, at = ("<i8xxxxI4"):unpack(bytes, at)
    message.entries[i] = { term = term, data = bytes:sub(last_byte + 1, last_byte + size) }
    last_byte = last_byte + size
  end
  return last_byte - header_size
end

function read.result(message, bytes, at)
  message.rejected_index, message.last_index = ("<i8i8"):unpack(bytes, at)
end

function read.request_vote(message, bytes, at)
  local _, flags
  _, message.last_index, message.last_term, flags = ("<i8i8i8i8"):unpack(bytes, at)
  message.is_pre_vote = flags & REQUEST_IS_PRE_VOTE ~= 0
end

function read.vote(message, bytes, at)
  local is_granted, flags = ("<i8i8"):unpack(bytes, at)
  message.is_granted, message.is_pre_vote = is_granted ~= 0, flags & RESULT_IS_PRE_VOTE ~= 0
end

function read.snapshot(message, bytes, at)
  local _
  message.last_index, message.last_term, _, _, at = ("<i8i8i8s8"):unpack(bytes, at)
  return (("<i8"):unpack(bytes, at))
end

function read.timeout_now() end

-- Removes the next message from the input of a connection, if all of it has arrived.
local function take_message(connection)
  local bytes = connection.input
  if #bytes < PREAMBLE_BYTES then return nil end
  local kind, size, at = ("<I2xxxxxxi8"):unpack(bytes)
  size = PREAMBLE_BYTES + size
  if #bytes < size then return nil end
  local message = { kind = KINDS[kind], from = connection.from, to = connection.to }
  message.term, at = ("<i8"):unpack(bytes, at)
  size = size + (read[message.kind](message, bytes, at, size) or 0)
  if #bytes < size then return nil end
  message.bytes, connection.input = bytes:sub(1, size), bytes:sub(size + 1)
  return message
end

-- ---- connections ----
--
-- Each has the sockets `sender` and `receiver`, the unparsed `input`, and a `queue` of messages.
-- One between two nodes also has a `link`, such as "1>2".

local function close(socket)
  if not socket:is_closing() then socket:close() end
end

local function abort(self, connection)
  self.connections[connection] = nil
  close(connection.sender)
  close(connection.receiver)
end

-- What a node has sent may still arrive after it has hung up.
local function forward(self, connection)
  local mode, queue, receiver = self.modes[connection.link], connection.queue, connection.receiver
  if mode == "cut" then return abort(self, connection) end
  while queue[1] and mode ~= "hold" and not connection.is_late do
    local message = table.remove(queue, 1)
    if type(mode) ~= "function" or mode(message) then
      self.observer:on_delivered(message)
      receiver:write(message.bytes)
    end
  end
  if queue[1] or not connection.sender:is_closing() then return end
  if not receiver:shutdown(function() abort(self, connection) end) then abort(self, connection) end
end

-- The first request follows the handshake. That of a node is CONNECT, and begins with its id.
local function identify(connection)
  local bytes = connection.input
  if #bytes < 2 * WORD_BYTES then return end
  local words, request, body = ("<I4Bxxx"):unpack(bytes, WORD_BYTES + 1)
  local size = request == CONNECT and (2 + words) * WORD_BYTES or #bytes
  if #bytes < size then return end
  connection.is_client = request ~= CONNECT
  if request == CONNECT then
    connection.from = ("<i8"):unpack(bytes, body)
    connection.link = connection.from .. ">" .. connection.to
  end
  connection.receiver:write(bytes:sub(1, size))
  connection.input = bytes:sub(size + 1)
end

local function on_input(self, connection, data)
  if connection.is_client then return connection.receiver:write(data) end
  connection.input = connection.input .. data
  if not connection.link then identify(connection) end
  if not connection.link then return end
  for message in take_message, connection do
    self.observer:on_sent(message)
    table.insert(connection.queue, message)
  end
  forward(self, connection)
end

local function relay(self, connection)
  local sender, receiver = connection.sender, connection.receiver
  sender:nodelay(true)
  receiver:nodelay(true)
  receiver:read_start(function(_, data)
    if not data then return abort(self, connection) end
    if not sender:is_closing() then sender:write(data) end
  end)
  sender:read_start(function(_, data)
    if data then return on_input(self, connection, data) end
    close(sender)
    forward(self, connection)
  end)
end

-- ---- the proxy in front of each node ----

local Proxy = {}
Proxy.__index = Proxy

local function on_connection(proxy)
  local network = proxy.network
  local connection =
    { sender = uv.new_tcp(), receiver = uv.new_tcp(), to = proxy.id, input = "", queue = {} }
  network.connections[connection] = true
  proxy.listener:accept(connection.sender)
  connection.receiver:connect(HOST, proxy.node_port, function(err)
    if err then abort(network, connection) else relay(network, connection) end
  end)
end

--- Accepts connections, unless it already does.
function Proxy:accept()
  if self.listener then return end
  self.listener = uv.new_tcp()
  assert(self.listener:bind(HOST, self.port))
  assert(self.listener:listen(BACKLOG, function() on_connection(self) end))
end

--- Refuses new connections.
function Proxy:refuse()
  if self.listener then close(self.listener) end
  self.listener = nil
end

--- Also closes the open ones.
function Proxy:stop()
  self:refuse()
  for connection in pairs(self.network.connections) do
    if connection.to == self.id then abort(self.network, connection) end
  end
end

-- ---- the network ----

local Network = {}
Network.__index = Network

--- Starts the proxy of a node, as spec.support.proxy would.
-- @tparam string target the address at which the node listens
-- @tparam string id of the node
function Network:start_proxy(target, id)
  local port = ports.free(HOST)
  local proxy = setmetatable({ network = self, id = tonumber(id), address = HOST .. ":" .. port,
    port = port, node_port = tonumber(target:match "%d+$"), listener = nil }, Proxy)
  proxy:accept()
  return proxy
end

-- Calls a function for each connection from one node to another.
local function each_connection(self, from, to, fn)
  local link = from.id .. ">" .. to.id
  for connection in pairs(self.connections) do
    if connection.link == link then fn(connection) end
  end
end

--- Returns true if one node has a connection to another.
function Network:is_connected(from, to)
  local is_found = false
  each_connection(self, from, to, function() is_found = true end)
  return is_found
end

--- Sets what happens to the messages from one node to another.
-- @tparam table from
-- @tparam table to
-- @tparam[opt] string|function mode "hold"; "cut", which closes connections; or a function that
-- returns true for the messages that pass. By default, all pass.
function Network:set(from, to, mode)
  self.modes[from.id .. ">" .. to.id] = mode
  each_connection(self, from, to, function(connection) forward(self, connection) end)
end

--- Cuts an AppendEntries after so many entries. Like libdqlite 1.18.8, it keeps the commit index.
function Network.shorten(message, count)
  local bytes, headers, data = message.bytes, ENTRY_HEADER_BYTES * count, {}
  for i = 1, #message.entries do
    if i <= count then data[i] = message.entries[i].data else message.entries[i] = nil end
  end
  message.bytes = ("<c8i8c32i8"):pack(bytes:sub(1, 8), APPEND_BYTES - PREAMBLE_BYTES + headers,
    bytes:sub(17, 48), count) .. bytes:sub(APPEND_BYTES + 1, APPEND_BYTES + headers)
    .. table.concat(data)
end

--- Makes a node reconnect to another. The messages that are being held arrive only after `heal`,
-- and so after those of the new connection.
function Network:reorder(from, to)
  each_connection(self, from, to, function(connection)
    connection.is_late = true
    close(connection.sender)
  end)
  self:set(from, to)
end

--- Delivers forged messages over the open connection from one node to another, even if it is held.
function Network:inject(from, to, bytes)
  each_connection(self, from, to, function(connection) connection.receiver:write(bytes) end)
end

--- Lets all messages pass.
function Network:heal()
  self.modes = {}
  for connection in pairs(self.connections) do
    connection.is_late = false
    if connection.link then forward(self, connection) end
  end
end

--- Creates a network.
-- @tparam table observer its methods `on_sent` and `on_delivered` get each message
return function(observer)
  return setmetatable({ observer = observer, modes = {}, connections = {} }, Network)
end
