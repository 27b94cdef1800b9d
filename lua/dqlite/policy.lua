--- Policies for the `redirect` option, which decide whether an address supplied by a server may be
-- dialled.
-- @module dqlite.policy

--- Decides whether an address may be dialled: returns true, or false and optionally a reason.
-- @table Policy
-- @is fun(address:string):boolean,string?

local addresses = require "dqlite.util.address"
local check = require "dqlite.util.check"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local ip = require "dqlite.util.ip"
local node_list = require "dqlite.util.node_list"

local ipairs, pcall, rawget, type = ipairs, pcall, rawget, type

local policy = {}

local LOOPBACK, PRIVATE, NAME = "a loopback address", "a private address", "a name"
local SPECIAL = "a link-local, multicast, tunneled or reserved address"

-- Non-public IP ranges, grouped by address length in bytes (4 or 16). Each entry is { first, last,
-- kind }, where the bounds apply to the address's first 16 bits. The first match wins.
local RANGES = {
  [4] = { { 0, 0xff, SPECIAL }, { 0x0a00, 0x0aff, PRIVATE }, { 0x6440, 0x647f, PRIVATE },
    { 0x7f00, 0x7fff, LOOPBACK }, { 0xa9fe, 0xa9fe, SPECIAL }, { 0xac10, 0xac1f, PRIVATE },
    { 0xc0a8, 0xc0a8, PRIVATE }, { 0xe000, 0xffff, SPECIAL } },
  [16] = { { 0xfc00, 0xfdff, PRIVATE }, { 0, 0x1fff, SPECIAL }, { 0x2002, 0x2002, SPECIAL },
    { 0x4000, 0xffff, SPECIAL } },
}
local IPV6_LOOPBACK = ip.parse "::1"
local TEREDO_PREFIX = ip.parse("2001::"):sub(1, 4)

local function kind_of_ip(bytes)
  if bytes == IPV6_LOOPBACK then return LOOPBACK end
  if #bytes == 16 and bytes:sub(1, 4) == TEREDO_PREFIX then return SPECIAL end
  local word = bytes:byte(1) * 256 + bytes:byte(2)
  for _, range in ipairs(RANGES[#bytes]) do
    if word >= range[1] and word <= range[2] then return range[3] end
  end
end

local LOCAL_NAMES = " localhost.localdomain localhost4 localhost4.localdomain4 localhost6"
  .. " localhost6.localdomain6 ip6-localhost ip6-loopback "

-- Classifies a host name. Names such as 127.1, 0x7f.1 and 2130706433 are rejected, because a
-- resolver would read them as IP addresses.
local function kind_of_name(name)
  local last = name:match "[^.]*$"
  local is_irregular = last:find "^%d+$" or last:find "^0x%x*$" or name:find "[^0-9a-z._-]"
    or ("." .. name .. "."):find("..", 1, true)
  if is_irregular then return "neither a host name nor an IP address in standard notation" end
  local is_local = last == "localhost" or LOCAL_NAMES:find(" " .. name .. " ", 1, true)
  return is_local and LOOPBACK or NAME
end

-- Classifies an address. Returns nil for a public IP address, which is always allowed.
local function kind_of(address)
  local kind, host = core.parse_address(addresses.canonical(address))
  if kind ~= "tcp" then return LOOPBACK end
  local bytes = ip.parse(host)
  if bytes then return kind_of_ip(bytes) end
  return kind_of_name(host)
end

local SAFE = { private = check.flag, loopback = check.flag, names = check.flag }

--- Creates a policy that keeps servers from redirecting the client to sensitive addresses. It
-- refuses this machine (loopback, names like "localhost", Unix sockets); link-local, unspecified,
-- multicast and reserved addresses; IPv6 tunnels (6to4, Teredo, NAT64); and unusual spellings of
-- IP addresses. It does not resolve names, so use `names = false` if servers are not trusted.
-- @tparam[opt] SafeOptions opts which addresses may be dialled
-- @tparam[opt=true] bool opts.private 10/8, 172.16/12, 192.168/16, 100.64/10 and fc00::/7
-- @tparam[opt=false] bool opts.loopback this machine
-- @tparam[opt=true] bool opts.names other host names
-- @treturn Policy
function policy.safe(opts)
  opts = check.options(opts, SAFE)
  local allowed = { [LOOPBACK] = opts.loopback, [PRIVATE] = opts.private ~= false,
    [NAME] = opts.names ~= false }
  return function(address)
    local valid, problem = addresses.check(address)
    if not valid then return false, problem end
    local kind = kind_of(address)
    if not kind or allowed[kind] then return true end
    return false, "it is " .. kind
  end
end

-- ---- applying a policy ----

local EXPECTED = "a function or a list of addresses"

local function of_list(list)
  local count, problem = node_list.count(list)
  if not count then return nil, problem end
  local allowed = {}
  for i = 1, count do
    local address, reason = addresses.check(rawget(list, i))
    if not address then return nil, ("entry %d: %s"):format(i, reason) end
    allowed[addresses.canonical(address)] = true
  end
  return function(address)
    if allowed[addresses.canonical(address)] then return true end
    return false, "it is not in the list"
  end
end

--- Returns the policy for a value of the `redirect` option.
-- @param option a function, or a list of the addresses that are allowed
-- @treturn function|nil
-- @treturn string|nil what was expected, if the value is invalid
-- @local
function policy.of(option)
  if type(option) == "function" then return option end
  if type(option) ~= "table" then return nil, EXPECTED end
  local allows, problem = of_list(option)
  if not allows then return nil, ("%s (%s)"):format(EXPECTED, problem) end
  return allows
end

local function refusal(address, reason)
  local shown = errors.visible(address)
  local message = "the policy refuses " .. shown
  if reason ~= nil then
    message = message .. ": " .. errors.visible(errors.describe(reason))
  end
  return errors.new { kind = "policy", message = message, address = shown, fatal = true }
end

--- Applies a policy to an address. Only the result true allows it. If the policy raises or returns
-- anything else, the address is refused.
-- @tparam function fn
-- @tparam string address
-- @treturn boolean|nil true
-- @treturn dqlite.error|nil an error of kind "policy", fatal and not retryable; its `address` is
-- made safe to print, as it may come from a server
-- @local
function policy.ask(fn, address)
  local ok, allowed, reason = pcall(fn, address)
  if not ok then
    return nil, refusal(address, "it raised an error: " .. errors.describe(allowed))
  end
  if allowed == true then return true end
  if allowed and reason == nil then reason = "it returned a " .. type(allowed) .. ", not true" end
  return nil, refusal(address, reason)
end

return policy
