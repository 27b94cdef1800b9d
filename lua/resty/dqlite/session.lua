--- Storage for [lua-resty-session](https://github.com/bungle/lua-resty-session) 4, which calls
-- these methods. They return errors as strings. A write whose response was lost is retried.
--
--    local storage = require("resty.dqlite.session").new { pool = pool }
--    require("resty.session").init { storage = storage }
--
-- @module resty.dqlite.session

-- Sessions are the entries of one dictionary. With `store_metadata`, each user also has a
-- dictionary that lists the keys of the user's sessions.

local classes = require "dqlite.util.class"
local core = require "dqlite.core"
local dict_table = require "dqlite.shared.dict_table"
local errors = require "dqlite.error"
local options = require "dqlite.config.options"
local strict = require "dqlite.client.strict"

local math, getmetatable, ipairs = math, getmetatable, ipairs
local setmetatable, tostring, type = setmetatable, tostring, type

local Storage = {}
Storage.__name = "resty.dqlite.session"

local session = {}

local DICT = "dqlite.sessions"
local SHORTEN = dict_table.sql [[UPDATE dqlite_dict SET expires = NOW + ?3
  WHERE dict = ?1 AND key = ?2 AND expires > NOW + ?3]]
local USER_SESSIONS = dict_table.sql [[SELECT user.key, session.expires - NOW
  FROM dqlite_dict AS user CROSS JOIN dqlite_dict AS session
  WHERE user.dict = ?1 AND session.dict = ?2 AND session.key = ?3 || user.key
    AND session.expires > NOW]]

local function dict_of_user(name, audience, subject)
  return ("%s %q %q %q"):format(DICT, name, audience, subject)
end

local function with_string_error(result, err)
  return result, err and tostring(err)
end

--- Creates a storage object. It sends nothing, so it can be called in any phase, or once per
-- request.
-- @tparam {pool=dqlite.pool|StrictPool} conf errors are returned even with a strict pool
-- @treturn Storage
function session.new(conf)
  local pool = type(conf) == "table" and strict.unwrap(conf.pool)
  if getmetatable(pool) ~= "dqlite.pool" then
    errors.misuse "the storage needs { pool = pool }, with a pool from dqlite.create_pool"
  end
  return setmetatable({ pool = pool, dict = pool:dict(DICT, dict_table.IDEMPOTENT) }, Storage)
end

--- Stores a session.
-- @tparam string name the cookie name
-- @tparam string key the session key
-- @tparam string value
-- @tparam number ttl seconds until it expires, by the leader's clock
-- @tparam number _ the caller's time, unused
-- @tparam[opt] string old_key the key of the session that this one replaces
-- @tparam[opt] number stale_ttl seconds for which the replaced session stays valid
-- @tparam[opt] table metadata `audiences` and `subjects`, two lists
-- @treturn true|nil
-- @treturn string|nil the error
function Storage:set(name, key, value, ttl, _, old_key, stale_ttl, metadata)
  ttl = math.max(ttl, 0.001) -- 0 would mean no expiry
  local entry = name .. ":" .. key
  if not (old_key or metadata) then return with_string_error(self.dict:set(entry, value, ttl)) end
  return with_string_error(dict_table.call(self.pool, "transaction", function(conn)
    local mark = core.random()
    conn:execute(dict_table.SET, { DICT, entry, dict_table.string(value), "string", 0, ttl, mark })
    if old_key then conn:execute(SHORTEN, { DICT, name .. ":" .. old_key, stale_ttl, n = 3 }) end
    for i, audience in ipairs(metadata and metadata.audiences or {}) do
      local dict = dict_of_user(name, audience, metadata.subjects[i])
      conn:execute(dict_table.SET, { dict, key, true, "boolean", 0, ttl, mark })
    end
  end, dict_table.IDEMPOTENT))
end

--- Returns the data of a session.
-- @tparam string name the cookie name
-- @tparam string key the session key
-- @treturn string|nil nil if there is none
-- @treturn string|nil the error
function Storage:get(name, key)
  return with_string_error(self.dict:get(name .. ":" .. key))
end

--- Ends a session.
-- @tparam string name the cookie name
-- @tparam string key the session key
-- @treturn true|nil
-- @treturn string|nil the error
function Storage:delete(name, key)
  return with_string_error(self.dict:delete(name .. ":" .. key))
end

--- Returns the sessions of a user, for example to end all of them. Requires lua-resty-session's
-- `store_metadata` option. The read is linearizable, so no session is missed.
-- @tparam string name the cookie name
-- @tparam string audience
-- @tparam string subject
-- @tparam number current_time Unix time of the caller
-- @treturn {[string]=number}|nil maps each session key to its expiry time, on the clock of
-- `current_time`
-- @treturn string|nil the error
function Storage:read_metadata(name, audience, subject, current_time)
  local rows, err = dict_table.call(self.pool, "fetchall", USER_SESSIONS,
    { dict_of_user(name, audience, subject), DICT, name .. ":" },
    options.new { consistency = "linearizable" })
  if not rows then return nil, tostring(err) end
  local sessions = {}
  for _, row in ipairs(rows) do sessions[row[1]] = current_time + math.floor(row[2] + 0.5) end
  return sessions
end

classes.lock(Storage)

return session
