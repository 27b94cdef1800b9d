-- What happens while no name server answers.
local attempts = require "spec.support.attempts"
local core = require "dqlite.core"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"
local watchdog = require "spec.support.watchdog"

-- How a program waits on each loop, and does something else meanwhile.
local LOOPS = {
  blocking = "try()",
  luv = "dqlite.spawn(beside) dqlite.run(try)",
  cqueues = [[local controller = require "cqueues".new()
    controller:wrap(beside)
    controller:wrap(try)
    assert(controller:loop())]],
  host = [[local host = dqlite.host.new()
    host:spawn(beside)
    host:spawn(try)
    while host:step(host:wait()) do end]],
}

local PROGRAM = [[
local dqlite = require "dqlite"
local turns = 0
local function beside()
  for _ = 1, 5 do
    dqlite.sleep(0.01)
    turns = turns + 1
  end
end
local function try()
  local conn, err = dqlite.connect("db.example:9001", { connect_timeout = %g })
  print(conn, err.kind, err.message, turns)
end
%s]]

describe("a name that no server knows in time", function()
  local silent

  setup(function()
    scratch.write("/etc/resolv.conf", "nameserver 10.9.0.1\noptions timeout:30 attempts:5\n")
    silent = uv.new_udp()
    assert(silent:bind("10.9.0.1", 53))
  end)
  teardown(function()
    silent:close()
    uv.run "nowait"
    scratch.write("/etc/resolv.conf", "")
  end)

  it("may be one of many, and takes few descriptors however often it is asked for", function()
    assert.equal("300\ttrue\n", (subprocess.run [[
      local dqlite, handles = require "dqlite", require "spec.support.handles"
      local timeouts, before = 0, handles.descriptors()
      for i = 1, 300 do
        local address = ("db-%d.example:9001"):format(math.min(i, 50))
        local _, err = dqlite.connect(address, { connect_timeout = 0.001 })
        if err.kind == "timeout" then timeouts = timeouts + 1 end
      end
      print(timeouts, handles.descriptors() - before < 130)]]))
  end)

  for loop, code in pairs(LOOPS) do
    it("holds up no other coroutine, and no longer than the deadline: " .. loop, function()
      local pattern = "^nil\ttimeout\t.*its name was not found in time.*\t"
        .. (loop == "blocking" and 0 or 5)
      local is_late = attempts.with_growing_timeout(0.5, function(seconds)
        local deadline = core.now() + seconds + watchdog.SECONDS -- the resolver takes 150 s
        local said = subprocess.run(PROGRAM:format(seconds, code))
        if core.now() > deadline then return true end
        assert.matches(pattern, said)
      end)
      assert(not is_late, "it has waited for the resolver")
    end)
  end
end)
