--- Validates and compares the id, role and address of a node. Ids use all 64 bits, so they are
-- decimal strings in every Lua version.
-- @module dqlite.util.address

local core = require "dqlite.core"
local errors = require "dqlite.error"
local ip = require "dqlite.util.ip"

local math, rawget, require, tostring, type = math, rawget, require, tostring, type

local addresses = {}

local MAX_ID = "18446744073709551615" -- 2^64 - 1
local MAX_EXACT_FLOAT = 2 ^ 53

-- The last address that passed `check`, to skip parsing it again. Starts as NaN, which equals
-- nothing.
local last_valid = 0 / 0

local ROLES = { voter = "voter", standby = "standby", ["stand-by"] = "standby", spare = "spare" }

-- Returns the digits of a LuaJIT 64-bit integer. Other cdata is rejected, because it could have an
-- arbitrary __tostring.
local function digits_of_cdata(value)
  local ffi = require "ffi"
  if not ffi.istype("int64_t", value) and not ffi.istype("uint64_t", value) then return nil end
  return (tostring(value):gsub("U?LL$", ""))
end

-- Returns the decimal digits of a number, or of an int64_t or uint64_t of LuaJIT.
local function digits_of(value)
  local kind = type(value)
  if kind == "string" then return value end
  if kind == "cdata" then return digits_of_cdata(value) end
  if kind ~= "number" then return nil end
  if math.type and math.type(value) == "integer" then return tostring(value) end
  if value % 1 ~= 0 or value < 0 or value > MAX_EXACT_FLOAT then return nil end
  return ("%.0f"):format(value)
end

--- Validates a node id.
-- @param value a decimal string without sign or leading zeros, a whole number (a float up to 2^53),
-- or an int64_t or uint64_t of LuaJIT
-- @treturn string|nil decimal digits
-- @treturn string|nil the error message
function addresses.id(value)
  local digits = digits_of(value)
  if not digits or not digits:find "^%d+$" or digits:find "^0%d" then
    return nil, "an id must be a whole number from 0 to 2^64 - 1, or such a number as a string"
  end
  if #digits > #MAX_ID or #digits == #MAX_ID and digits > MAX_ID then
    return nil, "an id must be less than 2^64"
  end
  return digits
end

--- Validates a role.
-- @param value "voter", "standby" (or "stand-by") or "spare"
-- @treturn string|nil "voter", "standby" or "spare"
-- @treturn string|nil the error message
function addresses.role(value)
  if type(value) == "string" and ROLES[value] then return ROLES[value] end
  return nil, 'a role must be "voter", "standby" or "spare"'
end

--- Validates an address to be dialled.
-- @param value "host:port", "[::1]:9001", "/path/to/socket" or "@abstract": at most
-- 256 bytes, without whitespace or control characters
-- @treturn string|nil the address, unchanged
-- @treturn string|nil the error message
function addresses.check(value)
  if value == last_valid then return value end
  if type(value) ~= "string" then
    return nil, "an address must be a string, not a " .. type(value)
  end
  local kind, reason, port = core.parse_address(value)
  if not kind then return nil, reason end
  if port == 0 then return nil, "the port is 0" end
  last_valid = value
  return value
end

--- Checks that other machines could reach a node under this advertised address.
-- @tparam string address a valid address
-- @treturn string|nil the error message; nil if the address is fine
function addresses.unreachable(address)
  if address:find "^0%.0%.0%.0:" or address:find "^%[::%]:" then
    return "no other machine can reach 0.0.0.0 or [::], which are for `bind_address`: give the"
      .. " address that the others use"
  end
end

--- Returns the error for an address that cannot be dialled.
-- @param value the address as given by the user
-- @treturn table|nil an error of kind "value"; nil if the address is valid
function addresses.refusal(value)
  local valid, reason = addresses.check(value)
  if valid then return nil end
  return errors.new {
    kind = "value",
    message = ("'%s': %s"):format(errors.visible(tostring(value)), reason),
  }
end

local function canonical_host(host)
  host = host:gsub("(.)%.$", "%1")
  local _, text = ip.parse(host)
  if not text then return host:lower() end
  return text:match "^::ffff:(%d+%.[%d.]+)$" or text -- an IPv4-mapped address equals that address
end

--- Normalizes an address for comparison: host names in lower case without a trailing dot, and one
-- spelling for IP addresses and ports. Host names are not resolved.
-- @tparam string address
-- @treturn string the argument itself if it is a Unix socket or is malformed
function addresses.canonical(address)
  local kind, host, port = core.parse_address(address)
  if kind ~= "tcp" then return address end
  host = canonical_host(host)
  return (host:find(":", 1, true) and "[%s]:%d" or "%s:%d"):format(host, port)
end

--- Returns true if the address has a host name rather than an IP address or a socket path.
-- @tparam string address
-- @treturn boolean
function addresses.is_name(address)
  return address:find "^[^%[@/:]*%a" ~= nil
end

--- Returns true if two addresses are equal after normalization.
-- @tparam string a
-- @tparam string b
-- @treturn boolean
function addresses.same(a, b)
  return a == b or addresses.canonical(a) == addresses.canonical(b)
end

local function read_table(value)
  local id, address, role = rawget(value, "id"), rawget(value, "address"), rawget(value, "role")
  if address == nil then return nil, "the address is missing" end
  local valid, problem = addresses.check(address)
  local read, id_problem, role_problem = { address = valid }, nil, nil
  if id ~= nil then read.id, id_problem = addresses.id(id) end
  if role ~= nil then read.role, role_problem = addresses.role(role) end
  problem = problem or id_problem or role_problem
  if problem then return nil, problem end
  return read
end

--- Validates one entry of a list of nodes. Calls no metamethods.
-- @param value an address, or a table with `address` and optionally `id` and `role`; other fields
-- are ignored
-- @treturn table|nil a new table: id (or nil), address, role (or nil)
-- @treturn string|nil the error message
function addresses.read(value)
  if type(value) == "string" then
    local address, problem = addresses.check(value)
    if not address then return nil, problem end
    return { address = address }
  end
  if type(value) ~= "table" then
    return nil, "a node must be an address or a table, not a " .. type(value)
  end
  return read_table(value)
end

return addresses
