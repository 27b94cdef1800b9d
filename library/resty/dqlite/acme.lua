---@meta resty.dqlite.acme

---Storage for lua-resty-acme.
---@class resty.dqlite.acme
local acme = {}

---Makes a storage. It sends nothing.
---@param conf { pool: dqlite.Pool }
---@return resty.dqlite.acme.Storage? storage
---@return string err
function acme.new(conf) end

---The certificates, challenges and locks in a database.
---@class resty.dqlite.acme.Storage
local Storage = {}

---Sets the value of a key.
---@async
---@param key string
---@param value any
---@param ttl? number
---@return string? err
function Storage:set(key, value, ttl) end

---Sets the value of a key that has none.
---@async
---@param key string
---@param value any
---@param ttl? number
---@return string? err
function Storage:add(key, value, ttl) end

---Deletes a key.
---@async
---@param key string
---@return string? err
function Storage:delete(key) end

---Returns the value of a key.
---@async
---@param key string
---@return any value
---@return string err
function Storage:get(key) end

---Returns the keys that begin with a text.
---@async
---@param prefix? string
---@return string[]? keys
---@return string err
function Storage:list(prefix) end

return acme
