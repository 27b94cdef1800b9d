-- dqlite.app: machines, each an app with a directory and an address of its own, become one cluster.
-- Tags: #blocking #luv (the cluster forms in other processes)
local apps = require "dqlite.app"
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local machines_of = require "spec.support.machines"
local scratch = require "spec.support.scratch"
local selection = require "spec.support.selection"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"
local watchdog = require "spec.support.watchdog"

local start, stop = machines_of.start, machines_of.stop
local machines

local function await_roles(expected)
  machines_of.await_roles((machines[1].app or machines[2].app):cluster(), expected)
end

-- One that has handed over may be made a standby again before it ends.
local function await_voters_besides(stopped)
  local running = machines[1].app and machines[1] or machines[2]
  eventually("the other machines are the voters", function()
    local nodes = running.app:cluster():nodes()
    for _, node in ipairs(nodes or {}) do
      if (node.role == "voter") == (node.address == stopped.address) then return false end
    end
    return nodes
  end)
end

local function kill(pid)
  subprocess.output_of("kill -9 " .. pid)
end

describe("an app", function()
  before_each(function() machines = machines_of.new() end)
  after_each(function() machines:close() end)

  for count, expected in pairs { "1 0 0", "1 1 0", "3 0 0", [5] = "3 2 0", [7] = "3 3 1" } do
    it(("forms one cluster of %d, started in any order"):format(count), function()
      machines:plan(count)
      for i = count, 1, -1 do start(machines[i]) end
      machines:await_all()
      await_roles(expected)
      local leaders = {}
      for _, machine in ipairs(machines) do leaders[machine.app:leader().address] = true end
      assert.is_nil(next(leaders, next(leaders)))
    end)
  end

  it("gives a pool to a module that is required from a coroutine", function()
    if not selection.waits then return pending "in Lua 5.1 coroutines cannot wait" end
    machines:plan(1)
    start(machines[1])
    local function query()
      package.preload.app_pool = function() return assert(machines[1].app:pool()) end
      local pool = require "app_pool"
      local value = assert(pool:fetchval "SELECT 42")
      pool:close()
      return value
    end
    assert.equal(42, uv.loop_mode() and query() or dqlite.run(query))
  end)

  it("keeps its data when its node is killed, and when all machines start anew", function()
    machines:plan(3)
    for _, machine in ipairs(machines) do start(machine) end
    local pool = assert(machines[2].app:pool "kept")
    assert(pool:execute "CREATE TABLE t (a)")
    assert(pool:execute "INSERT INTO t VALUES (1)")
    for _, machine in ipairs(machines) do kill(machine.app:status().pid) end
    assert.equal(1, pool:fetchval("SELECT a FROM t", dqlite.options { idempotent = true }))
    pool:close()
    for _, machine in ipairs(machines) do stop(machine) end
    for _, machine in ipairs(machines) do
      machine.members = nil -- not needed again
      start(machine)
    end
    machines:await_all()
    pool = assert(machines[3].app:pool "kept")
    assert.equal(1, pool:fetchval "SELECT a FROM t")
    pool:close()
  end)

  it("goes on without one of the small files beside its data", function()
    machines:plan(1)
    start(machines[1])
    assert(machines[1].app:ready(watchdog.SECONDS))
    for _, damage in ipairs { ": >member", "rm member", "printf 32970 >member", ": >cluster.yaml",
      "rm cluster.yaml", "printf -- '- Addr' >cluster.yaml" } do
      stop(machines[1])
      scratch.run(machines[1].dir, damage)
      start(machines[1])
      local pool, err = machines[1].app:pool "kept"
      assert(pool, damage .. ": " .. tostring(err))
      assert(pool:execute "CREATE TABLE IF NOT EXISTS t (a)")
      assert.equal(0, pool:fetchval "SELECT count(*) FROM t")
      pool:close()
    end
  end)

  it("leaves data alone that it cannot read", function()
    machines:plan(1)
    start(machines[1])
    local pool = assert(machines[1].app:pool "kept")
    assert(pool:execute "CREATE TABLE t AS SELECT 1 AS a")
    pool:close()
    stop(machines[1])
    for _, names in ipairs { "data/[0o]*-*", "data" } do
      local function each(command)
        scratch.run(machines[1].dir, ("for f in %s; do %s; done"):format(names, command))
      end
      each "mv $f kept-${f##*/}; ln -s ${f##*/} $f"
      start(machines[1])
      local message = "Too many levels of symbolic links"
      eventually(message, function() return machines[1].app:status().text:find(message) end)
      stop(machines[1])
      each "rm $f; mv kept-${f##*/} $f"
    end
    start(machines[1])
    pool = assert(machines[1].app:pool "kept")
    assert.equal(1, pool:fetchval "SELECT a FROM t")
    pool:close()
  end)

  it("takes over the role of one that stops or is killed, which gets one again #slow", function()
    machines:plan(4)
    for _, machine in ipairs(machines) do start(machine) end
    machines:await_all()
    await_roles "3 1 0"
    for _, close in ipairs { function(app) app:close() end, function(app) app:close(0) end } do
      local leader = machines[1].app:leader().address
      for _, machine in ipairs(machines) do
        if machine.address == leader then
          close(machine.app)
          machine.app = nil
          await_voters_besides(machine)
          start(machine)
        end
      end
      machines:await_all()
      await_roles "3 1 0"
    end
  end)

  it("replaces a member that has lost its disk", function()
    machines:plan(3)
    for _, machine in ipairs(machines) do start(machine) end
    machines:await_all()
    await_roles "3 0 0"
    for _, machine in ipairs(machines) do
      stop(machine)
      machine.dir = machines.place:fresh "machine"
      start(machine)
      assert(machine.app:ready(watchdog.SECONDS))
      await_roles "3 0 0"
    end
  end)

  it("says that it was removed", function()
    machines:plan(3)
    for _, machine in ipairs(machines) do start(machine) end
    machines:await_all()
    await_roles "3 0 0"
    local members, leader = machines[1].app:cluster(), machines[1].app:leader().address
    local removed = machines[machines[1].address == leader and 2 or 1]
    for _, node in ipairs(members:nodes()) do
      if node.address == removed.address then assert(members:remove(node.id)) end
    end
    eventually("it says so", function()
      local status = removed.app:status()
      return status.state == "waiting" and status.text:find "removed from the cluster"
    end)
  end)

  it("joins a cluster of another program", function()
    if not cluster.has_demo() then pending "dqlite-demo is not installed" end
    local demo = cluster.start { kind = "demo" }
    finally(cluster.stop_all)
    machines:plan(1)
    machines[1].members = demo:addresses()
    table.insert(machines[1].members, machines[1].address)
    start(machines[1])
    machines:await_all()
    await_roles "3 1 0"
  end)

  it("is as docs/app.md shows it", function()
    machines:plan(3)
    start(machines[2])
    start(machines[3])
    local source = scratch.read "docs/app.md":match "```lua\n(.-)```"
    source = source:gsub("\n  tls = [^\n]*", "") -- these machines have no certificates
    source = source:gsub("/var/lib/notes", machines[1].dir):gsub("10%.0%.0%.(%d):9001", function(i)
      return machines[tonumber(i)].address
    end)
    local pool
    machines[1].app, pool = assert((loadstring or load)(source .. " return app, pool"))()
    assert.equal(0, pool:fetchval "SELECT count(*) FROM notes")
    pool:close()
  end)

  it("does not go on beside another cluster of one", function()
    machines:plan(2)
    local members = machines[1].members
    for _, machine in ipairs(machines) do
      machine.members = nil -- a mistake on the second one
      start(machine)
      assert(machine.app:ready(watchdog.SECONDS))
    end
    for _, machine in ipairs(machines) do
      stop(machine)
      machine.members = members
    end
    start(machines[1])
    assert(machines[1].app:ready(watchdog.SECONDS))
    start(machines[2])
    local reason = members[1] .. " belongs to another cluster"
    eventually(reason, function() return machines[2].app:status().text:find(reason, 1, true) end)
    stop(machines[2])
    machines[2].dir = machines.place:fresh "machine"
    start(machines[2])
    machines:await_all()
    await_roles "1 1 0"
  end)

  it("refuses addresses that other machines could not reach, and wrong members", function()
    local own, other = "127.0.0.1:9001", "127.0.0.1:9002"
    local function refusal(address, members)
      local opts = { dir = machines.place.path, address = address, members = members }
      local ok, app, err = pcall(apps.new, opts)
      assert.is_falsy(ok and app)
      return tostring(ok and err or app)
    end
    for address, reason in pairs {
      ["127.0.0.1:0"] = "a fixed port",
      ["127.0.0.1"] = "the port is missing",
      ["0.0.0.0:9001"] = "`bind_address`",
      ["@name"] = "`bind_address`",
    } do
      assert.matches(reason, refusal(address))
      assert.matches(reason, refusal(own, { own, address }))
    end
    assert.matches("a list of addresses", refusal(own, { own, 9002 }))
    assert.matches("twice", refusal(own, { own, other, other }))
    assert.matches("twice", refusal(own, { own, "db-1.example:9001", "DB-1.Example.:9001" }))
  end)

  it("says when the program that runs the node does not work", function()
    machines:plan(1)
    local opts = { dir = machines[1].dir, address = machines[1].address }
    opts.interpreter = "/no/such/lua"
    local app, err = apps.new(opts)
    assert.is_nil(app)
    assert.matches("No such file.*`interpreter`", err.message)
    opts.interpreter = "false"
    machines[1].app = assert(apps.new(opts))
    eventually("it says so", function()
      return machines[1].app:status().text:find "exits immediately.*`interpreter`"
    end)
  end)

  -- The script also drops the arguments, and its Lua does not replace the shell.
  it("starts no chain of copies if the interpreter runs the program again", function()
    machines:plan(1)
    local program, copies = machines.place:fresh "host", machines.place:fresh "copies"
    scratch.write(program, ([[#!/bin/sh
      [ -e %s ] && echo failed a second copy && exec cat >/dev/null
      touch %s
      %s -e 'io.write "starting" require "dqlite.app".new { dir = "%s", address = "%s",
        interpreter = "%s" }:ready() io.read "*a"']]):format(copies, copies,
      subprocess.lua_command(), machines[1].dir, machines[1].address, program))
    subprocess.output_of("chmod +x " .. program)
    local app = assert(apps.new {
      dir = machines[1].dir, address = machines[1].address, interpreter = program,
    })
    machines[1].app = app
    local _, err = app:ready(watchdog.SECONDS)
    assert.equal("connect", err.kind)
    assert.matches("`interpreter`.* %-e", err.message)
    assert.equal(0, app:status().restarts)
  end)

  it("is not ready while its node ends again and again", function()
    machines:plan(1)
    local program, broken = machines.place:fresh "lua", machines.place:fresh "broken"
    scratch.write(program, ([[#!/bin/sh
      [ -e %s ] && set -- -e 'require "dqlite.node".new = function() os.exit(1) end' "$@"
      exec %s "$@"]]):format(broken, subprocess.lua_command()))
    subprocess.output_of("chmod +x " .. program)
    local app = assert(apps.new {
      dir = machines[1].dir, address = machines[1].address, interpreter = program,
    })
    machines[1].app = app
    assert(app:ready(watchdog.SECONDS))
    scratch.write(broken, "")
    kill(app:status().pid)
    eventually("it waits", function() return app:status().state == "waiting" end)
    os.remove(broken)
    assert(app:ready(watchdog.SECONDS))
  end)

  -- Only a program with the static library gives up (spec/packaging/host/libuv_spec.lua).
  it("restarts its node if the modules are missing at the first start", function()
    machines:plan(1)
    local program, tried = machines.place:fresh "lua", machines.place:fresh "tried"
    scratch.write(program, ([[#!/bin/sh
      mkdir %s 2>/dev/null && exec 2>/dev/null &&
        set -- -e 'package.preload["dqlite.app.process"] = error' "$@"
      exec %s "$@"]]):format(tried, subprocess.lua_command()))
    subprocess.output_of("chmod +x " .. program)
    local app = assert(apps.new {
      dir = machines[1].dir, address = machines[1].address, interpreter = program,
    })
    machines[1].app = app
    assert(app:ready(watchdog.SECONDS))
    assert.equal(1, app:status().restarts)
  end)

  it("is for the process that has made it, until it is closed", function()
    machines:plan(1)
    start(machines[1])
    machines:await_all()
    local app = machines[1].app
    local function try_all(reason)
      for _, name in ipairs { "ready", "pool", "status", "handover" } do
        assert.matches(reason, select(2, pcall(app[name], app)))
      end
      assert.is_true(app:close())
    end
    subprocess.fork(function() try_all "create one in this process" end)
    assert.equal("ready", app:status().state)
    app:close()
    try_all "the app is closed"
  end)

  -- Runs an app in a program of its own, which prints the id of the node's process.
  local function start_host(machine)
    local members = {}
    for i, address in ipairs(machine.members) do members[i] = ("%q"):format(address) end
    local code = ([[
      local app = assert(require "dqlite.app".new {
        dir = %q, address = %q, members = { %s }, latency = 0.1 })
      assert(app:ready(1e6))
      print(app:status().pid)
      io.stdout:flush()
      os.execute "sleep 1000"]]):format(machine.dir, machine.address, table.concat(members, ", "))
    return leashed.start(subprocess.lua_command("-e", code), machines.place:fresh "log")
  end

  local function await_pid(host)
    eventually("it is ready", function() return host:output():match "%d+" end)
    return (host:output():match "%d+")
  end

  it("ends with its host", function()
    machines:plan(1)
    local host = start_host(machines[1])
    local pid = await_pid(host)
    host:kill()
    eventually("its node has ended", function()
      return scratch.read("/proc/" .. pid .. "/stat"):match "^%d+ %S+ ([^Z])" == nil
    end)
  end)

  it("hands over the leadership when its host ends", function()
    finally(function() uv.os_unsetenv "DQLITE_FAST_FAILOVER" end)
    uv.os_setenv("DQLITE_FAST_FAILOVER", "0") -- so that nothing but a handover leads to an election
    machines:plan(3)
    table.sort(machines, function(a, b) return a.address < b.address end)
    local first = table.remove(machines, 1)
    local host = start_host(first)
    for _, machine in ipairs(machines) do start(machine, cluster.NO_ELECTIONS) end
    machines:await_all()
    await_roles "3 0 0"
    -- systemd sends it to all processes of a service
    subprocess.output_of(("kill -TERM %s %d"):format(await_pid(host), host.pid))
    eventually("another node leads", function()
      local leader = machines[1].app:leader()
      return leader and leader.address ~= first.address
    end)
  end)
end)
