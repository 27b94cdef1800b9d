-- The steps of "Replace the certificate authority" in docs/security.md.
local authority = require "spec.support.authority"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"

describe("replacing the certificate authority", function()
  it("needs no downtime, and shuts out the old key", function()
    local place = scratch.new()
    local used, new = authority.new(place:fresh "used"), authority.new(place:fresh "new")
    local cluster = services.start(3, used:variables "cluster")
    finally(function()
      cluster:stop()
      place:close()
    end)
    local function write()
      local conn = assert(dqlite.connect(cluster.addresses,
        patient { database = "shop", tls = used:tls "web" }))
      assert(conn:execute "CREATE TABLE IF NOT EXISTS t (a)")
      assert(conn:execute "INSERT INTO t VALUES (1)")
      conn:close()
    end
    used:shell "for name in web leaked; do cp cluster.pem $name.pem; cp cluster.key $name.key; done"
    new:run("--client", "web", "--write", "shop")
    used:write("ca.pem", used:read "ca.pem" .. new:read "ca.pem")
    local function install(file)
      write()
      used:write(file, new:read(file))
    end
    local function status(ca)
      local tls = new:tls "cluster"
      return cluster:run("status", "--strict", "--tls-ca", ca:tls "cluster".ca, "--tls-cert",
        tls.cert, "--tls-key", tls.key)
    end
    eventually("all nodes trust both CAs", function() return select(2, status(used)) == 0 end)
    install "cluster.pem" -- which does not match the key yet
    local output, code = status(used)
    assert.matches("cannot load its certificate files", output)
    assert.equal(3, code)
    assert.equal(1, select(2, status(new)))
    cluster[1]:await("/metrics", 200, "dqlite_certificate_reload_failed 1")
    install "cluster.key"
    eventually("the new CA suffices", function() return select(2, status(new)) == 0 end)
    cluster[1]:await("/metrics", 200, "dqlite_certificate_reload_failed 0")
    for _, file in ipairs { "web.pem", "web.key", "ca.pem" } do install(file) end
    for _, service in ipairs(cluster) do
      local _, err = dqlite.connect(service.address, patient { tls = used:tls "leaked" })
      assert.matches("refuses the client certificate", err.message)
      service:crash()
      write()
      service:start()
      service:await("/readyz", 200)
    end
    assert.matches("use an %-%-admin certificate.*status 1",
      used:run_as("web", cluster.addresses, "check", "shop"))
  end)
end)
