-- Validates the options of dqlite.node. Each option has a converter, which returns the value in the
-- form that node_core takes (decimal text for numbers), or nil and a description of valid values.

local check = require "dqlite.util.check"
local errors = require "dqlite.error"
local node_problem = require "dqlite.config.tls".node_problem
local numbers = require "dqlite.util.number"

local math, string, ipairs, pairs = math, string, ipairs, pairs
local table, tonumber, type = table, tonumber, type

local UINT32_MAX = 4294967295
local INT_MAX = 2147483647
local UINT64_MAX = "18446744073709551615"
local EXACT_MAX = 9007199254740992 -- 2^53

local STRATEGIES = { static = "0", dynamic = "1" }
local ROLES = { voter = "0", standby = "1", spare = "2" }

local options = {}

-- ---- values ----

-- Returns a whole number as decimal text. Integers of Lua 5.3 and later are exact at any size.
local function whole(value)
  if type(value) ~= "number" then return nil end
  if math.type and math.type(value) == "integer" then
    return string.format("%d", value)
  end
  if value % 1 ~= 0 or value > EXACT_MAX or value < -EXACT_MAX then
    return nil
  end
  return string.format("%.0f", value)
end

-- Returns the digits of a number that fits 64 bits, without leading zeros; nil for anything else.
local function uint64(value)
  local text = type(value) == "string" and value or whole(value)
  local digits = text and text:match "^0*(%d+)$"
  if not digits or #digits > #UINT64_MAX then return nil end
  if #digits == #UINT64_MAX and digits > UINT64_MAX then return nil end
  return digits
end

local function failure_domain(value)
  local digits = uint64(value)
  if digits then return digits end
  return nil, "a whole number below 2^64 (as a decimal string if above 2^53)"
end

local function id(value)
  local digits = uint64(value)
  if digits and digits ~= "0" then return digits end
  return nil, "a positive whole number below 2^64 (as a decimal string if above 2^53)"
end

local function integer(low, high)
  local expected = string.format("a whole number from %d to %.0f", low, high)
  return function(value)
    local text = whole(value)
    if not text or value < low or value > high then return nil, expected end
    return text
  end
end

-- Converts seconds to whole milliseconds, which libdqlite uses.
local function milliseconds(low, high)
  local expected = ("a number of seconds from %s to %d"):format(numbers.format("%g", low), high)
  return function(value)
    if type(value) ~= "number" or not (value >= low and value <= high) then
      return nil, expected
    end
    return string.format("%.0f", value * 1000)
  end
end

local function boolean(value)
  if type(value) ~= "boolean" then return nil, "a boolean" end
  return value and "1" or "0"
end

local function text(value)
  if type(value) ~= "string" then return nil, "a string" end
  return value
end

local function block_size(value)
  for exponent = 9, 18 do
    if value == 2 ^ exponent then return whole(value) end
  end
  return nil, "a power of two from 512 to 262144 (bytes)"
end

local function memory_limit(value)
  return whole(value), check.memory_limit(value)
end

local function paths(value)
  local expected = check.paths(value)
  return not expected and value[1] and table.concat(value, ":") or nil, expected
end

local function strategy(value)
  if STRATEGIES[value] then return STRATEGIES[value] end
  return nil, "'static' or 'dynamic'"
end

local function role(value)
  if ROLES[value] then return ROLES[value] end
  return nil, "'voter', 'standby' or 'spare'"
end

local function tls(value)
  local expected, problem = node_problem(value)
  return not (expected or problem) and value or nil, expected, problem
end

-- ---- tables of options ----

local function shown(value)
  if type(value) == "number" then return numbers.tostring(value) end
  if type(value) == "string" then return string.format("%q", value:sub(1, 40)) end
  return type(value)
end

-- Runs each option in `values` through its converter, and returns the converted table. Raises if an
-- option is invalid or unknown.
local function convert(where, values, converters)
  local converted, known = {}, {}
  for name, each in pairs(converters) do
    known[name] = function(value)
      local good, expected, problem = each(value)
      converted[name] = good
      return expected and ("%s, got %s"):format(expected, shown(value)), problem
    end
  end
  local problem = check.problem(values, known)
  if problem then errors.misuse(where .. ": " .. problem) end
  return converted
end

local function require_all(where, checked, names)
  for _, name in ipairs(names) do
    if checked[name] == nil then
      errors.misuse(string.format("%s: option '%s' is missing", where, name))
    end
  end
end

local SNAPSHOT = {
  threshold = integer(1, UINT32_MAX),
  trailing = integer(4, UINT32_MAX),
  strategy = strategy,
}

-- The defaults and the rule trailing >= threshold are those of libdqlite's src/server.c.
local function snapshot(value)
  local where = "dqlite.node.new: option 'snapshot'"
  local checked = convert(where, value, SNAPSHOT)
  checked.threshold = checked.threshold or "1024"
  checked.trailing = checked.trailing or "8192"
  if tonumber(checked.trailing) < tonumber(checked.threshold) then
    errors.misuse(where .. ": trailing must be at least threshold")
  end
  return checked
end

local MEMBER = { id = id, address = text, role = role }

local function members(value)
  if type(value) ~= "table" or #value == 0 then
    return nil, "a list of members"
  end
  check.list(value, "dqlite.node.recover: members")
  local checked = {}
  for i, member in ipairs(value) do
    local where = string.format("dqlite.node.recover: members[%d]", i)
    checked[i] = convert(where, member, MEMBER)
    require_all(where, checked[i], { "id", "address" })
    checked[i].role = checked[i].role or ROLES.voter
  end
  return checked
end

local NEW = {
  id = id,
  address = text,
  bind_address = text,
  dir = text,
  latency = milliseconds(0.001, 3600),
  failure_domain = failure_domain,
  snapshot = snapshot,
  snapshot_compression = boolean,
  block_size = block_size,
  target_voters = integer(1, INT_MAX),
  target_standbys = integer(0, INT_MAX),
  role_management = boolean,
  auto_recovery = boolean,
  busy_timeout = milliseconds(0, 4294967),
  statement_timeout = milliseconds(0, 4294967),
  transaction_size = integer(0, INT_MAX),
  idle_in_transaction_timeout = milliseconds(0, 4294967),
  max_wal_size = integer(0, 1e15),
  memory_limit = memory_limit,
  extensions = paths,
  tls = tls,
  insecure = boolean,
}

local RECOVER = { id = id, address = text, dir = text, members = members }

options.VOTER = ROLES.voter

function options.check_new(values)
  local where = "dqlite.node.new"
  local checked = convert(where, values, NEW)
  require_all(where, checked, { "address", "dir" })
  return checked
end

function options.check_recover(values)
  local where = "dqlite.node.recover"
  local checked = convert(where, values, RECOVER)
  require_all(where, checked, { "id", "address", "dir", "members" })
  return checked
end

return options
