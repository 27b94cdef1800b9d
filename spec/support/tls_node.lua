--- `luadqlite node` with TLS, as a process of its own.
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local ports = require "spec.support.ports"
local subprocess = require "spec.support.subprocess"

local tls_node = {}

--- Returns the option `tls` for a certificate of tls.usual_certificates.
function tls_node.as(made, name)
  return { ca = made:path "ca", cert = made:path(name), key = made:key_path(name),
    server_name = "node.test" }
end

--- Returns a command line of luadqlite with such a certificate.
function tls_node.command(made, name, ...)
  return subprocess.lua_command("bin/luadqlite", "--tls-ca", made:path "ca", "--tls-cert",
    made:path(name), "--tls-key", made:key_path(name), "--tls-server-name", "node.test", ...)
end

--- Starts a node, and waits until it is ready.
-- @tparam table made from tls.usual_certificates
-- @tparam[opt] string variables of its environment, as for the program env
-- @treturn table the process, from leashed.start
-- @treturn string its address
function tls_node.start(made, variables)
  local address, dir = "127.0.0.1:" .. ports.free(), made.place:fresh "node"
  local process = leashed.start(("env %s %s"):format(variables or "",
    tls_node.command(made, "node", "node", "--dir", dir, "--address", address)), dir .. "-log")
  eventually("the node is ready", function()
    return process:output():find "ready:", table.concat { process:output() }
  end)
  return process, address
end

return tls_node
