-- dqlite.run, spawn, wait and sleep, as described in docs/event-loops.md.
-- Tags: #waits
local clock = require "spec.support.library_clock"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local handles = require "spec.support.handles"
local luv = require "dqlite.loop.backend.luv"
local raises = require "spec.support.raises"
local stderr = require "spec.support.stderr"
local uv = require "luv"

local close = rawget(coroutine, "close") -- Lua 5.4

local verify = handles.verify

local function values(...)
  return { n = select("#", ...), ... }
end

after_each(clock.reset)

describe("run", function()
  after_each(verify)

  it("passes arguments to the function, and returns its results", function()
    local got
    local back = values(dqlite.run(function(...)
      got = values(...)
      return nil, 2, nil
    end, nil, "b", nil))
    assert.same({ n = 3, nil, "b", nil }, got)
    assert.same({ n = 3, nil, 2, nil }, back)
    assert.same({ n = 0 }, values(dqlite.run(function() end)))
  end)

  it("returns results that were only known after a wait", function()
    assert.same({ n = 3, 1, nil, nil }, values(dqlite.run(function(...)
      dqlite.sleep(0.001)
      return ...
    end, 1, nil, nil)))
  end)

  for name, odd in pairs(stderr.ODD_ERRORS) do
    it("raises the function's error unchanged: " .. name, function()
      for _, wait in ipairs { false, true } do
        local text, ok, raised = stderr.of(pcall, dqlite.run, function()
          if wait then dqlite.sleep(0.0005) end
          error(odd.value)
        end)
        assert.is_false(ok)
        if type(odd.value) == "string" then
          assert.matches("task_spec.lua:%d+: broken$", raised)
        else
          -- Lua 5.5 raises a text instead of nil
          assert.is_true(rawequal(select(2, pcall(error, odd.value)), raised))
        end
        assert.equal("", text)
      end
    end)
  end

  it("runs the function in a coroutine that can wait, while luv's loop runs", function()
    dqlite.run(function()
      local thread, is_main = coroutine.running()
      assert.is_truthy(thread)
      assert.is_falsy(is_main)
      assert.is_truthy(uv.loop_mode())
    end)
    assert.is_nil(uv.loop_mode())
  end)

  it("fails inside another run, which continues", function()
    assert.equal("fine", dqlite.run(function()
      raises("use dqlite.spawn", function() dqlite.run(print) end)
      dqlite.sleep(0.001)
      raises("use dqlite.spawn", function() dqlite.run(print) end)
      return "fine"
    end))
  end)

  it("fails in a callback of luv, which continues", function()
    local ok, message
    local timer = uv.new_timer()
    dqlite.run(function()
      timer:start(1, 0, function()
        timer:close()
        ok, message = pcall(dqlite.run, print)
      end)
      eventually("it has ended", function() return ok ~= nil end)
    end)
    assert.is_false(ok)
    assert.matches("task_spec.lua:%d+: ", message)
    assert.matches("use dqlite.spawn", message)
  end)

  it("works in a coroutine if no loop runs", function()
    local result = coroutine.wrap(function()
      return dqlite.run(function()
        dqlite.sleep(0.001)
        return "inside"
      end)
    end)()
    assert.equal("inside", result)
  end)

  it("accepts only a function", function()
    raises("a task requires a function, not a nil", function() dqlite.run() end)
    raises("a task requires a function, not a table", function() dqlite.run {} end)
  end)

  it("raises if the function waits for something that cannot happen", function()
    local cond = luv.cond()
    raises("nothing is left to wait for", function() dqlite.run(function() cond:wait() end) end)
    assert.equal(1, dqlite.run(function() return 1 end))
    cond:signal() -- lets the first one end
    dqlite.run(function() dqlite.sleep(0.001) end)
  end)

  it("raises if the function yields by itself", function()
    raises("nothing is left to wait for",
      function() dqlite.run(function() coroutine.yield() end) end)
  end)

  it("ends with its function; spawned tasks continue in the next run", function()
    local step
    dqlite.run(function()
      dqlite.spawn(function()
        step = "asleep"
        dqlite.sleep(clock.HOUR)
        step = "awake"
      end)
      dqlite.sleep(0)
    end)
    assert.equal("asleep", step)
    clock.let_time_out()
    uv.run()
    assert.equal("awake", step)
  end)

  it("continues if somebody stops luv's loop", function()
    assert.equal("whole", dqlite.run(function()
      uv.stop()
      dqlite.sleep(0.002)
      uv.stop()
      dqlite.sleep(0.002)
      return "whole"
    end))
  end)

  it("can be used a thousand times, and leaves nothing open", function()
    for i = 1, 1000 do assert.equal(i, dqlite.run(function() return i end)) end
  end)
end)

