-- The loop that a call uses, for every place where it can be made (docs/event-loops.md).
if not pcall(require, "cqueues") then return pending "the choice of a loop: needs cqueues" end

local cqueues = require "cqueues"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local fake_tcp = require "spec.support.fake.tcp"
local handles = require "spec.support.handles"
local loops = require "dqlite.loop"
local no_probes = require "spec.support.no_probes"
local raises = require "spec.support.raises"
local selection = require "spec.support.selection"
local state_of = require "dqlite.util.class".state_of
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local function name(loop)
  return loops.select(loop).name
end

-- Returns the results of a function in a callback of luv, in the main thread.
local function in_callback(fn)
  local answer
  local timer = uv.new_timer()
  timer:start(0, 0, function()
    timer:close()
    answer = { pcall(fn) }
  end)
  uv.run()
  return answer[1], answer[2]
end

-- Returns the results of a function in a coroutine of a cqueues controller.
local function in_controller(fn)
  local answer
  local controller = cqueues.new()
  controller:wrap(function() answer = { pcall(fn) } end)
  assert(controller:loop())
  controller:close()
  assert(answer[1], answer[2])
  return answer[2]
end

-- Returns the results of a function in a step of a host's loop.
local function in_step(fn)
  local host, answer = dqlite.host.new(), nil
  host:spawn(function() answer = { pcall(fn) } end)
  host:step()
  assert(answer[1], answer[2])
  return answer[2]
end

local PLACES = {
  { "the main chunk", "blocking", function(fn) return fn() end },
  { "a coroutine while no loop runs", "blocking", function(fn) return coroutine.wrap(fn)() end },
  { "run", "luv", function(fn) return dqlite.run(fn) end, runs = true },
  { "spawn", "luv", function(fn)
    return dqlite.run(function() return dqlite.spawn(fn):wait() end)
  end, runs = true },
  { "a coroutine of one's own in run", "luv", function(fn)
    return dqlite.run(function() return coroutine.wrap(fn)() end)
  end, runs = true },
  { "a coroutine in a callback", "luv", function(fn)
    return select(2, in_callback(function() return coroutine.wrap(fn)() end))
  end },
  { "a callback, in the main thread", "blocking", function(fn)
    return select(2, in_callback(fn))
  end },
  { "the main chunk after the loop has run", "blocking", function(fn)
    if selection.waits then dqlite.run(function() dqlite.sleep(0) end) end
    return fn()
  end },
  { "a controller", "cqueues", in_controller },
  { "a coroutine of one's own in a controller", "cqueues", function(fn)
    return in_controller(function() return coroutine.wrap(fn)() end)
  end },
  { "spawn in a controller", "cqueues", function(fn)
    return in_controller(function() return dqlite.spawn(fn):wait() end)
  end, runs = true },
  { "a controller in run", "cqueues", function(fn)
    return dqlite.run(function() return in_controller(fn) end)
  end, runs = true },
  { "a controller in a step of a host", "cqueues", function(fn)
    return in_step(function() return in_controller(fn) end)
  end, runs = true },
  { "a step of a host in a controller", "host", function(fn)
    return in_controller(function() return in_step(fn) end)
  end, runs = true },
  { "a coroutine of one's own in a step of a host", "host", function(fn)
    return in_step(function() return coroutine.wrap(fn)() end)
  end, runs = true },
  { "a callback of luv's loop in a controller", "luv", function(fn)
    return in_controller(function()
      return select(2, in_callback(function() return coroutine.wrap(fn)() end))
    end)
  end },
  { "the main chunk after a controller", "blocking", function(fn)
    if selection.waits then in_controller(function() dqlite.sleep(0) end) end
    return fn()
  end },
}

if selection.waits then -- the inner one waits inside the pcall of the outer one
  PLACES[#PLACES + 1] = { "a controller in a controller", "cqueues", function(fn)
    return in_controller(function() return in_controller(fn) end)
  end }
end

local REFUSED = "needs LuaJIT, or Lua 5.2 or later"
local NEEDY = { luv = true, cqueues = true, host = true } -- loops that need this

-- Where coroutines cannot wait, these loops are refused, as are run and spawn.
local function assert_taken(expected, place, loop)
  local _, taken = pcall(place[3], function() return name(loop) end)
  if selection.waits or not NEEDY[expected] and not place.runs then
    return assert.equal(expected, taken)
  end
  assert.matches(REFUSED, taken)
end

setup(no_probes.install)
teardown(no_probes.remove)

describe("the default loop in", function()
  for _, place in ipairs(PLACES) do
    it(place[1], function() assert_taken(place[2], place) end)

    it(place[1] .. ", where one is asked for", function()
      assert_taken("luv", place, "luv")
      assert_taken("cqueues", place, "cqueues")
      assert_taken("blocking", place, "blocking")
      assert_taken("own", place, { name = "own" })
    end)
  end
end)

-- Where no coroutine can wait, there is nothing but that refusal to test.
local it_waits = selection.waits and it or function() end

