-- Stores the sessions of lua-resty-session 4 in the cluster, so that every web server sees every
-- session. sessions.conf has the configuration of nginx.
--
-- * Sessions are never cached, so a logout takes effect on all servers immediately.
-- * Expired sessions are invalid at once, and need no cleanup job.
-- * Reading a session causes a write only when it is renewed, after three quarters of
--   `rolling_timeout`.
-- * Users stay logged in through a failover. If the cluster is down, session.start reports no
--   session, and its second result gives the reason.
-- * To switch from Redis, replace `storage = "redis"` and the `redis` table with the `storage`
--   below. Users must log in again.
local encode = require "ngx.base64".encode_base64url
local session = require "resty.session"

local storage = require "resty.dqlite.session".new { pool = require "db" }
session.init {
  secret = "the same long random text on all servers",
  storage = storage,
  store_metadata = true, -- only needed to find all sessions of a user
}

local sessions = {}

function sessions.login()
  local new = session.new()
  new:set_subject(ngx.var.arg_user) -- a real application must check the password first
  assert(new:save())
end

function sessions.hello()
  local current, _, exists = session.start()
  ngx.say("hello ", exists and current:get_subject() or "stranger")
end

-- With the `remember` option, this must also delete the sessions for the "remember" cookie.
function sessions.logout_everywhere()
  local current, _, exists = session.start()
  if not exists then return ngx.exit(401) end
  -- "default" is the audience, and "session" is the cookie name
  local audience, subject = encode "default", encode(current:get_subject())
  for key in pairs(assert(storage:read_metadata("session", audience, subject, ngx.time()))) do
    assert(storage:delete("session", key))
  end
end

return sessions
