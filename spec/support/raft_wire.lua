--- Forges Raft messages (src/node/raft/message.c).
local ask = require "spec.support.ask"
local eventually = require "spec.support.eventually"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"
local wire = require "dqlite.wire"

local unpack = unpack or table.unpack

local raft_wire = { APPEND_ENTRIES = 1, REQUEST_VOTE = 3, INSTALL_SNAPSHOT = 5, TIMEOUT_NOW = 6 }

--- Encodes numbers as little-endian words of 8 bytes, and passes strings through.
function raft_wire.words(...)
  local parts = { ... }
  for at, part in ipairs(parts) do
    if type(part) == "number" then
      local bytes = {}
      for i = 1, 8 do bytes[i] = math.floor(part / 256 ^ (i - 1)) % 256 end
      parts[at] = string.char(unpack(bytes))
    end
  end
  return table.concat(parts)
end

--- Adds an invented spare to a cluster, since nodes hear only members. Returns its id and address.
-- @tparam table leader
-- @tparam[opt] table follower a node that has to know the spare
function raft_wire.add_spare(leader, follower, address)
  local spare = { id = "7", address = address or "127.0.0.7:7" }
  eventually("the spare is added", function() return ask(leader.address, "ADD", spare) end)
  eventually("the follower lists it", function()
    local servers = assert(ask((follower or leader).address, "CLUSTER", { format = 1 })).servers
    return servers[#servers].id == spare.id
  end)
  return spare
end

-- A node never writes to this connection, so `read` ends with the connection or with its timeout.
local SCRIPT = [[exec 3<>/dev/tcp/%s || exit
  { cat %s >&3; read -t %g <&3; } 2>/dev/null
  if (($? > 128)); then echo open; else echo closed; fi]]

-- Sends the messages, and returns true if the node hangs up within so many seconds.
local function transmit(from, to, messages, seconds)
  local bytes = wire.HANDSHAKE .. wire.encode("CONNECT", { id = from.id, address = from.address })
  for _, words in ipairs(messages) do bytes = bytes .. raft_wire.words(unpack(words)) end
  local path = os.tmpname()
  scratch.write(path, bytes)
  local script = SCRIPT:format(to.address:gsub(":", "/"), path, seconds)
  local output = subprocess.output_of(("bash -c %s 2>&1"):format(subprocess.quote(script)))
  os.remove(path)
  assert(output == "open\n" or output == "closed\n", output)
  return output == "closed\n"
end

--- Sends messages in the name of a node, and gives the other half a second to read them. Each is a
-- list of words: the type, the size of the header, the header and any payload. Raises if the node
-- hangs up, since a test that expects no effect would pass without the messages being read.
function raft_wire.send(from, to, ...)
  if transmit(from, to, { ... }, 0.5) then error("the node has hung up on the sender", 2) end
end

--- Like `send`, but waits until the node hangs up, because it refuses the messages or stops.
function raft_wire.assert_hangs_up(from, to, ...)
  if not transmit(from, to, { ... }, watchdog.SECONDS) then error("the node has not hung up", 2) end
end

return raft_wire
