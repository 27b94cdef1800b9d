--- The answers of a name server (RFC 1035, 4.1): the addresses of the names that it knows, and "no
-- such name" for others.

local HEADER = 12 -- bytes of a message before its question
local KINDS = { [1] = "A", [28] = "AAAA" }

local dns_answer = {}

-- Returns the name and the type that are asked for, and where the question ends.
local function question_of(message)
  local labels, at = {}, HEADER + 1
  while message:byte(at) > 0 do
    labels[#labels + 1] = message:sub(at + 1, at + message:byte(at))
    at = at + 1 + message:byte(at)
  end
  return table.concat(labels, "."):lower(), KINDS[message:byte(at + 2)], at + 4
end

-- Returns a record that refers to the name in the question.
local function record(kind, bytes)
  return "\xC0\x0C\0" .. string.char(kind == "A" and 1 or 28) .. "\0\1\0\0\0\1\0"
    .. string.char(#bytes) .. bytes
end

--- The address 127.0.0.1 in four bytes.
function dns_answer.bytes(address)
  return (address:gsub("(%d+)%.?", function(n) return string.char(tonumber(n)) end))
end

--- Answers a message.
-- @tparam string message of a client
-- @tparam table names by name: `A` and `AAAA`, lists of addresses in bytes
-- @treturn string
function dns_answer.to(message, names)
  local name, kind, last = question_of(message)
  local known = names[name]
  local found = known and known[kind]
  local records = {}
  for i, bytes in ipairs(found or {}) do records[i] = record(kind, bytes) end
  -- the id, flags for success or "no such name", the question
  return message:sub(1, 2) .. (known and "\x81\x80" or "\x81\x83") .. "\0\1\0"
    .. string.char(#records) .. "\0\0\0\0" .. message:sub(HEADER + 1, last) .. table.concat(records)
end

--- A program that answers questions for IPv4 addresses on UDP, and reports that other names do not
-- exist. It prints "ready".
-- @string ip where it listens
-- @number port
-- @string path a file that is read for each question: the seconds until the answer, or "never", and
-- then lines of a name and its address
function dns_answer.serve(ip, port, path)
  local scratch, uv = require "spec.support.scratch", require "luv"
  local socket = uv.new_udp()
  assert(socket:bind(ip, port))
  socket:recv_start(function(err, message, from)
    assert(not err, err)
    local delay, rest = scratch.read(path):match "^(%S+)(.*)$"
    if not message or delay == "never" then return end
    local names = {}
    for name, address in rest:gmatch "(%S+) (%S+)" do
      names[name] = { A = { dns_answer.bytes(address) } }
    end
    local timer = uv.new_timer()
    timer:start(math.floor(delay * 1000), 0, function()
      timer:close()
      socket:send(dns_answer.to(message, names), from.ip, from.port, function() end)
    end)
  end)
  io.stdout:write "ready\n"
  io.stdout:flush()
  uv.run()
end

return dns_answer
