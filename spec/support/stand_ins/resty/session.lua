-- Stands in for lua-resty-session 4, which Debian does not have. It calls the storage as that does,
-- but its cookie is just the key of the session and the time when it was saved.
local encode = require "ngx.base64".encode_base64url
local random = require "dqlite.core".random

local session, Session = {}, {}
Session.__index = Session

local defaults = { rolling_timeout = 3600, stale_ttl = 10 }
defaults.__index = defaults

function session.init(conf)
  for name, value in pairs(conf) do defaults[name] = value end
end

function session.new(conf)
  conf = setmetatable(conf or {}, defaults)
  local storage = conf.storage
  if type(storage) == "string" then storage = require(storage).new(conf[storage]) end
  return setmetatable({ conf = conf, storage = storage }, Session)
end

function session.start(conf)
  local self = session.new(conf)
  local key, saved = (ngx.var.cookie_session or ""):match "^(%d+)%.(%d+)$"
  if not key then return self, "missing session cookie", false end
  local subject, err = self.storage:get("session", key, ngx.time())
  if not subject then return self, err or "unable to load session", false end
  self.key, self.subject = key, subject
  if ngx.time() - saved > math.floor(self.conf.rolling_timeout * 0.75) then
    err = select(2, self:save())
  end
  return self, err, true
end

function Session:set_subject(subject) self.subject = subject end

function Session:get_subject() return self.subject end

function Session:save()
  local conf, key = self.conf, ("%.0f"):format(random() * 2 ^ 53)
  local metadata = conf.store_metadata
    and { audiences = { encode "default" }, subjects = { encode(self.subject) } } or nil
  ngx.header["Set-Cookie"] = ("session=%s.%d; Path=/"):format(key, ngx.time())
  return self.storage:set("session", key, self.subject, conf.rolling_timeout, ngx.time(), self.key,
    conf.stale_ttl, metadata)
end

return session
