-- dqlite.node_core.child: a program that is started again whenever it ends.
local core = require "dqlite.core"
local eventually = require "spec.support.eventually"
local finalizers = require "spec.support.finalizers"
local handles = require "spec.support.handles"
local node_core = require "dqlite.node_core"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"
local watchdog = require "spec.support.watchdog"

local ECHO = "echo ready; while read -r line; do echo \"got $line\"; done"
local DEAF = "echo ready; exec sleep 1000"

local started = {}

local function start(script)
  local child = assert(node_core.child { "sh", "-c", script })
  started[#started + 1] = child
  return child
end

local function wait_for(child, state)
  eventually(state, function() return child:state() == state end)
end

local function kill(pid, signal)
  subprocess.output_of(("kill -%s %d"):format(signal or "KILL", pid))
end

-- Has it ended, and did somebody take its exit status?
local function is_gone(pid)
  return scratch.read(("/proc/%d/stat"):format(pid)) == ""
end

-- A process whose parent was killed waits for the reaper of this system.
local function has_ended(pid)
  return is_gone(pid) or scratch.read(("/proc/%d/stat"):format(pid)):match "%) Z " ~= nil
end

local function wait_for_restart(child, before)
  eventually("a new process", function()
    local pid = child:pid()
    return pid and pid ~= before and child:state() == "ready"
  end)
end

describe("a child", function()
  after_each(function()
    for _, child in ipairs(started) do child:stop() end
    started = {}
  end)

  it("is told lines, and its last one is known", function()
    local child = start(ECHO)
    wait_for(child, "ready")
    for _, line in ipairs { "one", "two words", ("x"):rep(3000) } do
      assert.is_true(child:tell(line))
      wait_for(child, "got " .. line)
    end
    assert.equal(0, child:restarts())
  end)

  it("reads commands by dqlite.node_core.command", function()
    local child = start("exec " .. subprocess.lua_command("-e", [[
      local command = require "dqlite.node_core".command
      local function say(text) io.write(text, "\n") io.flush() end
      say(tostring(command(0)))
      say("got " .. command(3600) .. " and " .. command(3600))
      say(tostring(command(3600)))
      os.exit(3)]]))
    wait_for(child, "false")
    assert.is_true(child:tell "one" and child:tell "")
    wait_for(child, "got one and ")
    child:stop(watchdog.SECONDS)
    assert.is_nil(child:pid())
    assert.equal("nil", child:state())
  end)

  it("reads a text first, each time it is started", function()
    local child = assert(node_core.child({ "sh", "-c", ECHO }, "one\ntwo\n"))
    started[#started + 1] = child
    wait_for(child, "got two")
    local pid = child:pid()
    kill(pid)
    eventually("a new process", function() return child:pid() and child:pid() ~= pid end)
    child:tell "three"
    wait_for(child, "got three")
    child:stop()
    local refused, message = node_core.child({ "cat" }, ("x"):rep(1e7))
    assert.is_nil(refused)
    assert.equal("cat: Message too long", message)
  end)

  it("is started again when it is killed, at once and then with pauses", function()
    local child = start(ECHO)
    local begin = core.now()
    for n = 1, 3 do
      wait_for(child, "ready")
      local pid = child:pid()
      kill(pid)
      wait_for_restart(child, pid)
      assert.is_true(is_gone(pid))
      assert.equal(n, child:restarts())
    end
    assert.is_true(core.now() - begin >= 0.3)
    assert.is_true(child:tell "again")
    wait_for(child, "got again")
  end)

  it("is started again where it was, although its host has gone elsewhere", function()
    local home = assert(uv.cwd())
    local child = start "echo ready $$ in $PWD; exec sleep 1000"
    eventually("it is ready", function() return child:state() end)
    local pid = child:pid()
    uv.chdir "/"
    kill(pid)
    eventually("a restart", function() return child:pid() and child:pid() ~= pid end)
    uv.chdir(home)
    wait_for(child, ("ready %d in %s"):format(child:pid(), home))
  end)

  it("may open as many files as the system allows, unlike its host", function()
    local host = subprocess.output_of "ulimit -Sn; ulimit -Hn"
    local child = start "echo $(ulimit -Sn) $(ulimit -Hn); exec sleep 1000"
    local most = host:match "\n(%S+)\n$"
    wait_for(child, most .. " " .. most)
    assert.equal(host, subprocess.output_of "ulimit -Sn; ulimit -Hn")
  end)

  it("is refused when there is no such program", function()
    local child, message = node_core.child { "/no/such/program" }
    assert.is_nil(child)
    assert.equal("/no/such/program: No such file or directory", message)
    for _, wrong in ipairs { false, {}, { 1 }, { "sh", true } } do
      assert.is_false((pcall(node_core.child, wrong)))
    end
  end)

  it("has time to end by itself, and is killed after that", function()
    local good, deaf = start(ECHO .. "; sleep 0.1; echo bye; exit 3"), start(DEAF)
    wait_for(good, "ready")
    wait_for(deaf, "ready")
    good:stop(watchdog.SECONDS)
    assert.equal("bye", good:state())
    local pid, begin = deaf:pid(), core.now()
    deaf:stop(0.2)
    assert.is_true(core.now() - begin >= 0.2)
    assert.is_true(is_gone(pid))
    for _, child in ipairs { good, deaf } do
      assert.is_nil(child:pid())
      assert.is_nil(child:pid())
      child:stop(watchdog.SECONDS)
    end
  end)

  it("ends during a pause, when it is stopped", function()
    local child = start "exit 1"
    eventually("a pause", function() return child:restarts() >= 3 end)
    child:stop(watchdog.SECONDS)
    assert.is_nil(child:pid())
  end)

  it("gets nothing of its host's but standard error, and a session of its own", function()
    local file = assert(io.open "/dev/null")
    local child = start(ECHO) -- which opens no file of its own once it is ready
    wait_for(child, "ready")
    local of_child = "/proc/" .. child:pid()
    assert.equal("0\n1\n2\n", subprocess.output_of("ls " .. of_child .. "/fd"))
    local session = scratch.read(of_child .. "/stat"):match "%) %u %d+ %d+ (%d+)"
    assert.equal(child:pid(), tonumber(session))
    file:close()
  end)

  it("leaves no descriptor open, and none for others", function()
    local before = handles.descriptors()
    for _ = 1, 3 do
      local child = start(ECHO)
      wait_for(child, "ready")
      local pid = child:pid()
      local other = start(DEAF)
      local popen = assert(io.popen("cat >/dev/null", "w"))
      child:stop(watchdog.SECONDS)
      popen:close()
      other:stop()
      assert.is_true(is_gone(pid))
      assert.is_nil((node_core.child { "/no/such/program" }))
    end
    assert.equal(before, handles.descriptors())
  end)

  it("has time to end by itself also when the collector ends it", function()
    local place = scratch.new()
    local said = place:fresh "said"
    local function drop()
      local script = ("%s; sleep 0.1; echo bye >%s"):format(ECHO, said)
      local child = assert(node_core.child { "sh", "-c", script })
      wait_for(child, "ready")
      return child:pid()
    end
    local pid = drop()
    finalizers.collect()
    assert.is_true(is_gone(pid))
    assert.equal("bye\n", scratch.read(said))
    place:close()
  end)

  it("is not killed when the kernel tells it twice that its host has ended", function()
    local place = scratch.new()
    local told = place:fresh "told"
    local child = start("exec " .. subprocess.lua_command("-e", ([[
      local core, node_core = require "dqlite.core", require "dqlite.node_core"
      local function say(text) io.write(text, "\n") io.flush() end
      node_core.outlive_host()
      say "ready"
      node_core.command(3600)
      say "leaving"
      while not io.open(%q) do core.sleep(0.01) end
      say "bye"
      core.sleep(3600)]]):format(told)))
    wait_for(child, "ready")
    local pid = child:pid()
    kill(pid, "ALRM")
    wait_for(child, "leaving")
    kill(pid, "ALRM")
    scratch.write(told, "")
    wait_for(child, "bye")
    eventually("its end, when its time is over", function() return is_gone(pid) end)
    place:close()
  end)

  it("stays with its host after a fork", function()
    local child = start(ECHO)
    wait_for(child, "ready")
    local pid = child:pid()
    subprocess.fork(function()
      assert.is_nil(child:pid())
      assert.is_nil(child:state())
      assert.is_false(child:tell "no")
      child:stop(watchdog.SECONDS)
      started, child = nil, nil
      finalizers.collect()
    end)
    assert.equal(pid, child:pid())
    assert.is_true(child:tell "yes")
    wait_for(child, "got yes")
  end)
end)

-- A program that prints the ids of itself and of its child, and then does what it is told.
local HOST = [[
  local script = "echo ready; exec sleep 1000"
  local child = assert(require "dqlite.node_core".child { "sh", "-c", script })
  while child:state() ~= "ready" do os.execute "sleep 0.01" end
  print(io.open "/proc/self/stat":read "*l":match "^%d+", child:pid())
  io.flush()
  ]]

describe("a host", function()
  it("that is killed takes its child with it", function()
    local host = assert(io.popen("exec " .. subprocess.lua_command("-e", HOST .. [[
      while true do os.execute "sleep 0.1" end]])))
    local own, pid = host:read "*l":match "^(%d+)%s+(%d+)$"
    assert.is_false(has_ended(tonumber(pid)))
    kill(tonumber(own))
    host:close()
    eventually("the child's end", function() return has_ended(tonumber(pid)) end)
  end)

  it("that ignores SIGCHLD has a child that is started again", function()
    local out = subprocess.output_of("trap '' CHLD; exec "
      .. subprocess.lua_command("-e", HOST .. [[
      for _ = 1, 2 do
        local pid = child:pid()
        os.execute("kill -9 " .. pid)
        while not child:pid() or child:pid() == pid do os.execute "sleep 0.01" end
      end
      print(child:restarts())
      child:stop()
      print(tostring((child:pid())))]]))
    assert.matches("^%d+\t%d+\n2\nnil\n$", out)
  end)
end)
