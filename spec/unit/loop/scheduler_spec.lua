-- How coroutines wait under luv: parking, conditions and error reports.
-- Tags: #waits
local clock = require "spec.support.library_clock"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local handles = require "spec.support.handles"
local luv = require "dqlite.loop.backend.luv"
local suspend = require "dqlite.loop.suspend"
local stderr = require "spec.support.stderr"
local uv = require "luv"

local scheduler = luv.scheduler

local close = rawget(coroutine, "close") -- Lua 5.4

local verify = handles.verify

-- Starts a coroutine that is not a task of the library.
local function begin(fn, ...)
  local thread = coroutine.create(fn)
  assert(coroutine.resume(thread, ...))
  return thread
end

-- Waits for a condition in a new coroutine; the outcome is appended to `log`.
local function waiter(cond, log, name, deadline)
  return begin(function()
    local woken, kind = cond:wait(deadline)
    log[#log + 1] = name .. ":" .. tostring(woken) .. (kind and ":" .. kind or "")
  end)
end

local function waiting(cond)
  return cond.last - cond.first + 1
end

describe("the timer", function()
  after_each(verify)

  it("serves all deadlines, and is closed with the last of them", function()
    dqlite.run(function()
      for i = 1, 50 do begin(dqlite.sleep, i / 10000) end
      assert.equal(1, handles.count "timer")
      assert.is_true(#handles.list() <= 2) -- and what calls the queue
      dqlite.sleep(0.006)
    end)
    handles.settle()
    assert.same({}, handles.list())
  end)

  it("keeps the loop running while somebody waits until a deadline", function()
    local awake = false
    begin(function()
      luv.sleep(0.003)
      awake = true
    end)
    uv.run()
    assert.is_true(awake)
  end)

  it("does not keep the loop running for waits without a deadline", function()
    local cond, log = luv.cond(), {}
    waiter(cond, log, "a")
    assert.is_false(uv.loop_alive())
    cond:signal()
    uv.run()
    assert.same({ "a:true" }, log)
  end)

  it("moves if an earlier deadline is added later", function()
    local last, log, now = luv.cond(), {}, core.now()
    waiter(last, log, "last", now + clock.HOUR)
    begin(function()
      luv.cond():wait(now + 0.01)
      log[#log + 1] = "second"
      last:signal()
    end)
    waiter(luv.cond(), log, "first", now + 0.001)
    uv.run()
    assert.same({ "first:false", "second", "last:true" }, log)
  end)
end)

describe("a condition", function()
  after_each(verify)

  it("wakes one coroutine per signal, in the order of their waits", function()
    local cond, log = luv.cond(), {}
    for _, name in ipairs { "a", "b", "c", "d" } do waiter(cond, log, name) end
    cond:signal()
    cond:signal()
    assert.same({}, log) -- by and by
    uv.run()
    assert.same({ "a:true", "b:true" }, log)
    cond:signal()
    cond:signal()
    uv.run()
    assert.same({ "a:true", "b:true", "c:true", "d:true" }, log)
    assert.equal(0, waiting(cond))
  end)

  it("remembers one signal that nobody waits for", function()
    local cond, log = luv.cond(), {}
    cond:signal()
    cond:signal()
    waiter(cond, log, "a")
    assert.same({ "a:true" }, log)
    waiter(cond, log, "b", core.now() + 0.001)
    uv.run()
    assert.same({ "a:true", "b:false" }, log)
    assert.equal(0, waiting(cond))
  end)

  it("reports that the deadline has passed, and forgets the waiter", function()
    local cond, log = luv.cond(), {}
    waiter(cond, log, "late", core.now() + 0.002)
    waiter(cond, log, "past", core.now() - 1)
    waiter(cond, log, "ever", math.huge)
    uv.run()
    table.sort(log)
    assert.same({ "late:false", "past:false" }, log)
    assert.equal(1, waiting(cond))
    cond:signal()
    uv.run()
    assert.equal("ever:true", log[3])
  end)

  it("does not lose a signal if the deadline passes at the same moment", function()
    for _, ahead in ipairs { 0, 0.0002, 0.001 } do
      local cond, log = luv.cond(), {}
      waiter(cond, log, "first", core.now() + ahead)
      waiter(cond, log, "second")
      cond:signal()
      core.sleep(ahead + 0.0005) -- now both are due
      uv.run()
      local woken = 0
      for _, each in ipairs(log) do woken = woken + (each:find "true" and 1 or 0) end
      assert.equal(1, woken, table.concat(log, " "))
      cond:signal()
      uv.run()
      assert.equal(0, waiting(cond))
    end
  end)

  it("does not lose a signal if the coroutine is resumed by something else", function()
    local cond, log = luv.cond(), {}
    local first = waiter(cond, log, "first")
    waiter(cond, log, "second")
    cond:signal() -- the signal is meant for the first one
    coroutine.resume(first)
    assert.same({ "first:nil:misuse" }, log)
    uv.run()
    assert.same({ "first:nil:misuse", "second:true" }, log)
    assert.equal(0, waiting(cond))
  end)

  it("skips a coroutine that something else has resumed", function()
    local cond, log = luv.cond(), {}
    local first = waiter(cond, log, "first")
    waiter(cond, log, "second")
    coroutine.resume(first)
    assert.equal(1, waiting(cond))
    cond:signal()
    uv.run()
    assert.same({ "first:nil:misuse", "second:true" }, log)
  end)

  if close then
    it("does not lose a signal if the coroutine is closed", function()
      for _, late in ipairs { false, true } do
        local cond, log = luv.cond(), {}
        local first = waiter(cond, log, "first")
        waiter(cond, log, "second")
        if late then cond:signal() end
        assert(close(first))
        if not late then cond:signal() end
        uv.run()
        assert.same({ "second:true" }, log)
        assert.equal(0, waiting(cond))
      end
    end)

    it("keeps the signal if the only waiter is closed", function()
      local cond, log = luv.cond(), {}
      local first = waiter(cond, log, "first")
      cond:signal()
      assert(close(first))
      uv.run()
      waiter(cond, log, "second")
      assert.same({ "second:true" }, log)
    end)
  end

  it("keeps the signal if the only waiter is interrupted", function()
    local cond, log = luv.cond(), {}
    local first = waiter(cond, log, "first")
    cond:signal()
    coroutine.resume(first)
    uv.run()
    waiter(cond, log, "second")
    assert.same({ "first:nil:misuse", "second:true" }, log)
  end)

  it("puts a coroutine that waits again at the end of the queue", function()
    local cond, order = luv.cond(), {}
    for _, name in ipairs { "a", "b" } do
      begin(function()
        for _ = 1, 2 do
          cond:wait()
          order[#order + 1] = name
        end
      end)
    end
    for _ = 1, 4 do
      cond:signal()
      uv.run()
    end
    assert.same({ "a", "b", "a", "b" }, order)
    assert.equal(0, waiting(cond))
  end)

  -- In a rough round, waiting coroutines are also resumed by something else. Then two signals may
  -- come back and be remembered as one.
  local function round(rough)
    local cond, threads = luv.cond(), {}
    local begun, ended, woken, signals = 0, 0, 0, 0
    local steps = {
      function()
        begun = begun + 1
        local deadline = math.random(2) == 1 and core.now() + math.random() / 2000 or nil
        threads[#threads + 1] = begin(function()
          local got = cond:wait(deadline)
          ended = ended + 1
          if got then woken = woken + 1 end
        end)
      end,
      function()
        if cond.signalled then return end
        signals = signals + 1
        cond:signal()
      end,
      function() core.sleep(0.0001) end,
      function() uv.run "nowait" end,
      function()
        local thread = rough and table.remove(threads, math.random(#threads + 1))
        if thread and coroutine.status(thread) == "suspended" then coroutine.resume(thread) end
      end,
    }
    for _ = 1, 60 do steps[math.random(#steps)]() end
    uv.run() -- until every deadline has passed
    local kept = cond.signalled and 1 or 0
    assert.is_false(cond.signalled and waiting(cond) > 0)
    if rough then
      assert.is_true(woken + kept <= signals)
    else
      assert.equal(signals, woken + kept)
    end
    assert.equal(begun - ended, waiting(cond))
    for _ = 1, waiting(cond) do cond:signal() end
    uv.run()
    assert.equal(begun, ended)
    assert.equal(0, waiting(cond))
  end

  it("loses neither signals nor waiters, whatever happens to the coroutines", function()
    math.randomseed(11)
    for _ = 1, 20 do
      round(false)
      round(true)
    end
  end)

  it("serves the same coroutines again and again", function()
    local cond, woken = luv.cond(), 0
    for _ = 1, 3 do
      begin(function()
        for _ = 1, 4 do
          assert.is_true(cond:wait())
          woken = woken + 1
        end
      end)
    end
    for _ = 1, 12 do
      cond:signal()
      uv.run()
    end
    assert.equal(12, woken)
    assert.equal(0, waiting(cond))
  end)

  it("keeps its deadlines after the loop had nothing to do", function()
    local cond, log = luv.cond(), {}
    waiter(cond, log, "a", core.now() + 0.002)
    cond:signal()
    uv.run()
    assert.same({}, handles.list())
    waiter(cond, log, "b", core.now() + 0.004)
    uv.run()
    assert.same({ "a:true", "b:false" }, log)
  end)

  it("does not confuse a coroutine with an earlier waiter", function()
    local cond, log = luv.cond(), {}
    local first = waiter(cond, log, "first")
    cond:signal()
    uv.run()
    local second = waiter(cond, log, "second")
    cond:signal() -- the signal is meant for the second one
    coroutine.resume(second)
    waiter(cond, log, "third")
    waiter(cond, log, "fourth")
    uv.run()
    assert.equal("dead", coroutine.status(first))
    assert.same({ "first:true", "second:nil:misuse", "third:true" }, log)
    cond:signal()
    uv.run()
    assert.equal("fourth:true", log[4])
  end)

  if close then
    it("does not grow with closed coroutines", function()
      local cond, log = luv.cond(), {}
      for _ = 1, 1000 do assert(close(waiter(cond, log, "closed"))) end
      assert.is_true(waiting(cond) < 200, waiting(cond))
      assert.is_false(cond:is_awaited())
      waiter(cond, log, "alive")
      assert.is_true(cond:is_awaited())
      cond:signal()
      uv.run()
      assert.same({ "alive:true" }, log)
      assert.equal(0, waiting(cond))
    end)
  end

  it("outside of a coroutine raises an error that says where to wait", function()
    local cond = luv.cond()
    local woken, kind, reason = cond:wait()
    assert.is_nil(woken)
    assert.equal("misuse", kind)
    assert.matches("dqlite.run", reason)
    assert.equal(0, waiting(cond))
  end)
end)

describe("a coroutine that waits", function()
  after_each(verify)

  it("gets an error if something else resumes it, and the others continue", function()
    local thread, raised, other
    dqlite.run(function()
      thread = begin(function()
        raised = select(2, pcall(dqlite.sleep, clock.HOUR))
        dqlite.sleep(0.001) -- it can wait again
        other = true
      end)
      assert.is_true(coroutine.resume(thread, "foreign", 1))
      assert.matches("scheduler_spec.lua:%d+: a coroutine waiting for dqlite", raised)
      assert.matches("dqlite.spawn", raised)
      dqlite.sleep(0.003)
    end)
    assert.is_true(other)
    assert.equal("dead", coroutine.status(thread))
  end)

  it("ignores the values of a foreign resume", function()
    local result
    local thread = begin(function() result = { luv.sleep(clock.HOUR) } end)
    coroutine.resume(thread, true, nil, "timeout")
    assert.equal("misuse", result[2])
  end)

  it("in a generator returns nothing that its caller could take for a value", function()
    local USES = {
      function(value) return value.name end,
      function(value) return value() end,
      function(value) return value + 1 end,
      function(value) return "text" .. value end,
      function(value) value.name = 1 end,
      function(value) return -value end,
    }
    for i, use in ipairs(USES) do
      local generator = coroutine.wrap(function() dqlite.sleep(0.001) end)
      dqlite.run(function()
        local value = generator()
        local ok, message = pcall(use, value)
        assert.is_false(ok)
        assert.matches("generator", message, nil, nil, i)
        assert.matches("dqlite.spawn", message)
        dqlite.sleep(0.003)
      end)
    end
  end)

  it("in a generator that is called again raises there", function()
    local text = stderr.of(dqlite.run, function()
      local generator = coroutine.wrap(function() dqlite.sleep(clock.HOUR) end)
      generator()
      local ok, message = pcall(generator)
      assert.is_false(ok)
      assert.matches("generator", message)
    end)
    assert.equal("", text)
  end)
end)

describe("a function that is called later", function()
  after_each(verify)

  -- Runs a function in a coroutine in the callback of a poll, and `check` after it in the same
  -- turn.
  local function in_reaction(fn, check)
    local wait = scheduler:plain_wait()
    begin(function()
      scheduler:park(wait)
      fn()
    end)
    local timer = uv.new_timer()
    timer:start(0, 0, function()
      timer:close()
      scheduler:on_ready(wait)
      if check then check() end
    end)
    uv.run()
  end

  local function logger(log, name)
    return function() log[#log + 1] = name end
  end

  it("is called after the callback of a poll, or in the next turn", function()
    local log = {}
    in_reaction(function()
      scheduler:later(logger(log, "first"), nil, true)
      scheduler:later(function()
        log[#log + 1] = "second"
        scheduler:later(logger(log, "fourth"), nil, true)
      end, nil, true)
      assert.equal(0, #log)
      begin(function()
        luv.sleep(0)
        log[#log + 1] = "third"
      end)
    end)
    assert.same({ "first", "second", "third", "fourth" }, log)
  end)

  it("needs no turn of the loop if it is to be called soon", function()
    local cond, log, first, left = luv.cond(), {}, nil, nil
    waiter(cond, log, "a")
    in_reaction(function()
      cond:signal()
      assert.same({}, log)
    end, function() first, left = log[1], handles.list() end)
    assert.equal("a:true", first)
    assert.same({}, left)
  end)

  it("is called even if another one raises", function()
    local log = {}
    local text = stderr.of(in_reaction, function()
      for i = 1, 3 do
        scheduler:later(function()
          log[#log + 1] = i
          error("no. " .. i, 0)
        end, nil, true)
      end
    end)
    assert.same({ 1, 2, 3 }, log)
    assert.equal("dqlite: no. 1\ndqlite: no. 2\ndqlite: no. 3\n", text)
  end)
end)

describe("a wait", function()
  after_each(verify)

  -- Nobody waits for a deadline any more.
  local function check_ended()
    for _ = 1, 2 do uv.run "nowait" end
    assert.is_false(uv.loop_alive())
  end

  it("of a dead coroutine wakes nobody, silently", function()
    local wait, first = scheduler:plain_wait(), nil
    local thread = begin(function() first = scheduler:park(wait, core.now() + clock.HOUR) end)
    local real = wait.thread
    wait.thread = coroutine.create(function() end)
    coroutine.resume(wait.thread)
    assert.equal("", stderr.of(function() assert.is_false(scheduler:wake(wait, 1)) end))
    assert.is_false(scheduler:wake(wait, 2))
    assert.is_nil(first)
    assert.equal(thread, real)
    coroutine.resume(thread) -- ends the coroutine
    check_ended()
  end)

  it("whose coroutine fails is reported once", function()
    local wait = scheduler:plain_wait()
    begin(function()
      scheduler:park(wait, core.now() + clock.HOUR)
      error "at last"
    end)
    local text = stderr.of(function() assert.is_true(scheduler:wake(wait)) end)
    assert.equal(1, stderr.count(text, "at last"))
    assert.is_false(scheduler:wake(wait))
    check_ended()
  end)

  it("keeps the loop running from one deadline to the next", function()
    local wait, woken = scheduler:plain_wait(), 0
    begin(function()
      for i = 1, 3 do
        scheduler:park(wait, core.now() + clock.HOUR * i)
        woken = woken + 1
      end
    end)
    for _ = 1, 3 do
      for _ = 1, 2 do uv.run "nowait" end
      assert.is_true(uv.loop_alive())
      scheduler:wake(wait)
    end
    assert.equal(3, woken)
    check_ended()
  end)

  it("no longer keeps the loop running once it has no deadline", function()
    local wait, woken = scheduler:plain_wait(), 0
    begin(function()
      scheduler:park(wait, core.now() + clock.HOUR)
      scheduler:park(wait)
      woken = 1
    end)
    scheduler:wake(wait)
    check_ended()
    scheduler:wake(wait)
    assert.equal(1, woken)
  end)
end)

describe("an error that nobody can receive", function()
  after_each(verify)

  for name, odd in pairs(stderr.ODD_ERRORS) do
    it("is reported, and the loop continues: " .. name, function()
      local places = {
        ["a coroutine"] = function()
          begin(function()
            dqlite.sleep(0.0005)
            error(odd.value, 0)
          end)
        end,
        ["a function of the queue"] = function()
          scheduler:later(function() error(odd.value, 0) end)
        end,
        ["a coroutine of the queue"] = function()
          scheduler:start(function() error(odd.value, 0) end)
        end,
        ["a callback"] = function()
          local timer = uv.new_timer()
          timer:start(0, 0, suspend.protect(function()
            timer:close()
            error(odd.value, 0)
          end))
        end,
      }
      for where, place in pairs(places) do
        local behind, later = false, false
        local text, result = stderr.of(dqlite.run, function()
          place()
          scheduler:later(function() behind = true end)
          begin(function()
            dqlite.sleep(0.0005)
            later = true
          end)
          dqlite.sleep(0)
          dqlite.sleep(0.003)
          return "on"
        end)
        assert.same({ "on", true, true }, { result, behind, later }, where)
        assert.equal(1, stderr.count(text, "dqlite: "), where)
        if odd.value == "broken" then assert.matches("broken", text) end
      end
    end)
  end

  it("is reported with the traceback of its coroutine", function()
    local text = stderr.of(dqlite.run, function()
      begin(function()
        local function deep()
          dqlite.sleep(0.0005)
          error "in the depth"
        end
        deep()
      end)
      dqlite.sleep(0.002)
    end)
    assert.matches("scheduler_spec.lua:%d+: in the depth", text)
    assert.matches("stack traceback:.*scheduler_spec.lua", text)
  end)

  it("does no harm if standard error is closed", function()
    local real = io.stderr
    io.stderr = setmetatable({}, { __index = function() error "closed" end }) -- luacheck: ignore
    local ok, result = pcall(dqlite.run, function()
      dqlite.spawn(function() error "x" end)
      dqlite.sleep(0)
      return "on"
    end)
    io.stderr = real -- luacheck: ignore
    assert.is_true(ok)
    assert.equal("on", result)
  end)
end)
