-- The loop of a host (dqlite.host): what it reports to the host, and what its steps do.
-- Tags: #waits
local clock = require "spec.support.library_clock"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local driver = require "spec.support.host_driver"
local loops = require "dqlite.loop"
local raises = require "spec.support.raises"
local stderr = require "spec.support.stderr"
local watchdog = require "spec.support.watchdog"

local close = rawget(coroutine, "close") -- Lua 5.4

local host

local function new() host = dqlite.host.new() end

-- Checks that nobody waits and nothing is watched.
local function verify_idle()
  assert.is_true(host:is_idle())
  assert.is_nil(host:timeout())
  assert.same({}, host:pollfds())
end

local function run_all() driver.drive(host, function() return false end, watchdog.SECONDS) end

after_each(clock.reset)

describe("a task of the loop", function()
  before_each(new)
  after_each(verify_idle)

  it("begins in the next step, with its arguments", function()
    local got
    host:spawn(function(...) got = { ... } end, 1, "two")
    assert.is_nil(got)
    assert.equal(0, host:timeout())
    assert.is_false(host:step())
    assert.same({ 1, "two" }, got)
  end)

  it("returns its results or its error to those who wait for it", function()
    local answers
    host:spawn(function()
      local good = host:spawn(function() host.sleep(0.001) return 1, nil, 3 end)
      local bad = host:spawn(function() error("as asked", 0) end)
      answers = { good:wait() }
      answers.ok, answers.err = pcall(bad.wait, bad)
    end)
    stderr.of(run_all)
    assert.same({ 1, nil, 3, ok = false, err = "as asked" }, answers)
  end)

  it("has its error reported if nobody waits for it, and the step continues", function()
    local others = 0
    host:spawn(function() error "first" end)
    host:spawn(function() others = others + 1 end)
    local text = stderr.of(function() host:step() end)
    assert.matches("a task failed: .*host_loop_spec.*first", text)
    assert.equal(1, others)
  end)

  it("sleeps until its deadline", function()
    local order = {}
    for _, hours in ipairs { 3, 1, 2 } do
      host:spawn(function()
        dqlite.sleep(hours * clock.HOUR)
        order[#order + 1] = hours
      end)
    end
    for n = 0, 3 do
      host:step()
      assert.equal(n, #order)
      clock.shift(clock.HOUR)
    end
    assert.same({ 1, 2, 3 }, order)
  end)

  it("reports the earliest deadline to the host", function()
    local other = dqlite.host.new()
    local began = core.now()
    for _, hours in ipairs { 2, 1, 3 } do other:spawn(dqlite.sleep, hours * clock.HOUR) end
    assert.is_true(other:step())
    local due = other:timeout()
    assert.is_true(due >= began + clock.HOUR - core.now() and due <= clock.HOUR, due)
    assert.is_false(other:is_idle())
    assert.same({}, other:pollfds())
  end)

  it("gives others a turn with a sleep of 0", function()
    local order = {}
    for _, name in ipairs { "a", "b" } do
      host:spawn(function()
        for i = 1, 2 do
          order[#order + 1] = name .. i
          dqlite.sleep(0)
        end
      end)
    end
    run_all()
    assert.same({ "a1", "b1", "a2", "b2" }, order)
  end)

  it("uses the loop that is taking a step, as dqlite.spawn does", function()
    local seen = {}
    host:spawn(function()
      seen[1] = loops.select() == host
      seen[2] = dqlite.spawn(function() return loops.select() == host end):wait()
      coroutine.wrap(function() seen[3] = loops.select() == host end)()
    end)
    run_all()
    assert.same({ true, true, true }, seen)
    assert.equal("blocking", loops.select().name)
  end)

  it("may belong to one of several loops, each with its own steps", function()
    local other, order = dqlite.host.new(), {}
    host:spawn(function() order[#order + 1] = loops.select() == host end)
    other:spawn(function() order[#order + 1] = loops.select() == other end)
    other:step()
    assert.same({ true }, order)
    host:step()
    assert.same({ true, true }, order)
    assert.is_true(other:is_idle())
  end)

  it("may run a step of another loop", function()
    local other, inner = dqlite.host.new(), nil
    host:spawn(function()
      other:spawn(function() inner = loops.select() == other end)
      other:step()
      inner = inner and loops.select() == host
    end)
    host:step()
    assert.is_true(inner)
  end)
end)

describe("a condition of the loop", function()
  before_each(new)
  after_each(verify_idle)

  local function waiter(cond, log, name, deadline)
    host:spawn(function()
      local woken = cond:wait(deadline)
      log[#log + 1] = name .. ":" .. tostring(woken)
    end)
  end

  it("wakes waiting coroutines in order", function()
    local cond, log = host.cond(), {}
    for _, name in ipairs { "a", "b", "c" } do waiter(cond, log, name) end
    assert.is_false(host:step()) -- nobody but a signal could end it
    cond:signal()
    cond:signal()
    run_all()
    assert.same({ "a:true", "b:true" }, log)
    cond:signal()
    run_all()
    assert.same({ "a:true", "b:true", "c:true" }, log)
  end)

  it("reports that the deadline has passed", function()
    local cond, log = host.cond(), {}
    waiter(cond, log, "late", core.now() + 0.002)
    run_all()
    assert.same({ "late:false" }, log)
    cond:signal()
    waiter(cond, log, "next")
    run_all()
    assert.same({ "late:false", "next:true" }, log)
  end)

  if close then
    it("is left by a coroutine that is closed", function()
      local told, threads = 0, {}
      local cond = host.cond(function() told = told + 1 end)
      for i = 1, 2 do
        host:spawn(function()
          threads[i] = coroutine.running()
          cond:wait(core.now() + 3600)
        end)
      end
      host:step()
      close(threads[1])
      assert.equal(1, told)
      assert.is_false(host:is_idle())
      close(threads[2])
      assert.equal(2, told)
      assert.is_false(cond:is_awaited())
    end)
  end
end)

describe("a step", function()
  before_each(new)
  after_each(verify_idle)

  it("cannot be taken during a step", function()
    local ok, err
    host:spawn(function() ok, err = pcall(host.step, host) end)
    host:step()
    assert.is_false(ok)
    assert.matches("step cannot be called inside a step", err)
  end)

  it("accepts a list or nothing", function()
    raises("step takes a list of descriptors, not a number", function() host:step(3) end)
    raises("wait takes a number of seconds", function() host:wait("long") end)
    raises("a task requires a function, not a nil", function() host:spawn() end)
  end)

  it("ignores descriptors that nobody waits for", function()
    assert.is_false(host:step({ 0, 1, 99999 }, 3))
  end)

  it("starts new tasks in the next step", function()
    local ran = false
    host:spawn(function() host:spawn(function() ran = true end) end)
    assert.is_true(host:step())
    assert.is_false(ran)
    assert.is_false(host:step())
    assert.is_true(ran)
  end)

  it("does not wait if there is nothing to wait for", function()
    local began = core.now()
    local _, n = host:wait()
    assert.equal(0, n)
    host:wait(0.002)
    assert.is_true(core.now() - began >= 0.002)
  end)
end)

describe("a wait on the loop", function()
  before_each(new)
  after_each(verify_idle)

  it("is refused outside of a coroutine", function()
    raises("only a coroutine can wait: wrap this in host:spawn",
      function() dqlite.connect("127.0.0.1:1", { loop = host }) end)
    local conn, err = dqlite.connect("not an address", { loop = host })
    assert.is_nil(conn)
    assert.equal("value", err.kind)
  end)

  it("is refused in a function that C code calls", function()
    local ok, err
    host:spawn(function()
      ok, err = pcall(string.gsub, "x", "x", function() dqlite.sleep(0.001) end)
    end)
    run_all()
    -- LuaJIT and Lua 5.3 know beforehand; Lua 5.2 has to try
    assert.is_false(ok)
    assert.matches("nothing can wait here", err)
  end)

  it("is interrupted if something else resumes the coroutine", function()
    local thread, ok, err
    host:spawn(function()
      thread = coroutine.running()
      ok, err = pcall(dqlite.sleep, 3600)
    end)
    host:step()
    local _, value = coroutine.resume(thread, "mine")
    assert.is_false(ok)
    assert.matches("resumed by something other than the loop", err)
    assert.is_nil(value)
  end)

  it("returns nothing to foreign code that it could take for a value", function()
    local thread = coroutine.create(function() host.sleep(0.001) end)
    local _, value = coroutine.resume(thread)
    assert.is_false((pcall(function() return value.field end)))
    assert.matches("do not call from a generator", tostring(value))
    run_all()
    assert.equal("dead", coroutine.status(thread))
  end)

  it("on the blocking loop is refused during a step", function()
    local ok, err
    host:spawn(function()
      ok, err = pcall(dqlite.connect, "127.0.0.1:1", { loop = "blocking" })
    end)
    host:step()
    assert.is_false(ok)
    assert.matches("a blocking call would freeze the host program", err)
  end)

  if close then
    it("ends when its coroutine is closed", function()
      local thread
      host:spawn(function()
        thread = coroutine.running()
        dqlite.sleep(3600)
      end)
      assert.is_true(host:step())
      close(thread)
    end)
  end
end)

describe("poll over descriptors", function()
  it("waits until the time is over", function()
    local began = core.now()
    assert.equal(0, core.poll_fds({}, {}, 0, 0.002, {}))
    assert.is_true(core.now() - began >= 0.002)
  end)

  it("reports invalid descriptors like ready ones, and checks only the first n", function()
    local ready, read = {}, core.POLL_READ
    assert.equal(1, core.poll_fds({ 1000000, 1000001 }, { read, read }, 1, 5, ready))
    assert.same({ 1000000 }, ready)
  end)

  it("accepts lists and a count", function()
    assert.is_false((pcall(core.poll_fds, {}, {}, -1, 0, {})))
    assert.is_false((pcall(core.poll_fds, {}, nil, 0, 0, {})))
  end)
end)
