-- A pool in nginx whose certificate is revoked (docs/security.md).
local authority = require "spec.support.authority"
local eventually = require "spec.support.eventually"
local nginx = require "spec.support.nginx"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"

local QUERY = [[local patient, loaded = require "spec.support.patient", package.loaded
  loaded.spec_pool = loaded.spec_pool or assert(require "dqlite".create_pool(%q, patient {
    database = "shop", tls = { cert = %q, key = %q, server_name = "localhost" } }))
  local timeout = tonumber(ngx.var.arg_timeout)
  local value, err = loaded.spec_pool:fetchval("SELECT 42", {}, { timeout = timeout })
  ngx.print(value or err.message)]]

describe("a revoked pool in nginx", function()
  it("loses its connections, and works again with a new certificate", function()
    local place = scratch.new()
    local ca = authority.new(place:fresh "tls")
    local cluster, tls = services.start(1, ca:variables "cluster"), ca:tls "web"
    finally(function()
      nginx.stop_all()
      cluster:stop()
      place:close()
    end)
    local function issue()
      ca:shell "rm -f web.*"
      ca:run("--client", "web", "--read", "shop")
    end
    issue()
    local server = nginx.start { workers = 1,
      http = ("lua_ssl_trusted_certificate %s;"):format(tls.ca),
      locations = { ["= /query"] = QUERY:format(cluster[1].address, tls.cert, tls.key) } }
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
