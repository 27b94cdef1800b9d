-- Replaces db.lua if the cluster uses TLS. docs/tls.md shows how to create the certificate, and how
-- to let nginx read its key. It needs only the right to write to the database `shop`.
--
-- In nginx's `http` block, set lua_ssl_trusted_certificate to the file ca.pem. With lua-resty-acme,
-- name a file that contains both ca.pem and /etc/ssl/certs/ca-certificates.crt. In settings.lua,
-- add --tls-ca, --tls-cert, --tls-key and --tls-server-name to COMMAND, with the values below.
local nodes = { "127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003" }
local tls = {
  ca = not ngx and "/usr/local/etc/web/ca.pem" or nil, -- nginx takes the CA from nginx.conf
  cert = "/usr/local/etc/web/web.pem",
  key = "/usr/local/etc/web/web.key",
  server_name = "db.example",
}
local pool, err = require "dqlite".create_pool(nodes, { database = "shop", tls = tls })
return assert(pool, tostring(err)):strict() -- its methods raise errors that nginx can log
