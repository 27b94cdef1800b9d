---@meta resty.dqlite.session

---Storage for lua-resty-session 4.
---@class resty.dqlite.session
local session = {}

---Makes a storage. It sends nothing.
---@param conf { pool: dqlite.Pool }
---@return resty.dqlite.session.Storage
function session.new(conf) end

---The sessions in a database.
---@class resty.dqlite.session.Storage
local Storage = {}

---Stores a session.
---@async
---@param name string of the cookie
---@param key string
---@param value string
---@param ttl number
---@param _ number
---@param old_key? string
---@param stale_ttl? number
---@param metadata? table
---@return true? done
---@return string err
function Storage:set(name, key, value, ttl, _, old_key, stale_ttl, metadata) end

---Returns the data of a session.
---@async
---@param name string of the cookie
---@param key string
---@return string? value
---@return string err
function Storage:get(name, key) end

---Ends a session.
---@async
---@param name string of the cookie
---@param key string
---@return true? done
---@return string err
function Storage:delete(name, key) end

---Returns the keys of a user's sessions, and when each expires.
---@async
---@param name string of the cookie
---@param audience string
---@param subject string
---@param current_time number
---@return table<string, number>? sessions
---@return string err
function Storage:read_metadata(name, audience, subject, current_time) end

return session
