-- Validates the addresses that a node advertises and listens on. The functions return nil and an
-- error for an unusable address.

local core = require "dqlite.core"
local errors = require "dqlite.error"
local ip = require "dqlite.util.ip"
local library = require "dqlite.node.library"
local addresses = require "dqlite.util.address"

local os, string, tonumber = os, string, tonumber

local address = {}

local function refused(message, text)
  return nil, errors.new { kind = "value", message = message, address = text }
end

local function is_ipv6(host)
  return host:find(":", 1, true) ~= nil
end

local function is_ipv4(host)
  if not host:find "^%d+%.%d+%.%d+%.%d+$" then return false end
  for part in host:gmatch "%d+" do
    if #part > 3 or tonumber(part) > 255 then return false end
  end
  return true
end

-- True if a host looks like an IPv4 address but is not a valid one.
local function is_mistyped(host)
  if is_ipv4(host) or is_ipv6(host) then return false end
  return ("." .. host):find "%.%d+%.?$" or host:find "^%d+%.%d+%.%d+%.[^.]*$"
end

-- Normalizes a host name, since addresses are compared as strings.
local function canonical(host)
  if is_ipv4(host) or is_ipv6(host) then return host end
  return (host:lower():gsub("(.)%.$", "%1"))
end

-- Formats "host:port", with an IPv6 host in brackets. The port is always included, since libdqlite
-- would default to 8080.
local function join(host, port)
  if is_ipv6(host) then host = "[" .. host .. "]" end
  return string.format("%s:%d", host, port)
end

--- Parses an address that clients can connect to: an IP address or host name and a port, or
-- "@name".
-- @treturn string|nil the kind, "tcp" or "abstract"
-- @treturn string the host
-- @treturn number the port
function address.parse(text)
  local kind, host, port = core.parse_address(text)
  if not kind then
    return refused(host, text)
  elseif kind == "unix" then
    return refused("libdqlite can only listen on TCP and abstract sockets (@name)", text)
  elseif kind == "tcp" and is_ipv6(host) and not library.features.ipv6 then
    return nil, library.unsupported "ipv6"
  elseif kind == "tcp" and is_mistyped(host) then
    return refused("an IPv4 address must consist of four numbers from 0 to 255", text)
  end
  return kind, kind == "tcp" and canonical(host) or host, port
end

--- Validates the address of a member, which other machines must reach. Returns its canonical form.
function address.of_member(text)
  local problem = addresses.unreachable(text)
  if problem then return refused(problem, text) end
  local kind, host, port = address.parse(text)
  if not kind then return nil, host end
  if kind == "abstract" then
    return refused("other machines cannot reach this address: use `bind_address` to listen on it",
      text)
  end
  if port == 0 then return refused("a fixed port is needed here, not 0", text) end
  return join(host, port)
end

-- Returns the host to listen on for an advertised host. A name gets the wildcard address, since it
-- may resolve differently later, or to a loopback address on this machine (127.0.1.1 on Debian).
local function host_to_bind(host)
  if is_ipv4(host) or is_ipv6(host) then return host end
  if host == "localhost" then return "127.0.0.1" end
  -- Unless bindv6only is set, a socket on :: also accepts IPv4.
  local is_dual_stack = core.read_file("/proc/sys/net/ipv6/bindv6only", 8) == "0\n"
  return is_dual_stack and library.features.ipv6 and core.unused_port "::" and "::" or "0.0.0.0"
end

local function resolve_bind(text)
  if text == "@" then return text end -- libdqlite picks a free abstract socket name
  local kind, host, port = address.parse(text)
  if not kind then return nil, host end
  if kind == "abstract" then return text end
  if port == 0 then return refused("bind_address needs a port", text) end
  if host_to_bind(host) ~= host then
    return refused("bind_address must be a numeric address, such as 0.0.0.0 for all interfaces",
      text)
  end
  return join(host, port)
end

--- Returns the address to advertise and the one to listen on, in libdqlite's form. Without `bind`,
-- a node with a name listens on all addresses, and port 0 is replaced by a port that is free now.
function address.resolve(text, bind)
  local problem = addresses.unreachable(text)
  if problem then return refused(problem, text) end
  local kind, host, port = address.parse(text)
  if not kind then return nil, host end
  if bind then
    if port == 0 then return refused("a fixed port is needed here, not 0", text) end
    local bound, err = resolve_bind(bind)
    if not bound then return nil, err end
    return kind == "tcp" and join(host, port) or text, bound
  end
  if kind == "abstract" then return text, text end
  local own = host_to_bind(host)
  if port == 0 then
    local free, message = core.unused_port(own)
    if not free then
      return nil, errors.new { kind = "connect", message = message, address = text }
    end
    port = free
  end
  return join(host, port), join(own, port)
end

local EXPOSED = "without TLS, anyone who can reach %s could read and change everything. Set up TLS"
  .. " on all nodes (see `luadqlite certificates --help`) or, if you trust the whole network, set"
  .. " DQLITE_INSECURE=1 (or pass --insecure, or `insecure = true` in Lua). A node on 127.0.0.1"
  .. " needs neither"

local function is_loopback(host)
  if is_ipv4(host) then return host:find "^127%." end
  local _, text = ip.parse(host:match "^[^%%]*") -- without a zone
  return text and (text == "::1" or text:find "^::ffff:127%.")
end

--- Returns true if other machines can connect to an address from `resolve`.
function address.is_exposed(text)
  local kind, host = core.parse_address(text)
  return not (text == "@" or kind == "abstract" or is_loopback(host_to_bind(host)))
end

--- Refuses to listen without TLS where other machines can connect, unless the user has allowed it.
-- @tparam string bind from `resolve`
-- @tparam table opts the user's options, of which `tls` and `insecure` matter
function address.check_exposure(bind, opts)
  if opts.tls or opts.insecure or os.getenv "DQLITE_INSECURE" == "1" then return true end
  if not address.is_exposed(bind) then return true end
  return refused(EXPOSED:format(bind))
end

--- Returns a numeric address at which this machine reaches its own node: `bind`, with a wildcard
-- host replaced by 127.0.0.1.
-- @tparam string bind what the node listens on
function address.on_this_machine(bind)
  return (bind:gsub("^%[::%]", "127.0.0.1"):gsub("^0%.0%.0%.0", "127.0.0.1"))
end

return address
