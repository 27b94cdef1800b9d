-- dqlite.app and the app of go-dqlite in one cluster, with TLS. `make build/go_app` compiles the
-- program in Go.
-- Tags: #slow (it needs a Go compiler)
local apps = require "dqlite.app"
local authority = require "spec.support.authority"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local patient = require "spec.support.patient"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local tls = require "spec.support.tls"
local uv = require "luv"
local watchdog = require "spec.support.watchdog"

local PROGRAM = (os.getenv "BUILD" or "build") .. "/go_app"
if not uv.fs_access(PROGRAM, "X") then
  return pending(("an app in Go: run `make %s` first"):format(PROGRAM))
end

local made, place, given, running

local function fresh_address()
  return "127.0.0.1:" .. ports.free "127.0.0.1"
end

-- Starts an app in Go that begins a cluster, or joins the one of these members.
local function start_go(...)
  local address, dir, log = fresh_address(), place:fresh "machine", place:fresh "log"
  scratch.run(place.path, "mkdir " .. dir)
  local program = leashed.start(table.concat({ PROGRAM, dir, address, given.ca, given.cert,
    given.key, ... }, " "), log)
  running[#running + 1] = function() program:stop "end" end
  eventually("the app in Go is ready", function()
    assert(program:is_running(), select(2, program:output()))
    return program:output():find "ready"
  end)
  return address
end

local function start_lua(...)
  local address = fresh_address()
  local app = assert(apps.new {
    dir = place:fresh "machine", address = address, members = { address, ... }, tls = given,
  })
  running[#running + 1] = function() app:close() end
  assert(app:ready(watchdog.SECONDS))
  return app
end

-- Waits until all vote, and writes through each of the apps in Lua.
local function check(members, ...)
  local cluster, found = (...):cluster(), nil
  local ok = pcall(eventually, "all vote", function()
    found = {}
    for _, node in ipairs(cluster:nodes() or {}) do
      if node.role == "voter" then found[#found + 1] = node.address end
    end
    return #found == members
  end)
  assert(ok, "the voters are " .. table.concat(found, " "))
  for _, app in ipairs { ... } do
    local pool = assert(app:pool "shared")
    assert(pool:execute "CREATE TABLE IF NOT EXISTS t (a)")
    assert(pool:execute "INSERT INTO t VALUES (1)")
    pool:close()
  end
end

describe("an app in Go and one in Lua", function()
  before_each(function()
    made, place, running = tls.certificates(), scratch.new(), {}
    made:authority "ca"
    made:issue("node", "ca", "node.test")
    given = { ca = made:path "ca", cert = made:path "node", key = made:key_path "node",
      server_name = "node.test" }
  end)
  after_each(function()
    for i = #running, 1, -1 do running[i]() end
    place:close()
    made:close()
  end)

  it("form a cluster that Go has begun", function()
    local first = start_go()
    check(3, start_lua(first), start_lua(first))
  end)

  it("differ in that Go refuses rights, and ignores revocations", function()
    local ca = authority.new(place:fresh "tls")
    ca:run("--client", "web", "--admin")
    ca:sign("plain", "extendedKeyUsage = clientAuth")
    ca:run("--revoke", "plain")
    given = ca:tls "cluster"
    local address = start_go()
    local _, err = dqlite.connect(address, patient { tls = ca:tls "web" })
    assert.matches("refuses the client certificate", err.message)
    assert(dqlite.connect(address, patient { tls = ca:tls "plain" })):close()
  end)

  it("form a cluster that Lua has begun", function()
    local app = start_lua()
    start_go(app.address)
    start_go(app.address)
    check(3, app)
  end)
end)
