--- Resolves a host name and connects to its addresses in turn. Used by every loop except nginx's.
-- @module dqlite.loop.dial

local core = require "dqlite.core"
local errors = require "dqlite.error"

local math, table, ipairs = math, table, ipairs

-- How long to wait for DNS when the addresses from an earlier lookup are available as a fallback.
local REFRESH_TIMEOUT_SECONDS = 0.2

local last_numeric -- the last address that needed no lookup; saves parsing it again

local function is_numeric(host)
  return host:find(":", 1, true) or host:find "^[%d.]+$"
end

local function with_port(ip, port)
  return (ip:find(":", 1, true) and "[%s]:%d" or "%s:%d"):format(ip, port)
end

-- Error kinds after which the host's remaining IP addresses are not tried: the caller cannot wait
-- here ("misuse"), or the attempt was cancelled ("closed").
local STOPS_DIALING = { misuse = true, closed = true }

-- Tries each IP address of a host in turn, giving each an equal share of the remaining time.
local function dial_any(ips, port, deadline, connect_to, on_stream)
  local reasons, kind = {}, nil
  for i, ip in ipairs(ips) do
    local now = core.now()
    local share = (deadline - now) / (#ips - i + 1)
    local stream, problem, reason = connect_to(with_port(ip, port), now + share, on_stream)
    if stream or STOPS_DIALING[problem] then return stream, problem, reason end
    kind = problem
    reasons[i] = #ips > 1 and ip .. ": " .. reason or reason
  end
  return nil, kind, table.concat(reasons, "; ")
end

-- Resolves a host name. If DNS fails or is slow, falls back on the addresses of the last lookup.
local function resolve(host, deadline, lookup)
  local now, cached = core.now(), core.cached_addresses(host)
  if cached then deadline = now + math.min(REFRESH_TIMEOUT_SECONDS, (deadline - now) / 2) end
  local ips, kind, reason = lookup(host, deadline)
  if ips or STOPS_DIALING[kind] then return ips, kind, reason end
  reason = "its name was not found" .. (kind == "timeout" and " in time" or ": " .. reason)
  return cached or core.cached_addresses(host), kind, reason
end

--- Connects to an address. Each address of a host name is tried.
-- @tparam string address as in dqlite.connect
-- @tparam function lookup `(name, deadline)` returns a list of numeric addresses, or nil, an error
-- kind and a reason
-- @tparam function connect_to `(numeric address, deadline, on_stream)` returns a stream, or nil, an
-- error kind and a reason
-- @tparam[opt] function on_stream receives the stream while it is still connecting, so that the
-- caller can close it to cancel the attempt
-- @return a stream, or nil, an error kind, a reason and perhaps a cause (see dqlite.error)
return function(address, deadline, lookup, connect_to, on_stream)
  if address == last_numeric then return connect_to(address, deadline, on_stream) end
  local kind, host, port = core.parse_address(address)
  if not kind then return nil, "value", host end
  if kind ~= "tcp" or is_numeric(host) then
    last_numeric = address
    return connect_to(address, deadline, on_stream)
  end
  local ips, problem, reason = resolve(host, deadline, lookup)
  if STOPS_DIALING[problem] then return nil, problem, reason end
  if not ips then return nil, problem, errors.caused_by("unresolved", reason) end
  if not ips[1] then return nil, "connect", "the name has no address" end
  return dial_any(ips, port, deadline, connect_to, on_stream)
end
