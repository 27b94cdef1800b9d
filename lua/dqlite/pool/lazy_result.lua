--- The result of a write that an optimistic transaction has not sent yet. Reading a field causes
-- a trial. Any other use must not go unnoticed, since the transaction then needs the lock:
--
-- * Until it is filled, the table has one key, which cjson and most other code raise an error for.
-- * Where `pairs` ignores `__pairs`, the function gets a proxy, which `pairs` refuses.
-- @module dqlite.pool.lazy_result

local newproxy = require "dqlite.util.platform".newproxy

local getmetatable, next, pairs, rawset = getmetatable, next, pairs, rawset
local select, setmetatable, tostring, type = select, setmetatable, tostring, type
local getupvalue, setupvalue = rawget(debug, "getupvalue"), rawget(debug, "setupvalue")
local getfenv, setfenv = rawget(debug, "getfenv"), rawget(debug, "setfenv")

-- The search for proxies looks at this many fields of each value, and this many nested wrappers.
local MAX_RETURNED_FIELDS, MAX_KEPT_FIELDS, MAX_WRAPPERS = 10000, 200, 8

---@class dqlite.pool.lazy_result
local lazy = {}

local Lazy = {}

--- The key is the function's connection, whose metatable has `observe` and `give_up`.
function Lazy:__index(field)
  local tx, position = next(self)
  return getmetatable(tx).observe(tx, position, field)
end

function Lazy:__pairs()
  getmetatable(next(self)).give_up((next(self)))
end

Lazy.__newindex, Lazy.__len, Lazy.__tostring = Lazy.__pairs, Lazy.__pairs, Lazy.__pairs

local has_pairs = pairs(setmetatable({}, { __pairs = type })) == "table"
local prototype = not has_pairs and getupvalue and setupvalue and getfenv and setfenv and newproxy
  and newproxy(true)
local Proxy = prototype and getmetatable(prototype)
if Proxy then
  function Proxy:__index(field) return getfenv(self)[field] end
  function Proxy:__newindex(field, value) getfenv(self)[field] = value end
  function Proxy:__tostring() return tostring(getfenv(self)) end
end

--- False if the host has removed what proxies need.
lazy.is_possible = has_pairs or Proxy

--- Returns the table, and what the function gets.
---@param tx table
---@param position integer
---@return table, table|userdata
function lazy.new(tx, position)
  local result = setmetatable({ [tx] = position }, Lazy)
  return result, Proxy and setfenv(newproxy(prototype), result) or result
end

--- Makes it a plain table.
---@param result table
---@param answer table?
function lazy.fill(result, answer)
  setmetatable(result, nil)[next(result)] = nil
  if not answer then return end
  result.rows_affected = answer.rows_affected
  if answer.last_insert_id then result.last_insert_id = answer.last_insert_id end
end

local function is_proxy(value)
  return type(value) == "userdata" and getmetatable(value) == Proxy
end

-- The search is breadth-first, so cycles and large tables do not hide what is near.
local function unwrap(value, fields_left)
  if type(value) ~= "table" then return is_proxy(value) and getfenv(value) or value end
  local tables, i = { value }, 1
  while tables[i] do
    for key, field in next, tables[i] do
      if type(field) == "table" then tables[#tables + 1] = field end
      if is_proxy(field) then rawset(tables[i], key, getfenv(field)) end
      fields_left = fields_left - 1
      if fields_left == 0 then return value end
    end
    i = i + 1
  end
  return value
end

-- The library's wrappers have the application's function in their upvalue `fn`.
local function unwrap_upvalues(fn, i, depth)
  local name, value = getupvalue(fn, i)
  if not name or depth == 0 then return end
  if name == "fn" and type(value) == "function" then unwrap_upvalues(value, 1, depth - 1) end
  local plain = unwrap(value, MAX_KEPT_FIELDS)
  if is_proxy(value) then setupvalue(fn, i, plain) end
  return unwrap_upvalues(fn, i + 1, depth)
end

local function unwrap_all(value, ...)
  value = unwrap(value, MAX_RETURNED_FIELDS)
  if select("#", ...) == 0 then return value end
  return value, unwrap_all(...)
end

--- Replaces the proxies among the values that a function has returned or stored in its upvalues.
---@param fn function|false false if it has made no write
---@return any ... the values, of which there must be at least one
function lazy.unwrap(fn, ...)
  if not (Proxy and fn) then return ... end
  unwrap_upvalues(fn, 1, MAX_WRAPPERS)
  return unwrap_all(...)
end

return lazy
