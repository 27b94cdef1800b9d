---@meta _

---A value of a dictionary.
---@alias dqlite.DictValue string|number|boolean

---A dictionary that all programs of a cluster share, with the methods of `ngx.shared.DICT`.
---@class dqlite.Dict
local Dict = {}

---Returns the value of a key, and its flags unless they are 0.
---@async
---@param key any
---@return any value nil if there is none
---@return any flags after nil, the error if there is one
function Dict:get(key) end

---Returns the value of a key even if it has expired.
---@async
---@param key any
---@return any value
---@return any flags after nil, the error if there is one
---@return boolean stale
function Dict:get_stale(key) end

---Returns the seconds until a key expires; 0 if it never does.
---@async
---@param key any
---@return number? seconds
---@return string|dqlite.Error err
function Dict:ttl(key) end

---Returns the keys that have not expired.
---@async
---@param max_count? integer 1024 by default; 0 for all
---@return string[]? keys
---@return dqlite.Error err
function Dict:get_keys(max_count) end

---Sets the value of a key.
---@async
---@param key any
---@param value dqlite.DictValue|nil
---@param exptime? number seconds until it expires; 0 for never
---@param flags? integer
---@return boolean? done
---@return string|dqlite.Error err
function Dict:set(key, value, exptime, flags) end

---Sets the value of a key that has none.
---@async
---@param key any
---@param value dqlite.DictValue
---@param exptime? number
---@param flags? integer
---@return boolean? done
---@return string|dqlite.Error err "exists" after false
function Dict:add(key, value, exptime, flags) end

---Sets the value of a key that has one.
---@async
---@param key any
---@param value dqlite.DictValue
---@param exptime? number
---@param flags? integer
---@return boolean? done
---@return string|dqlite.Error err "not found" after false
function Dict:replace(key, value, exptime, flags) end

---Deletes a key, if it exists.
---@async
---@param key any
---@return true? done
---@return string|dqlite.Error err
function Dict:delete(key) end

---Adds to the number that a key has.
---@async
---@param key any
---@param value number
---@param init? number the number to add to if the key has no value
---@param init_ttl? number seconds until the key expires in that case
---@return number? sum
---@return string|dqlite.Error err
function Dict:incr(key, value, init, init_ttl) end

---Sets when a key expires.
---@async
---@param key any
---@param exptime number seconds from now; 0 for never
---@return true? done
---@return string|dqlite.Error err
function Dict:expire(key, exptime) end

---Deletes all keys of this dictionary.
---@async
---@return true? done
---@return dqlite.Error err
function Dict:flush_all() end

---Deletes the keys that have expired.
---@async
---@param max_count? integer 0 for all
---@return integer? count
---@return dqlite.Error err
function Dict:flush_expired(max_count) end

---A lock that all programs of a cluster know. In Lua 5.4, `<close>` unlocks it.
---@class dqlite.Lock
local Lock = {}

---Keeps the lock for `ttl` seconds from now.
---@async
---@return true? done
---@return "lost"|dqlite.Error err
function Lock:renew() end

---Runs a function in a transaction, unless the lock was lost.
---@async
---@generic T
---@param fn async fun(conn: dqlite.Connection): T?, any, any, any
---@param opts? dqlite.PoolTransactionOptions
---@return T? result what the function returned; true if that is nothing
---@return any err "lost" if somebody else has had the lock
---@return any ...
function Lock:transaction(fn, opts) end

---Gives the lock up.
---@async
---@return true? done
---@return dqlite.Error err
function Lock:unlock() end
