-- `luadqlite node` on machines where something is wrong: it says what, and ends only if waiting
-- cannot help.
local attempts = require "spec.support.attempts"
local core = require "dqlite.core"
local eventually = require "spec.support.eventually"
local faults = require "spec.support.fault_control"
local leashed = require "spec.support.leashed"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"
local watchdog = require "spec.support.watchdog"

-- Root is bound by permissions without its capabilities.
local UNPRIVILEGED = uv.getuid() == 0 and "setpriv --bounding-set=-all --inh-caps=-all" or ""

-- Replaces the watchdog's rules, which take a minute (spec/unit/command/watchdog_spec.lua). One
-- failed probe is enough here, but only of a stopped process, since the machine may be slow.
local QUICK_WATCHDOG = [[
  local watchdog = require "dqlite.command.watchdog"
  function watchdog.new(is_silent)
    return { probe = function(_, status)
      local process = status.state == "ready" and status.pid and watchdog.inspect(status.pid)
      if not process then return nil end
      if is_silent() then return process.is_stopped and "it is silent" end
      io.stderr:write(("process %d responds\n"):format(status.pid))
    end }
  end]]

local function failing(call, errno)
  return ("strace -D -f -o /dev/null -e trace=%s -e inject=%s:error=%s"):format(call, call, errno)
end

