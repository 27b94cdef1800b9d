--- Storage for [lua-resty-acme](https://github.com/fffonion/lua-resty-acme), which calls these
-- methods. They return errors as strings.
--
--    storage_adapter = "resty.dqlite.acme", storage_config = { pool = pool }
--
-- @module resty.dqlite.acme

local classes = require "dqlite.util.class"
local strict = require "dqlite.client.strict"

local getmetatable, ipairs, setmetatable = getmetatable, ipairs, setmetatable
local tostring, type = tostring, type

local Storage = {}
Storage.__name = "resty.dqlite.acme"

local acme = {}

local DICT = "dqlite.acme"

local function error_of(done, err)
  return not done and tostring(err) or nil
end

--- Creates a storage object. It sends nothing, so it can be called in any phase.
-- @tparam {pool=dqlite.pool|StrictPool} conf errors are returned even with a strict pool
-- @treturn Storage|nil
-- @treturn string|nil the error
function acme.new(conf)
  local pool = type(conf) == "table" and strict.unwrap(conf.pool)
  if getmetatable(pool) ~= "dqlite.pool" then
    return nil, "storage_config must be { pool = pool }, with a pool from dqlite.create_pool"
  end
  return setmetatable({
    dict = pool:dict(DICT),
    -- `set` is safe to retry: only the holder of a domain's lock writes its certificate.
    idempotent_dict = pool:dict(DICT, { idempotent = true }),
  }, Storage)
end

--- Sets the value of a key.
-- @tparam string key
-- @param value
-- @tparam[opt] number ttl seconds until it expires
-- @treturn string|nil the error
function Storage:set(key, value, ttl)
  return error_of(self.idempotent_dict:set(key, value, ttl))
end

--- Sets a key only if it does not exist. lua-resty-acme uses this to take its locks.
-- @tparam string key
-- @param value
-- @tparam[opt] number ttl seconds until it expires
-- @treturn string|nil "exists", or the error
function Storage:add(key, value, ttl)
  return error_of(self.dict:add(key, value, ttl))
end

--- Deletes a key. This is not retried after a lost response, since the retry could release another
-- server's lock.
-- @tparam string key
-- @treturn string|nil the error
function Storage:delete(key)
  return error_of(self.dict:delete(key))
end

--- Returns the value of a key.
-- @tparam string key
-- @return the value; nil if there is none
-- @treturn string|nil the error
function Storage:get(key)
  local value, err = self.dict:get(key)
  return value, err and tostring(err)
end

--- Returns the keys that start with a prefix.
-- @tparam[opt] string prefix
-- @treturn {string,...}|nil
-- @treturn string|nil the error
function Storage:list(prefix)
  local keys, err = self.dict:get_keys(0)
  if not keys then return nil, tostring(err) end
  local found = {}
  for _, key in ipairs(keys) do
    if not prefix or key:sub(1, #prefix) == prefix then found[#found + 1] = key end
  end
  return found
end

classes.lock(Storage)

return acme