describe("spawn", function()
  after_each(verify)

  it("begins its function when the loop runs, not before", function()
    local begun, got = false, nil
    dqlite.run(function()
      local task = dqlite.spawn(function(...)
        begun, got = true, values(...)
      end, nil, 2, nil)
      assert.is_false(begun)
      task:wait()
    end)
    assert.same({ n = 3, nil, 2, nil }, got)
  end)

  it("works before the loop runs", function()
    local task = dqlite.spawn(function() return "early" end)
    assert.matches("running", tostring(task))
    assert.equal("early", dqlite.run(function() return task:wait() end))
    assert.matches("ended", tostring(task))
  end)

  it("works if the program itself calls uv.run", function()
    local slept
    dqlite.spawn(function()
      dqlite.sleep(0.001)
      slept = true
    end)
    uv.run()
    assert.is_true(slept)
  end)

  it("works in a callback of luv", function()
    local slept
    local timer = uv.new_timer()
    timer:start(1, 0, function()
      timer:close()
      dqlite.spawn(function()
        dqlite.sleep(0.001)
        slept = true
      end)
    end)
    uv.run()
    assert.is_true(slept)
  end)

  it("begins its functions in order", function()
    local order = {}
    dqlite.run(function()
      for i = 1, 5 do dqlite.spawn(function() order[#order + 1] = i end) end
      dqlite.sleep(0)
    end)
    assert.same({ 1, 2, 3, 4, 5 }, order)
  end)

  it("accepts only a function", function()
    raises("a task requires a function, not a nil", function() dqlite.spawn() end)
  end)

  for name, odd in pairs(stderr.ODD_ERRORS) do
    it("reports an error once if nobody waits for the task: " .. name, function()
      local text, result = stderr.of(dqlite.run, function()
        local task = dqlite.spawn(function() error(odd.value) end)
        eventually("it has ended", function() return task.ok ~= nil end)
        assert.matches("failed", tostring(task))
        return "it goes on"
      end)
      assert.equal("it goes on", result)
      assert.equal(1, stderr.count(text, "dqlite: a task failed"))
      if odd.value == "broken" then
        assert.matches("task_spec.lua:%d+: broken", text)
        assert.matches("traceback", text)
      end
    end)
  end

  it("refuses an argument to wait, before and after the task has ended", function()
    dqlite.run(function()
      local task = dqlite.spawn(function() return 42, dqlite.sleep(0) end)
      for _ = 1, 2 do
        raises("wait takes no timeout", function() task:wait(0.1) end)
        raises("wait takes no timeout", function() task:wait { timeout = 1 } end)
        assert.equal(42, (task:wait()))
      end
    end)
  end)

  it("does not report errors of tasks that are waited for", function()
    local text = stderr.of(dqlite.run, function()
      local task = dqlite.spawn(function() error "broken" end)
      assert.is_false(pcall(task.wait, task))
      assert.is_false(pcall(task.wait, task))
    end)
    assert.equal("", text)
  end)
end)

describe("wait", function()
  after_each(verify)

  it("returns the task's results, including nils", function()
    dqlite.run(function()
      local task = dqlite.spawn(function()
        dqlite.sleep(0.001)
        return nil, 2, nil
      end)
      assert.same({ n = 3, nil, 2, nil }, values(task:wait()))
      assert.same({ n = 3, nil, 2, nil }, values(task:wait())) -- after the end
    end)
  end)

  it("raises the task's error, the same table", function()
    local raised = {}
    dqlite.run(function()
      local task = dqlite.spawn(function()
        dqlite.sleep(0.001)
        error(raised)
      end)
      for _ = 1, 2 do
        local ok, got = pcall(task.wait, task)
        assert.is_false(ok)
        assert.equal(raised, got)
      end
    end)
  end)

  it("needs no coroutine and no loop once the task has ended", function()
    local good = dqlite.spawn(function() return 1, nil end)
    local bad = dqlite.spawn(function() error("bad", 0) end)
    stderr.of(uv.run)
    assert.same({ n = 2, 1, nil }, values(good:wait()))
    assert.same({ n = 2, false, "bad" }, values(pcall(bad.wait, bad)))
  end)

  it("may be called by several coroutines", function()
    local got = {}
    dqlite.run(function()
      local task = dqlite.spawn(function()
        dqlite.sleep(0.002)
        return "result"
      end)
      local waiters = {}
      for i = 1, 10 do
        waiters[i] = dqlite.spawn(function()
          local result = task:wait()
          got[#got + 1] = result .. i
        end)
      end
      for i = 1, 10 do waiters[i]:wait() end
    end)
    assert.equal(10, #got)
    assert.equal("result1", got[1])
    assert.equal("result10", got[10])
  end)

  it("raises if a task waits for itself", function()
    local text = stderr.of(dqlite.run, function()
      local task
      task = dqlite.spawn(function()
        raises("would wait forever", function() task:wait() end)
      end)
      task:wait()
    end)
    assert.equal("", text)
  end)

  it("raises outside of a coroutine, and says what to do", function()
    local task = dqlite.spawn(function() return 1 end)
    raises("dqlite.run", function() task:wait() end)
    assert.equal(1, dqlite.run(function() return task:wait() end))
  end)

  it("raises if tasks wait for each other", function()
    local a, b
    raises("nothing is left to wait for", function() dqlite.run(function()
      a = dqlite.spawn(function() b:wait() end)
      b = dqlite.spawn(function() a:wait() end)
      a:wait()
    end) end)
  end)

  it("leaves the task's error to others if it is interrupted", function()
    local text = stderr.of(dqlite.run, function()
      local gate = luv.cond()
      local task = dqlite.spawn(function()
        gate:wait()
        error "nobody hears"
      end)
      local waiter = coroutine.create(function() task:wait() end)
      assert(coroutine.resume(waiter))
      dqlite.sleep(0.001)
      local ok, message = coroutine.resume(waiter)
      assert.is_false(ok)
      assert.matches("resumed by something other than", message)
      gate:signal()
      eventually("it has ended", function() return task.ok ~= nil end)
    end)
    assert.equal(1, stderr.count(text, "nobody hears"))
  end)

  it("continues for the others if one is interrupted", function()
    dqlite.run(function()
      local gate = luv.cond()
      local task = dqlite.spawn(function()
        gate:wait()
        return "result"
      end)
      local waiter = coroutine.create(function() task:wait() end)
      assert(coroutine.resume(waiter))
      local second = dqlite.spawn(function() return task:wait() end)
      dqlite.sleep(0)
      assert.is_false(coroutine.resume(waiter))
      gate:signal()
      assert.equal("result", second:wait())
    end)
  end)
end)

describe("sleep", function()
  after_each(verify)

  local function took(fn, ...)
    local started = uv.hrtime()
    fn(...)
    return (uv.hrtime() - started) / 1e9
  end

  it("lets other coroutines run under luv", function()
    local order = {}
    dqlite.run(function()
      local tasks = {}
      for i = 5, 1, -1 do
        tasks[#tasks + 1] = dqlite.spawn(function()
          dqlite.sleep(i * clock.HOUR)
          order[#order + 1] = i
        end)
      end
      dqlite.sleep(0)
      clock.shift(5 * clock.HOUR)
      for _, task in ipairs(tasks) do task:wait() end
    end)
    assert.same({ 1, 2, 3, 4, 5 }, order)
    assert.is_true(took(dqlite.run, dqlite.sleep, 0.005) >= 0.005)
  end)

  it("blocks if no loop runs", function()
    assert.is_true(took(dqlite.sleep, 0.005) >= 0.005)
    local slept
    coroutine.wrap(function()
      slept = took(dqlite.sleep, 0.005)
    end)()
    assert.is_true(slept >= 0.005)
  end)

  it("of 0 gives others a turn", function()
    for _ = 1, 20 do
      local other = false
      dqlite.run(function()
        dqlite.spawn(function() other = true end)
        dqlite.sleep(0)
        assert.is_true(other)
      end)
    end
  end)

  if close then
    it("does not keep the loop running after its coroutine was closed", function()
      local sleeper = coroutine.create(dqlite.sleep)
      dqlite.run(function()
        assert(coroutine.resume(sleeper, clock.HOUR))
        dqlite.sleep(0.001)
        assert(close(sleeper))
      end)
      uv.run()
    end)
  end

  it("accepts only a number of seconds", function()
    for _, wrong in ipairs { -1, 0 / 0, "1", {}, false } do
      raises("sleep takes a number of seconds", function() dqlite.sleep(wrong) end)
    end
    raises("sleep takes a number of seconds", function() dqlite.sleep() end)
  end)

  it("may be called by a thousand coroutines at once", function()
    local awake = 0
    dqlite.run(function()
      local tasks = {}
      for i = 1, 1000 do
        tasks[i] = dqlite.spawn(function()
          dqlite.sleep(0.001 * (i % 10))
          awake = awake + 1
        end)
      end
      assert.is_true(#handles.list() <= 2)
      for i = 1, 1000 do tasks[i]:wait() end
    end)
    assert.equal(1000, awake)
  end)
end)
