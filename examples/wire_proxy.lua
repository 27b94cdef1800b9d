-- Starts a proxy that prints the messages between a client and a node, and sends a few statements
-- through it. luv forwards the bytes, and dqlite.wire decodes them. Starts its own node in a
-- temporary directory. If one side reads slowly, the proxy buffers the data in memory.
local uv = require "luv"
local dqlite = require "dqlite"
local wire = require "dqlite.wire"

local dir = os.tmpname()
os.remove(dir) -- tmpname has created a file; the node needs a directory
local node = assert(require "dqlite.node".new { dir = dir, address = "127.0.0.1:0" })
assert(node:start())

local HIDDEN = { db = true, flags = true, heartbeat = true, unused = true, vfs = true }

-- Formats a field: a number, a string, the rows of one frame, or a list of values.
local function shown(value)
  if type(value) ~= "table" then return (tostring(value):gsub("%c", ".")) end
  if value.columns then return ("%d of (%s)"):format(value.n, table.concat(value.columns, ", ")) end
  if value.address or value.name then return shown(value.address or value.name) end
  local texts = {}
  for i = 1, #value do texts[i] = shown(value[i]) end
  return "{" .. table.concat(texts, ", ") .. "}"
end

local function describe(message, layouts)
  local layout = layouts[message.name] -- nil for HANDSHAKE
  local parts = { message.name }
  for _, field in ipairs(layout and layout[message.schema] or {}) do
    if not HIDDEN[field] then parts[#parts + 1] = field .. "=" .. shown(message[field]) end
  end
  return table.concat(parts, " ")
end

-- A read may end anywhere in a message; the decoder reassembles the pieces.
local function forward(from, to, direction, mark)
  local decoder, layouts = wire.decoder(direction), wire.messages[direction .. "s"]
  from:read_start(function(_, bytes)
    if not bytes then return from:close(), to:close() end -- EOF or an error
    decoder:feed(bytes)
    local message, err = decoder:next()
    while message do
      print(mark, describe(message, layouts))
      message, err = decoder:next()
    end
    if err then print(mark, err) end -- but forward the bytes anyway
    to:write(bytes)
  end)
end

local proxy = uv.new_tcp()
assert(proxy:bind("127.0.0.1", 0))
assert(proxy:listen(16, function()
  local client, server = uv.new_tcp(), uv.new_tcp()
  proxy:accept(client)
  local host, port = node.address:match "^(.*):(%d+)$"
  assert(server:connect(host, tonumber(port), function(err)
    if err then return client:close(), server:close(), print(err) end
    forward(client, server, "request", "->")
    forward(server, client, "response", "<-")
  end))
end))

dqlite.run(function()
  local here = "127.0.0.1:" .. proxy:getsockname().port
  -- `direct`: otherwise the client would connect to the leader's own address.
  local conn = assert(dqlite.connect(here, { database = "wire_proxy", direct = true }))
  -- The first time, the client sends the SQL text; the second time, it also prepares
  -- the statement; from then on, it sends only the id.
  for i = 1, 3 do print("twice", assert(conn:fetchval("SELECT ? * 2 AS twice", { i }))) end
  print("rejected", select(2, conn:fetch "SELECT a FROM nowhere"))
  conn:close()
  proxy:close()
end)

uv.run() -- until the other handles are closed
node:stop()
os.execute("rm -r '" .. dir .. "'")
