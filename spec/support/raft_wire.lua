--- Forges Raft messages (src/node/raft/message.c).
local ask = require "spec.support.ask"
local eventually = require "spec.support.eventually"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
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

--- Sends messages in the name of a node, and gives the other half a second to read them. Each is a
-- list of words: the type, the size of the header, the header and any payload.
function raft_wire.send(from, to, ...)
  local bytes = wire.HANDSHAKE .. wire.encode("CONNECT", { id = from.id, address = from.address })
  for _, words in ipairs { ... } do bytes = bytes .. raft_wire.words(unpack(words)) end
  local path = os.tmpname()
  scratch.write(path, bytes)
  local output = subprocess.output_of(("bash -c '(cat %s; sleep 0.5) >/dev/tcp/%s' 2>&1")
    :format(path, (to.address:gsub(":", "/"))))
  os.remove(path)
  assert(output == "", output)
end

return raft_wire
