--- The id, role and address of a node. Ids use all 64 bits, so they are decimal strings on every
-- Lua.
-- @module dqlite.util.address

local core = require "dqlite.core"
local errors = require "dqlite.error"
local ip = require "dqlite.util.ip"

local math, rawget, require, tostring, type = math, rawget, require, tostring, type

local addresses = {}

local LARGEST = "18446744073709551615" -- 2^64 - 1
local EXACT = 2 ^ 53

local accepted = 0 / 0 -- the last valid address; at first NaN, which equals nothing

local ROLES = { voter = "voter", standby = "standby", ["stand-by"] = "standby", spare = "spare" }

-- Returns the digits of LuaJIT's 64-bit integers. Other types may have a __tostring of the program.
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
  if value % 1 ~= 0 or value < 0 or value > EXACT then return nil end
  return ("%.0f"):format(value)
end

--- Reads an id.
-- @param value a decimal string without sign or leading zeros, a whole number (a float up to 2^53),
-- or an int64_t or uint64_t of LuaJIT
-- @treturn string|nil decimal digits
-- @treturn string|nil what is wrong with it
function addresses.id(value)
  local digits = digits_of(value)
  if not digits or not digits:find "^%d+$" or digits:find "^0%d" then
    return nil, "an id is a whole number from 0 to 2^64 - 1, or such a number as a string"
  end
  if #digits > #LARGEST or #digits == #LARGEST and digits > LARGEST then
    return nil, "an id is less than 2^64"
  end
  return digits
end

--- Reads a role.
-- @param value "voter", "standby" (or "stand-by") or "spare"
-- @treturn string|nil one of the first three
-- @treturn string|nil what is wrong with it
function addresses.role(value)
  if type(value) == "string" and ROLES[value] then return ROLES[value] end
  return nil, 'a role is "voter", "standby" or "spare"'
end

--- Reads an address that can be dialled.
-- @param value "host:port", "[::1]:9001", "/path/to/socket" or "@abstract": at most
-- 256 bytes without blanks and control characters
-- @treturn string|nil the same
-- @treturn string|nil what is wrong with it
function addresses.check(value)
  if value == accepted then return value end
  if type(value) ~= "string" then return nil, "an address is a string, not a " .. type(value) end
  local kind, reason, port = core.parse_address(value)
  if not kind then return nil, reason end
  if port == 0 then return nil, "the port is 0" end
  accepted = value
  return value
end

--- Returns what is wrong with an address under which other nodes should know a node.
-- @tparam string address that can be dialled
-- @treturn string|nil nil if nothing is wrong
function addresses.unreachable(address)
  if address:find "^0%.0%.0%.0:" or address:find "^%[::%]:" then
    return "no other machine can reach 0.0.0.0 or [::], which are for `bind_address`: give the"
      .. " address that the others use"
  end
end

--- Returns the error for an address that cannot be dialled.
-- @param value as the user has given it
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
  local bytes, zone = ip.parse(host)
  if not bytes then return host:lower() end
  if zone then return ip.format(bytes) .. "%" .. zone end
  if #bytes == 16 and ip.begins(bytes, ip.MAPPED) then bytes = ip.last(bytes) end
  return ip.format(bytes)
end

--- Returns an address in a form that can be compared: names in lower case without a final dot, and
-- one spelling for numbers and ports. Two names of one host stay different.
-- @tparam string address
-- @treturn string the same text, if it is a socket's path or no address
function addresses.canonical(address)
  local kind, host, port = core.parse_address(address)
  if kind ~= "tcp" then return address end
  host = canonical_host(host)
  return (host:find(":", 1, true) and "[%s]:%d" or "%s:%d"):format(host, port)
end

--- Has an address a host name?
-- @tparam string address
-- @treturn boolean
function addresses.is_name(address)
  return address:find "^[^%[@/:]*%a" ~= nil
end

--- Are two addresses the same?
-- @tparam string a
-- @tparam string b
-- @treturn boolean
function addresses.same(a, b)
  return a == b or addresses.canonical(a) == addresses.canonical(b)
end

local function read_table(value)
  local id, address, role = rawget(value, "id"), rawget(value, "address"), rawget(value, "role")
  if address == nil then return nil, "the address is missing" end
  local valid, wrong = addresses.check(address)
  local read, wrong_id, wrong_role = { address = valid }, nil, nil
  if id ~= nil then read.id, wrong_id = addresses.id(id) end
  if role ~= nil then read.role, wrong_role = addresses.role(role) end
  wrong = wrong or wrong_id or wrong_role
  if wrong then return nil, wrong end
  return read
end

--- Reads a node, in the form that stores use. Calls no metamethods.
-- @param value an address, or a table of `address`, `id` and `role`, of which the last two may be
-- missing; other fields are ignored
-- @treturn table|nil a new table: id (or nil), address, role (or nil)
-- @treturn string|nil what is wrong with it
function addresses.read(value)
  if type(value) == "string" then
    local address, wrong = addresses.check(value)
    if not address then return nil, wrong end
    return { address = address }
  end
  if type(value) ~= "table" then
    return nil, "a node is an address or a table, not a " .. type(value)
  end
  return read_table(value)
end

return addresses
