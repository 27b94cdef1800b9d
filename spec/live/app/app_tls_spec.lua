-- dqlite.app with the option `tls`: machines become one cluster, and nobody without a certificate
-- reaches any of them.
local apps = require "dqlite.app"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local machines_of = require "spec.support.machines"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local tls = require "spec.support.tls"

local start, stop = machines_of.start, machines_of.stop
local made, machines

local function as(name, authority)
  return { ca = made:path(authority or "ca"), cert = made:path(name), key = made:key_path(name),
    server_name = "node.test" }
end

-- Starts a machine for each of these settings of `tls`.
local function start_all(...)
  machines:plan(select("#", ...), { ... })
  for _, machine in ipairs(machines) do start(machine) end
end

local function await_text(machine, pattern)
  eventually(pattern, function() return machine.app:status().text:find(pattern) end)
end

-- Returns the names of the abstract sockets on which a process listens.
local function abstract_names(pid)
  local sockets, names = subprocess.output_of(("ls -l /proc/%d/fd"):format(pid)), {}
  for line in io.lines "/proc/net/unix" do
    local inode, name = line:match "00010000 %x+ %x+ +(%d+) (@%S+)$"
    if inode and sockets:find("socket:[" .. inode .. "]", 1, true) then names[#names + 1] = name end
  end
  return names
end

-- Can somebody without a certificate of the cluster ask this machine anything?
local function is_closed(machine)
  local settings = { false, { ca = made:path "ca", server_name = "node.test" }, as "stranger" }
  for _, given in ipairs(settings) do
    local member = dqlite.cluster({ machine.address }, { tls = given }):node(machine.address)
    if member:nodes() then return false end
  end
  local names = abstract_names(machine.app:status().pid)
  for _, name in ipairs(names) do
    if dqlite.cluster({ name }):node(name):nodes() then return false end
  end
  return names[1] ~= nil
end

describe("an app with TLS", function()
  setup(function()
    made = tls.usual_certificates()
    made:issue("nameless", "ca", "other.test")
    made:issue("numbered", "ca", "127.0.0.1")
  end)
  teardown(function() made:close() end)
  before_each(function() machines = machines_of.new() end)
  after_each(function() machines:close() end)

  it("forms a cluster that survives the end of its leader, and starts anew", function()
    start_all(as "node", as "node", as "node")
    machines:await_all()
    machines_of.await_roles(machines[1].app:cluster(), "3 0 0")
    local pool = assert(machines[1].app:pool "kept")
    assert(pool:execute "CREATE TABLE t AS SELECT 1 AS a")
    pool:close()
    local leader = machines[1].app:leader().address
    for _, machine in ipairs(machines) do
      if machine.address == leader then stop(machine) end
    end
    for _, machine in ipairs(machines) do
      if machine.app then
        pool = assert(machine.app:pool "kept")
        assert.equal(1, pool:fetchval "SELECT a FROM t")
        pool:close()
      end
    end
    for _, machine in ipairs(machines) do stop(machine) end
    for _, machine in ipairs(machines) do start(machine) end
    machines:await_all()
    pool = assert(machines[3].app:pool "kept")
    assert.equal(1, pool:fetchval "SELECT a FROM t")
    pool:close()
  end)

  -- The nodes know each other by their numeric addresses, which this certificate has.
  it("is closed to everybody without a certificate, also while it waits", function()
    local numbered = as "numbered"
    numbered.server_name = nil
    machines:plan(2, { numbered, numbered })
    start(machines[1])
    await_text(machines[1], machines[2].address .. " is not responding: Connection refused")
    assert.is_true(is_closed(machines[1]))
    start(machines[2])
    machines:await_all()
    for _, machine in ipairs(machines) do assert.is_true(is_closed(machine)) end
  end)

  it("says which certificate is wrong, and goes on when it is replaced", function()
    for name, reason in pairs {
      late = ".*expired.*/CN=late",
      nameless = ".* 'node%.test'",
      stranger = ".*/CN=stranger",
    } do
      made:issue("own", "ca")
      made:replace("own", name)
      start_all(as "own", as "node")
      await_text(machines[1], "cannot connect to itself: the server's certificate" .. reason)
      await_text(machines[2], "is not responding: the server's certificate" .. reason)
      made:replace("own", "node")
      machines:await_all()
      for _, machine in ipairs(machines) do stop(machine) end
    end
  end)

  it("says that the others have another authority, or no TLS", function()
    start_all(as "node", as("stranger", "other_ca"))
    for _, machine in ipairs(machines) do
      await_text(machine, "is not responding: the server's certificate .*is not trusted")
    end
    stop(machines[2])
    machines[2].tls = nil
    start(machines[2])
    await_text(machines[1], "does the server speak TLS")
  end)

  it("takes certificates as texts, which other users do not see", function()
    local given = as "node"
    for _, name in ipairs { "ca", "cert", "key" } do given[name] = scratch.read(given[name]) end
    start_all(given)
    machines:await_all()
    local pid = machines[1].app:status().pid
    assert.is_nil(scratch.read(("/proc/%d/cmdline"):format(pid)):find("BEGIN", 1, true))
    subprocess.output_of("kill -9 " .. pid)
    eventually("a new process", function() return machines[1].app:status().pid ~= pid end)
    machines:await_all()
    assert.equal(machines[1].address, machines[1].app:leader().address)
  end)

  it("needs certificates", function()
    for _, given in ipairs { true, {}, { ca = made:path "ca", server_name = "node.test" } } do
      assert.matches("option 'tls", select(2, pcall(apps.new, {
        dir = machines.place.path, address = "127.0.0.1:9001", tls = given,
      })))
    end
  end)
end)
