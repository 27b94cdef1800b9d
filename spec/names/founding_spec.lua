-- A machine without data or other members, at an address that a cluster may still be dialing.
-- Tags: #slow (each start without members listens for some seconds)
local eventually = require "spec.support.eventually"
local network = require "spec.support.network"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local FIRST, OTHERS = "10.9.0.201:9001", "10.9.0.202:9001,10.9.0.203:9001"

describe("the first machine of a cluster, after it has lost its disk", function()
  local place
  local machines = {}

  local function start(i, ...)
    machines[i]:start(place:fresh "log", "DQLITE_LATENCY=0.1", "--dir", place:fresh "node",
      "--address", ("10.9.0.%d:9001"):format(machines[i].host), ...)
  end

  local function await(i, text)
    eventually(text, function() return machines[i].node:output():find(text, 1, true) end)
  end

  local function run(addresses, ...)
    return subprocess.output_of(subprocess.luadqlite(nil, "--cluster", addresses, "--timeout",
      tostring(watchdog.SECONDS), ...) .. " 2>&1")
  end

  local function replace_first(...)
    machines[1].node:stop "TERM"
    start(1, ...)
  end

  setup(function()
    for i = 1, 3 do machines[i] = network.add("found" .. i, 200 + i) end
  end)

  before_each(function()
    place = scratch.new()
    start(1)
    for i = 2, 3 do start(i, "--members", FIRST) end
    eventually("all vote", function() return run(FIRST, "status"):find "loss of 1 more" end)
    run(FIRST, "sql", "shop", "CREATE TABLE orders (item)")
  end)

  after_each(function()
    for _, machine in ipairs(machines) do machine.node:stop "TERM" end
    place:close()
  end)

  it("founds no cluster, and rejoins as its message says", function()
    for _, options in ipairs { {}, { "--members", FIRST } } do
      replace_first(table.unpack(options))
      await(1, "restart this node with all addresses in --members")
    end
    replace_first("--members", FIRST .. "," .. OTHERS)
    await(1, "ready:")
    assert.matches("orders", run(FIRST, "sql", "shop", "SELECT name FROM sqlite_schema"))
  end)

  it("founds one once it has been removed, although Raft still dials it", function()
    replace_first()
    await(1, "luadqlite remove " .. FIRST)
    eventually("it is removed", function()
      run(OTHERS, "remove", FIRST)
      return not run(OTHERS, "status"):find(FIRST, 1, true)
    end)
    replace_first()
    await(1, "ready:")
  end)
end)
