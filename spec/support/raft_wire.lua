--- Forges Raft messages (src/node/raft/message.c).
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
