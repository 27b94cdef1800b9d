-- A minimal Redis client.
local socket = require "socket"

---@param tcp table
---@return any
local function read_reply(tcp)
  local kind, rest = assert(tcp:receive()):match "(.)(.*)"
  if kind == "$" then return rest ~= "-1" and tcp:receive(rest + 2):sub(1, -3) end
  if kind ~= "*" then return assert(kind ~= "-" and rest, rest) end
  local list = {}
  for i = 1, tonumber(rest) do list[i] = read_reply(tcp) end
  return list
end

--- Connects. The result sends its arguments, if there are any, and returns the next reply.
---@param port integer
---@return fun(...: string|integer): any
return function(port)
  local tcp = assert(socket.connect("127.0.0.1", port))
  tcp:setoption("tcp-nodelay", true)
  return function(...)
    local parts = { "*" .. select("#", ...) }
    for i, each in ipairs { ... } do parts[i + 1] = "$" .. #tostring(each) .. "\r\n" .. each end
    if ... then tcp:send(table.concat(parts, "\r\n") .. "\r\n") end
    return read_reply(tcp)
  end
end