describe("a connection's loop", function()
  local server

  before_each(function() server = fake_tcp.start(fake.server()) end)

  after_each(function()
    handles.settle()
    assert.same({}, handles.list())
    server:stop()
  end)

  it_waits("is luv in a coroutine while luv's loop runs, and does not change", function()
    local conn = dqlite.run(function() return assert(dqlite.connect(server.address)) end)
    assert.equal("luv", state_of(conn).channel.loop.name)
    assert.equal(1, dqlite.run(function() return conn:fetchval "SELECT 1" end))
    raises("only a coroutine can wait", function() conn:fetchval "SELECT 1" end)
    conn:close()
  end)

  it_waits("is luv in a coroutine that a callback has started", function()
    local conn
    local timer = uv.new_timer()
    timer:start(0, 0, function()
      timer:close()
      coroutine.wrap(function() conn = assert(dqlite.connect(server.address)) end)()
    end)
    uv.run()
    assert.equal("luv", state_of(conn).channel.loop.name)
    conn:close()
  end)

  it_waits("can be luv in a coroutine before the loop runs", function()
    local conn
    coroutine.wrap(function()
      conn = assert(dqlite.connect(server.address, { loop = "luv" }))
    end)()
    assert.is_nil(conn)
    uv.run()
    assert.equal(1, dqlite.run(function() return conn:fetchval "SELECT 1" end))
    conn:close()
  end)

  it_waits("cannot be luv in the main program, and the error says what to do", function()
    raises("dqlite.run", function() dqlite.connect(server.address, { loop = "luv" }) end)
    handles.turn(3)
    assert.equal(0, server.accepted)
  end)

  it("cannot be one that is missing or does not run", function()
    local refused = selection.waits and "run by a controller" or REFUSED
    raises(refused, function() dqlite.connect(server.address, { loop = "cqueues" }) end)
    raises("needs nginx", function() dqlite.connect(server.address, { loop = "nginx" }) end)
    for _, loop in ipairs { "libev", 1, true } do
      raises("option 'loop'", function() dqlite.connect(server.address, { loop = loop }) end)
    end
  end)
end)

describe("in a separate process", function()
  it("neither require 'dqlite' nor a blocking call loads cqueues", function()
    assert.equal("nil\n", subprocess.run [[
      local dqlite = require "dqlite"
      dqlite.sleep(0)
      dqlite.connect("127.0.0.1:1")
      print(package.loaded.cqueues)
    ]])
  end)

  -- Prepended to a program: only this tree is installed.
  local ALONE = [[
    package.path = package.path:match "^[^;]+;[^;]+"
    package.cpath = package.cpath:match "^[^;]+"
  ]]

  it("the cqueues loop raises if cqueues is not installed", function()
    local text = subprocess.run(ALONE .. [[
      local dqlite = require "dqlite"
      print(pcall(function() dqlite.connect("127.0.0.1:1", { loop = "cqueues" }) end))
    ]])
    assert.matches("^false\t.-" .. (selection.waits
      and "the cqueues loop needs the cqueues module: module 'cqueues'" or REFUSED), text)
  end)

  it("require 'dqlite' does not load luv", function()
    assert.equal("nil\n", subprocess.run [[
      require "dqlite"
      print(package.loaded.luv)
    ]])
  end)

  it("a blocking sleep and a failing connect do not load luv", function()
    assert.equal("connect\tnil\n", subprocess.run [[
      local dqlite = require "dqlite"
      dqlite.sleep(0.001)
      local conn, err = dqlite.connect("127.0.0.1:1")
      print(err.kind, package.loaded.luv)
    ]])
  end)

  for _, use in ipairs {
    "dqlite.run(print)", "dqlite.spawn(print)",
    "dqlite.connect('127.0.0.1:1', { loop = 'luv' })",
  } do
    it_waits("luv for a coroutine raises before the main program has loaded it: " .. use, function()
      local text = subprocess.run(([[
        local dqlite = require "dqlite"
        print(coroutine.wrap(function()
          return pcall(function() %s end)
        end)())
        print(package.loaded.luv)
        require "luv"
        print((coroutine.wrap(function()
          return pcall(function() %s end)
        end)()))
      ]]):format(use, use))
      assert.matches("^false\t.-require 'luv' in the main chunk first", text)
      assert.matches("\nnil\n", text)
    end)

    it_waits("luv raises if it is not installed: " .. use, function()
      local text = subprocess.run(ALONE .. ([[
        local dqlite = require "dqlite"
        print(pcall(function() %s end))
        print(dqlite.connect("127.0.0.1:1"))
      ]]):format(use))
      assert.matches("^false\t.-the luv loop needs the luv module: module 'luv' not found", text)
      assert.matches("\nnil\tconnect: ", text)
    end)
  end

  it_waits("the main program need not load luv itself", function()
    assert.equal("inside\n", subprocess.run [[
      local dqlite = require "dqlite"
      print(dqlite.run(function()
        dqlite.sleep(0.001)
        return "inside"
      end))
    ]])
  end)

  it_waits("a program can end with open connections and waiting coroutines", function()
    assert.equal("done\n", subprocess.run [[
      local dqlite = require "dqlite"
      local fake_tcp = require "spec.support.fake.tcp"
      local fake = require "spec.support.fake"
      local server = fake_tcp.start(fake.server())
      dqlite.run(function()
        conn = assert(dqlite.connect(server.address))
        local other = assert(dqlite.connect(server.address))
        server.source:on("SELECT 2", {})
        dqlite.spawn(function() other:fetch "SELECT 2" end)
        dqlite.spawn(function() dqlite.sleep(3600) end)
        dqlite.sleep(0.005)
      end)
      print "done"
    ]])
  end)
end)
