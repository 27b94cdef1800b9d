--- Parses IP addresses. Only the standard notations are accepted: four decimal numbers without
-- leading zeros, or IPv6 as in RFC 4291.
-- @module dqlite.util.ip

local core = require "dqlite.core"

local ip = {}

--- Parses an IP address.
-- @tparam string host without brackets; an IPv6 address may have a zone, as in "fe80::1%eth0"
-- @treturn string|nil its 4 or 16 bytes; nil if it is not a numeric address
-- @treturn string|nil its canonical text (RFC 5952), including the zone
function ip.parse(host)
  local address, zone = host:match "^([^%%]*)(%%.+)$"
  local bytes, text = core.parse_ip(address or host)
  if not bytes or zone and #bytes == 4 then return nil end
  return bytes, text .. (zone or "")
end

return ip