describe("luadqlite node", function()
  local place, dir, address, started

  before_each(function()
    place, started = scratch.new(), {}
    dir, address = place:fresh "node", "127.0.0.1:" .. ports.free()
  end)

  after_each(function()
    for _, process in ipairs(started) do
      if process:is_running() then process:stop "TERM" end
    end
    place:close()
  end)

  local function command(prefix, ...)
    return prefix .. " " .. subprocess.lua_command("bin/luadqlite", "node", "--dir", dir,
      "--address", address, ...)
  end

  local function start(prefix, ...)
    started[#started + 1] = leashed.start(command(prefix or "", ...), place:fresh "log")
    return started[#started]
  end

  local function await(process, text)
    local function log() return table.concat { process:output() } end
    local ok = pcall(eventually, text, function() return log():find(text, 1, true) end)
    assert(ok, log())
  end

  local function fails(prefix, text, ...)
    local output = subprocess.output_of(("timeout %g %s 2>&1; echo status $?"):format(
      watchdog.SECONDS, command(prefix, ...)))
    assert.matches(text .. ".*\nstatus 1\n$", output)
    assert.not_matches("empty", output)
  end

  local function create_data()
    local process = start()
    await(process, "ready:")
    process:stop "TERM"
  end

  for _, files in ipairs { "data/0*", "data/metadata1", "data", "member", "lua-dqlite.lock" } do
    it("ends, and changes nothing, without permission for " .. files, function()
      create_data()
      scratch.run(dir, "chmod 0 " .. files)
      fails(UNPRIVILEGED, "Permission denied.*chown")
      scratch.run(dir, "chmod -R u+rwX .")
      await(start(), "ready:")
    end)
  end

  it("starts in a directory that it may not enter", function()
    local home = place:fresh "home"
    local script = 'mkdir "$0" && cd "$0" && chmod 0 . && exec "$@"'
    started[1] = leashed.start(("sh -c '%s' %s %s %s"):format(script, home, UNPRIVILEGED,
      subprocess.lua_command(uv.cwd() .. "/bin/luadqlite", "node", "--dir", dir, "--address",
        address)), place:fresh "log")
    finally(function() scratch.run(place.path, "chmod 700 " .. home) end)
    await(started[1], "ready:")
  end)

  it("ends without permission for its TLS key", function()
    local made = require "spec.support.tls".certificates(place.path)
    made:authority "ca"
    made:issue("node", "ca", "127.0.0.1")
    scratch.run(place.path, "chmod 0 node.key")
    fails(("env DQLITE_TLS_CA=%s DQLITE_TLS_CERT=%s DQLITE_TLS_KEY=%s %s"):format(made:path "ca",
      made:path "node", made:key_path "node", UNPRIVILEGED), "permission to read this file")
  end)

  it("ends if its data are not a directory", function()
    scratch.run(".", ("mkdir %s && touch %s/data"):format(dir, dir))
    fails("", "Not a directory")
  end)

  it("ends if an option is out of range", function()
    fails("", "latency", "--latency", "0.0001")
  end)

  it("ends without asynchronous I/O #strace", function()
    fails(failing("io_setup", "ENOSYS"), "asynchronous I/O.*fs.aio%-max%-nr")
  end)

  it("waits at the limit for asynchronous I/O, and names it #strace", function()
    local process = start(failing("io_setup", "EAGAIN"))
    await(process, "raise the sysctl fs.aio-max-nr")
    assert.is_true(process:is_running())
  end)

  it("waits for a port that is in use", function()
    create_data()
    local holder = uv.new_tcp()
    assert(holder:bind("127.0.0.1", tonumber(address:match "%d+$")))
    assert(holder:listen(1, function() end))
    local process = start()
    await(process, "in use")
    holder:close()
    uv.run "nowait"
    await(process, "ready:")
  end)

  it("waits for an address that the machine does not have yet", function()
    create_data()
    local process = start("", "--insecure", "--bind-address", "192.0.2.1:9001")
    await(process, "assign requested address")
    core.sleep(1)
    assert.not_matches("restarted", (process:output()))
    assert.is_true(process:is_running())
  end)

  describe("under systemd", function()
    local SYSTEMD = "env NOTIFY_SOCKET=/nonexistent"

    it("ends if the machine does not get its address #slow", function()
      create_data()
      fails(SYSTEMD, "\nluadqlite: cannot listen", "--insecure", "--bind-address", "192.0.2.1:9001")
    end)

    it("survives a brief obstacle that is followed by a slow start #slow #strace", function()
      create_data()
      local process = start(SYSTEMD .. " strace -D -f -o /dev/null -e trace=bind,listen"
        .. " -e inject=bind:error=EADDRNOTAVAIL:when=1 -e inject=listen:delay_enter=6s:when=1")
      await(process, "ready:")
      assert.matches("warning cannot_start", (process:output()))
    end)

    it("keeps retrying once the service has started #slow", function()
      local made = require "spec.support.tls".certificates(place.path)
      made:authority "ca"
      made:issue("node", "ca", "127.0.0.1")
      local process = start(("%s DQLITE_TLS_CA=%s DQLITE_TLS_CERT=%s DQLITE_TLS_KEY=%s"):format(
        SYSTEMD, made:path "ca", made:path "node", made:key_path "node"))
      await(process, "ready:")
      scratch.run(place.path, ("mv node.key away; kill -KILL $(cat /proc/%d/task/*/children)")
        :format(process.pid))
      await(process, "error cannot_start")
      scratch.run(place.path, "mv away node.key")
      eventually("the node is back", function()
        return process:output():find "error cannot_start.* ready: "
      end)
    end)
  end)

  for _, errno in ipairs { "ENOSYS", "EPERM" } do
    it("runs where close_range fails with " .. errno .. " #strace", function()
      await(start(failing("close_range", errno)), "ready:")
    end)
  end

  it("ignores SIGHUP", function()
    local process = start()
    await(process, "ready:")
    subprocess.output_of(("kill -HUP %d $(cat /proc/%d/task/*/children)"):format(process.pid,
      process.pid))
    core.sleep(1)
    assert.is_true(process:is_running())
    for _, name in ipairs { "stopping", "restarted", "start" } do -- a slow disk may be logged
      assert.not_matches("ready: .* " .. name .. ": ", (process:output()))
    end
  end)

  it("tells an idle node from a hung one, which it restarts", function()
    local process = start("env LUA_INIT=" .. subprocess.quote(QUICK_WATCHDOG))
    local function last_to_respond()
      return tonumber(select(2, process:output()):match ".*process (%d+) responds" or "")
    end
    local child = eventually("the node responds", last_to_respond)
    finally(function() uv.kill(child, "sigcont") end)
    uv.kill(child, "sigstop")
    await(process, "error hung: it is silent")
    leashed.await_end(child)
    eventually("a new process responds", function() return last_to_respond() ~= child end)
  end)

  it("warns of a clock that differs from the others, and so does status", function()
    local addresses = { address, "127.0.0.1:" .. ports.free(), "127.0.0.1:" .. ports.free() }
    local members = table.concat(addresses, ",")
    for i = 1, 3 do
      dir, address = place:fresh "node", addresses[i]
      if i == 3 then faults.set(dir, "clock", -7200) end
      start(faults.preload(dir, ""), "--members", members)
    end
    await(started[3], "warning clock: ")
    await(started[3], "seconds behind those of the other nodes")
    for i = 1, 2 do await(started[i], "ready:") end
    attempts.until_undisturbed(function() -- a clock that takes a second to read is left out
      local status = subprocess.output_of(subprocess.lua_command("bin/luadqlite", "--cluster",
        members, "status"))
      assert.matches("\n" .. addresses[3] .. ": its clock is 7[12]%d%d seconds behind", status)
      assert.equal(1, select(2, status:gsub("its clock", "")))
    end)
  end)
end)
