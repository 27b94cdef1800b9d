-- What the command luadqlite says about certificates: `status`, and the log of `node`.
local core = require "dqlite.core"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local log = require "dqlite.app.log"
local machine_monitor = require "dqlite.app.machine_monitor"
local ports = require "spec.support.ports"
local proxy = require "spec.support.proxy"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local tls = require "spec.support.tls"

local made, address, node

-- Returns a command line with the variables for a certificate and an authority. "" is none.
local function command(cert, authority, ...)
  local function file(name, path) return name == "" and "" or path(made, name) end
  return ("env DQLITE_CLUSTER=%s DQLITE_TLS_CA=%s DQLITE_TLS_CERT=%s DQLITE_TLS_KEY=%s %s"):format(
    address, file(authority, made.path), file(cert, made.path), file(cert, made.key_path),
    subprocess.lua_command("bin/luadqlite", ...))
end

local function status(...)
  return subprocess.output_of(command(...) .. " 2>&1")
end

local function await_log(text)
  eventually(text, function() return node:output():find(text, 1, true) end)
end

describe("luadqlite with certificates", function()
  setup(function()
    made = tls.usual_certificates()
    made:issue("own", "ca", "127.0.0.1")
    made:issue("numbered", "ca", "127.0.0.1")
    made:issue_expired("old", "ca", "127.0.0.1")
    address = "127.0.0.1:" .. ports.free "127.0.0.1"
    node = leashed.start(command("own", "ca", "node", "--dir", made.dir .. "/data", "--address",
      address), made.dir .. "/log")
    await_log "ready"
  end)
  teardown(function()
    node:kill()
    made:close()
  end)

  it("warns when one expires soon: that of a node, its own, or an authority", function()
    await_log "warning certificates: the certificate /CN="
    local output = status("client", "ca", "status")
    assert.matches("The node is available", output)
    assert.matches(address .. ".-: the certificate /CN=%w+ expires on %d+%-%d+%-%d+%.\n"
      .. "  What to do: renew it .see `luadqlite certificates %-%-help`", output)
    assert.matches("this command", output)
    output = status("client", "ca", "--json", "status")
    assert.matches('"problem":"the certificate /CN=%w+ expires on', output)
  end)

  it("works through a published port", function()
    finally(proxy.stop_all)
    local port = proxy.start(address).address
    local output = status("own", "ca", "--cluster", port, "status")
    assert.matches("The node is available", output)
    assert.not_matches(port, output, 1, true)
    assert.matches("^ID +ADDRESS", status("own", "ca", "--cluster", port, "clients"))
  end)

  it("says what keeps it from a node that runs, and not to start it", function()
    local function says(problem, advice, ...)
      local output = status(...)
      local found, remedy = output:match(address .. ": ([^\n]+)%.\n  What to do: ([^\n]+)%.\n")
      assert.matches(problem, found)
      assert.matches(advice, remedy)
      assert.is_nil(output:find "start" or output:find "recover")
    end
    says("closed the connection", "set DQLITE_TLS_CA", "", "", "status")
    says("not for 'x', but for 127.0.0.1", "set DQLITE_TLS_SERVER_NAME", "client", "ca",
      "--tls-server-name", "x", "status")
    says("is not trusted", "set DQLITE_TLS_CA", "client", "other_ca", "status")
    says("requires a client certificate", "set DQLITE_TLS_CERT", "", "ca", "status")
    says("refuses the client certificate", "set DQLITE_TLS_CERT", "stranger", "ca", "status")
    says("refuses the client certificate.*expired", "renew it", "late", "ca", "status")
    says("none: No such file", "correct the DQLITE_TLS", "client", "ca", "--tls-ca", "none",
      "status")
    made:replace("own", "old")
    says("the server's certificate has expired", "renew it", "client", "ca", "status")
    made:replace("own", "numbered")
    assert.matches("The node is %a+%. ", status("client", "ca", "status"))
  end)

  it("logs once that files are away, and that they are in use again", function()
    local before = #node:output()
    local text = scratch.read(made:path "own")
    os.remove(made:path "own")
    await_log "is keeping its current certificates because the files cannot be used: tls."
    for _ = 1, 3 do assert.matches("The node is %a+%. ", status("client", "ca", "status")) end
    scratch.write(made:path "own", text)
    eventually("they are in use", function()
      return node:output():find("certificates: the certificates were reloaded", before, true)
    end)
    assert.equal(1, select(2, node:output():sub(before):gsub("the node is keeping", "")))
  end)

  -- A file can have 512 bytes, which is enough for a key.
  it("says that there is no room for new ones, and leaves nothing incomplete", function()
    local dir = made.dir .. "/new"
    local output = subprocess.output_of(("trap '' XFSZ; ulimit -f 1; %s 2>&1; ls %s"):format(
      subprocess.lua_command("bin/luadqlite", "certificates", dir), dir))
    assert.matches("^luadqlite: .*File too large\n$", output)
  end)

  it("logs every day that one expires", function()
    local now, logged = 0, 0
    local stubs = { stub(core, "now", function() return now end), stub(log, "event",
      function(_, name) logged = logged + (name == "certificates" and 1 or 0) end) }
    finally(function()
      for _, each in ipairs(stubs) do each:revert() end
    end)
    local monitor = machine_monitor.new { dir = made.dir,
      tls = { ca = made:path "ca", cert = made:path "client", key = made:key_path "client" } }
    for _ = 1, 4 * 24 do
      monitor:check()
      now = now + 3600
    end
    assert.equal(4, logged)
  end)
end)
