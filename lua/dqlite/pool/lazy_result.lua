--- The result of a write that an optimistic transaction has not sent yet. Reading a field causes
-- a trial. Any other use must not go unnoticed, since the transaction then needs the lock:
--
-- * Until it is filled, the table has one key, which cjson and most other code raise an error for.
-- * Where `pairs` ignores `__pairs`, the function gets a proxy, which `pairs` refuses.
-- @module dqlite.pool.lazy_result

local newproxy = require "dqlite.util.platform".newproxy

local getmetatable, next, pairs, rawset = getmetatable, next, pairs, rawset
local select, setmetatable, type = select, setmetatable, type
local getupvalue, setupvalue = debug.getupvalue, debug.setupvalue
local getfenv, setfenv = rawget(debug, "getfenv"), rawget(debug, "setfenv")

local MAX_DEPTH, MAX_KEPT_FIELDS = 8, 16 -- of the search for proxies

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

local prototype = newproxy and pairs(setmetatable({}, { __pairs = type })) ~= "table"
  and newproxy(true)
local Proxy = prototype and getmetatable(prototype)
if Proxy then
  function Proxy:__index(field) return getfenv(self)[field] end
  function Proxy:__newindex(field, value) getfenv(self)[field] = value end
end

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

local function unwrap(value, depth, max_fields, seen)
  if type(value) == "userdata" and getmetatable(value) == Proxy then return getfenv(value) end
  if type(value) ~= "table" or depth == 0 or seen and seen[value] then return value end
  if seen then seen[value] = true end
  for key, field in next, value do
    local plain = unwrap(field, depth - 1, max_fields, seen)
    if type(field) == "userdata" then rawset(value, key, plain) end
    max_fields = max_fields - 1
    if max_fields == 0 then break end
  end
  return value
end

-- The library's wrappers have the application's function in their upvalue `fn`.
local function unwrap_upvalues(fn, i, depth)
  local name, value = getupvalue(fn, i)
  if not name or depth == 0 then return end
  if name == "fn" and type(value) == "function" then unwrap_upvalues(value, 1, depth - 1) end
  local plain = unwrap(value, 1, MAX_KEPT_FIELDS)
  if type(value) == "userdata" then setupvalue(fn, i, plain) end
  return unwrap_upvalues(fn, i + 1, depth)
end

local function unwrap_all(value, ...)
  value = unwrap(value, MAX_DEPTH, -1, type(value) == "table" and {})
  if select("#", ...) == 0 then return value end
  return value, unwrap_all(...)
end

--- Replaces the proxies among the values that a function has returned or stored in its upvalues.
---@param fn function|false false if it has made no write
---@return any ... the values, of which there must be at least one
function lazy.unwrap(fn, ...)
  if not (Proxy and fn) then return ... end
  unwrap_upvalues(fn, 1, MAX_DEPTH)
  return unwrap_all(...)
end

return lazy
