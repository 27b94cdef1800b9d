-- When `luadqlite node` takes its child for hung. spec/live/command/node_start_spec.lua and
-- spec/packaging/install/procedures.sh stop a real one.
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "dqlite.command.watchdog"

-- Returns the numbers of the probes, out of 200, after which the node is restarted. `change` gets
-- the number of a probe and a silent, idle node.
local function restarts(change)
  local node, found = nil, {}
  local dog = watchdog.new(function() return node.is_silent end,
    function() return not node.is_hidden and node or nil end)
  for i = 1, 200 do
    node = { state = "ready", pid = 7, is_silent = true, cpu_seconds = 100 + i / 100 }
    change(i, node)
    found[#found + 1] = dog:probe(node) and i
  end
  return found
end

describe("the watchdog of `luadqlite node`", function()
  it("restarts a node after 60 failed probes in a row", function()
    assert.same({ 60, 120, 180 }, restarts(function() end))
    assert.same({ 119, 179 }, restarts(function(i, node) node.is_silent = i ~= 59 end))
    assert.same({ 89, 149 }, restarts(function(i, node) node.pid = i < 30 and 7 or 8 end))
  end)

  it("leaves a node alone that computes, waits for a disk, or cannot be inspected", function()
    assert.same({}, restarts(function(i, node) node.cpu_seconds = i / 20 end))
    assert.same({}, restarts(function(i, node) node.waits_for_disk = i % 50 == 0 end))
    assert.same({}, restarts(function(_, node) node.is_hidden = true end))
  end)

  it("restarts a node that is not ready only if it is stopped", function()
    assert.same({ 160 }, restarts(function(i, node)
      node.state, node.is_stopped = "waiting", i > 100
    end))
  end)

  it("sees whether a process computes or is stopped", function()
    local place = scratch.new()
    local process = leashed.start("sh -c 'while :; do :; done'", place:fresh "log")
    finally(function()
      process:kill()
      place:close()
    end)
    eventually("it has computed", function()
      return watchdog.inspect(process.pid).cpu_seconds >= 0.05
    end)
    assert.is_false(watchdog.inspect(process.pid).is_stopped)
    subprocess.output_of("kill -STOP " .. process.pid)
    eventually("it is stopped", function() return watchdog.inspect(process.pid).is_stopped end)
    assert.is_nil(watchdog.inspect(2 ^ 30))
  end)

  it("sees whether any thread waits for a disk", function()
    local proc = scratch.new()
    finally(function() proc:close() end)
    local function set_state(dir, state)
      scratch.run(proc.path, "mkdir -p " .. dir)
      scratch.write(("%s/%s/stat"):format(proc.path, dir),
        ("7 (a) D b) %s 1 7 7 0 -1 4194304 90 0 0 0 150 50 0 0 20 0 3\n"):format(state))
    end
    for _, dir in ipairs { "7", "7/task/7", "7/task/8", "7/task/9" } do set_state(dir, "S") end
    assert.same({ cpu_seconds = 2, is_stopped = false, waits_for_disk = false },
      watchdog.inspect(7, proc.path))
    set_state("7/task/8", "D")
    assert.is_true(watchdog.inspect(7, proc.path).waits_for_disk)
  end)
end)
