-- Client certificates in nginx, and their revocation (docs/security.md).
local authority = require "spec.support.authority"
local eventually = require "spec.support.eventually"
local nginx = require "spec.support.nginx"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local QUERY = [[local patient, loaded = require "spec.support.patient", package.loaded
  loaded.spec_pool = loaded.spec_pool or assert(require "dqlite".create_pool(%q, patient {
    database = "shop", tls = { cert = %q, key = %q, server_name = "localhost" } }))
  local timeout = tonumber(ngx.var.arg_timeout)
  local value, err = loaded.spec_pool:fetchval("SELECT 42",
    require "dqlite".options { timeout = timeout })
  ngx.print(value or err.message)]]

-- The options are one table, which changes.
local RESTY = [[local opts = { cluster = %q, database = "shop", ssl_server_name = "localhost",
    tls = { cert = %q, key = %q } }
  local db = require "resty.dqlite":new()
  assert(db:connect(opts))
  for _, text in ipairs { "BEGIN", "SELECT 1", "COMMIT" } do assert(db:query(text)) end
  opts.tls.cert, opts.tls.key = nil, nil
  assert(db:connect(opts))
  ngx.say((select(2, db:query "SELECT 1")))
  opts.ssl = false
  ngx.say((select(2, db:connect(opts))))]]

local STREAM = [[stream {
  lua_package_path "$tree/lua/?.lua;$tree/lua/?/init.lua;$tree/?.lua;;";
  lua_package_cpath "$cpath";
  lua_ssl_trusted_certificate $ca; $directives
  server { listen unix:$socket; content_by_lua_block {
    for _, tls in ipairs { { cert = "$cert", key = "$key" }, {} } do
      tls.server_name = "localhost"
      local pool = require "dqlite".create_pool("$address",
        require "spec.support.patient" { database = "shop", min_size = 0, tls = tls })
      local value, err = pool:fetchval "SELECT 42"
      ngx.say(value or err.message)
    end
  } }
}]]

for _, protocol in ipairs { "TLSv1.2", "TLSv1.3" } do
  describe("a read-only certificate in nginx, with " .. protocol, function()
    local place, ca, cluster, server

    local function issue()
      ca:shell "rm -f web.*"
      ca:run("--client", "web", "--read", "shop")
    end

    setup(function()
      place = scratch.new()
      ca = authority.new(place:fresh "tls")
      cluster = services.start(1, ca:variables "cluster")
      local address, tls = cluster[1].address, ca:tls "web"
      issue()
      server = nginx.start { workers = 1,
        http = ("lua_ssl_trusted_certificate %s; lua_ssl_protocols %s;"):format(tls.ca, protocol),
        locations = { ["= /query"] = QUERY:format(address, tls.cert, tls.key),
          ["= /resty"] = RESTY:format(address, tls.cert, tls.key) } }
    end)

    teardown(function()
      nginx.stop_all()
      cluster:stop()
      place:close()
    end)

    it("works in resty.dqlite, whose error asks for it if it is missing", function()
      for _ = 1, 2 do
        assert.matches("ask for a client certificate.*\n.*contradict", server:get "/resty".body)
      end
    end)

    it("is given by directives in a stream block, as the errors say", function()
      if not nginx.is_openresty() then return pending "only OpenResty has Lua for streams" end
      local words = ca:tls "web"
      words.tree, words.cpath, words.address = uv.cwd(), nginx.cpath(), cluster[1].address
      for directives, expected in pairs { [""] = "that of lua_ssl_certificate",
        ["lua_ssl_certificate $cert; lua_ssl_certificate_key $key;"] = "42" } do
        words.socket = place:fresh "socket"
        words.directives = ("lua_ssl_protocols %s;"):format(protocol)
          .. directives:gsub("%$(%a+)", words)
        nginx.start { workers = 1, main = (STREAM:gsub("%$(%a+)", words)) }
        assert.matches("directives lua_ssl_certificate .*\n.*" .. expected,
          subprocess.output_of("socat -u UNIX:" .. words.socket .. " -"))
      end
    end)

    it("loses its connections when it is revoked, until it is replaced", function()
      eventually("the pool keeps a connection", function() -- not from a worker's first request
        assert.equal("42", server:get "/query".body)
        return ca:run_as("cluster", cluster.addresses, "clients"):find " web "
      end)
      ca:run("--revoke", "web")
      cluster[1]:await_event("revoked", "closed")
      assert.matches("Does it accept the client certificate", server:get "/query?timeout=3".body)
      issue()
      assert.equal("42", server:get "/query".body)
    end)
  end)
end
