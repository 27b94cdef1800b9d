-- Stands in for lua-resty-acme, which Debian does not have. It makes its storage and reads from it
-- in the same phases, but orders no certificate.
local autossl = {}

local conf, storage

function autossl.init(given)
  conf = given
  assert(require(conf.storage_adapter).new(conf.storage_config))
end

function autossl.init_worker()
  storage = assert(require(conf.storage_adapter).new(conf.storage_config))
end

function autossl.ssl_certificate()
  local _, err = storage:get("domain:rsa:" .. require "ngx.ssl".server_name())
  assert(not err, err)
end

function autossl.serve_http_challenge()
  local answer, err = storage:get(ngx.var.uri:match "[^/]*$" .. "#http-01")
  if not answer then return ngx.exit(err and 500 or 404) end
  ngx.say(answer)
end

return autossl
