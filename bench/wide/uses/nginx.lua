-- resty.dqlite, compared with pgmoon. One request makes all the queries of a measurement.
local data = require "bench.wide.data"
local http = require "socket.http"
local place = require "bench.wide.place"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local servers = require "bench.wide.servers"
local use = require "bench.wide.use"

local CONFIGURATION = [[
load_module /usr/lib/nginx/modules/ndk_http_module.so;
load_module /usr/lib/nginx/modules/ngx_http_lua_module.so;
daemon off; master_process off; pid $dir/nginx.pid; error_log stderr; events {}
http {
  access_log off; client_body_temp_path $dir/nginx; proxy_temp_path $dir/nginx;
  fastcgi_temp_path $dir/nginx; uwsgi_temp_path $dir/nginx; scgi_temp_path $dir/nginx;
  lua_package_path '$path;'; lua_package_cpath '$tree/build/luajit/?.so;;';
  server { listen 127.0.0.1:$port; location / { content_by_lua_block {
    local args, rows = ngx.req.get_uri_args()
    local port = tonumber(args.port)
    for i = 1, tonumber(args.count) do
      if args.driver == "pgmoon" then
        local pg = require "pgmoon".new { port = port, user = "postgres", database = "postgres" }
        assert(pg:connect())
        rows = assert(pg:query("$select WHERE id > $1 ORDER BY id LIMIT " .. args.rows, i))
        pg:keepalive()
      else
        local db = require "resty.dqlite":new()
        assert(db:connect { host = "127.0.0.1", port = port, database = "shop" })
        rows = assert(db:query("$select WHERE id > ? ORDER BY id LIMIT " .. args.rows, { i }))
        db:set_keepalive()
      end
    end
    ngx.print(#rows)
  } } }
}]]

local nginx = use.lazy(function()
  local port, file = ports.free(), place.path "nginx.conf"
  scratch.write(file, (CONFIGURATION:gsub("%$(%a+)", { dir = place.sandbox.dir, tree = place.tree,
    path = os.getenv "LUA_PATH", port = port, select = data.SELECT })))
  return servers.start("env -u LUA_PATH -u LUA_CPATH /usr/sbin/nginx -e stderr -c " .. file, port)
end)

---@param title string
---@param rows integer
---@param count integer
---@return bench.wide.Use
local function queries(title, rows, count)
  local function through(driver)
    return function(_, _, server)
      local url = ("http://%s/?driver=%s&port=%d&rows=%d&count=%d"):format(nginx().address, driver,
        server.port, rows, count)
      assert(http.request(url) == tostring(rows), "wrong response")
    end
  end
  return { title = title, per = "call", count = count, helper = nginx, ours = through "resty",
    peers = { pgmoon = servers.has_pgmoon and through "pgmoon" or nil } }
end

return { queries("resty.dqlite, 1 row", 1, 2000), queries("resty.dqlite, 1000 rows", 1000, 50) }
