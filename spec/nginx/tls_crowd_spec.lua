-- A worker opens more TLS connections at once than a node shakes hands with.
local nginx = require "spec.support.nginx"
local scale = require "spec.support.scale"
local scratch = require "spec.support.scratch"
local tls = require "spec.support.tls"
local tls_node = require "spec.support.tls_node"

local COUNT = scale.count(700)

local CROWD = [[
  local dqlite, threads, served = require "dqlite", {}, 0
  local opts = require "spec.support.patient" {
    tls = { cert = %q, key = %q, server_name = "node.test" } }
  for i = 1, %d do threads[i] = ngx.thread.spawn(function()
    local conn, err = dqlite.connect(%q, opts)
    return conn and conn:fetchval "SELECT 1" or tostring(err)
  end) end
  for _, thread in ipairs(threads) do
    local _, result = ngx.thread.wait(thread)
    if result ~= 1 then return ngx.print(result) end
    served = served + 1
  end
  ngx.print(served)]]

describe("a crowd of TLS connections in nginx", function()
  it("is served", function()
    local made = tls.usual_certificates()
    local node, address = tls_node.start(made)
    finally(function()
      nginx.stop_all()
      node:kill()
      made:close()
    end)
    local cert, key = scratch.read(made:path "client"), scratch.read(made:key_path "client")
    local server = nginx.start {
      workers = 1,
      http = ("lua_ssl_trusted_certificate %s;"):format(made:path "ca"),
      locations = { ["= /"] = CROWD:format(cert, key, COUNT, address) },
    }
    assert.equal(tostring(COUNT), assert(server:get "/").body)
  end)
end)
