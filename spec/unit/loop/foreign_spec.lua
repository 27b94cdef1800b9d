-- Waits and conditions on a foreign scheduler.
-- Tags: #waits
local assemble = require "dqlite.loop.assemble"
local core = require "dqlite.core"
local new_cond = require "dqlite.loop.condition"
local new_external = require "dqlite.loop.external_scheduler"

local close = rawget(coroutine, "close") -- Lua 5.4

local due, woken, lost, forgotten, answer, log

local loop = {}

local function new_scheduler()
  return new_external {
    refusal = function() end,
    block = function()
      coroutine.yield()
      if answer then return nil, answer, "for a reason" end
      return true
    end,
    unblock = function(_, wait) woken[#woken + 1] = wait end,
    later = function(_, fn, wait) due[#due + 1] = { fn, wait } end,
    forget = function(_, wait) forgotten[#forgotten + 1] = wait.fd end,
    is_lost = function(_, wait) return lost[wait] end,
  }
end

local function begin_log()
  due, woken, lost, forgotten, answer, log = {}, {}, {}, {}, nil, {}
end

local function run_due()
  while due[1] do
    local call = table.remove(due, 1)
    call[1](call[2])
  end
end

local function go_on(thread) assert(coroutine.resume(thread)) end

describe("a wait", function()
  local scheduler

  before_each(function()
    begin_log()
    scheduler = new_scheduler()
    assemble(loop, scheduler)
  end)

  local function begin(wait)
    local thread = coroutine.create(function()
      local answers = { scheduler:park(wait) }
      log[#log + 1] = answers
    end)
    go_on(thread)
    return thread
  end

  it("belongs to its coroutine until that continues, even if another one comes first", function()
    local wait = scheduler:plain_wait()
    assert.is_false(scheduler:wake(wait))
    local first = begin(wait)
    assert.is_true(scheduler:wake(wait))
    assert.is_true(wait.woken)
    local second = begin(wait)
    go_on(first)
    assert.is_true(scheduler:is_parked(wait))
    assert.equal(second, wait.thread)
    go_on(second)
    assert.is_false(scheduler:is_parked(wait))
    assert.same({ { true }, { true } }, log)
    assert.equal(1, #woken)
  end)

  it("belongs to nobody once the loop has lost it", function()
    local wait = scheduler:plain_wait()
    begin(wait)
    lost[wait] = true
    assert.is_false(scheduler:wake(wait))
    assert.same({}, woken)
  end)

  it("has a descriptor, which the scheduler forgets in time", function()
    local wait = scheduler:plain_wait()
    scheduler:unwatch(wait)
    wait.fd, wait.wanted = 7, "r"
    scheduler:unwatch(wait)
    scheduler:unwatch(wait)
    assert.same({ 7 }, forgotten)
    assert.is_nil(wait.wanted)
  end)

  it("sleeps again if it ended early, but not if it was interrupted", function()
    local done, kind, reason
    local thread = coroutine.create(function() done, kind, reason = loop.sleep(3600) end)
    go_on(thread)
    go_on(thread)
    assert.equal("suspended", coroutine.status(thread))
    answer = "misuse"
    go_on(thread)
    assert.same({ nil, "misuse", "for a reason" }, { done, kind, reason })
    answer = nil
    local deadline = core.now() + 0.001
    thread = coroutine.create(function() done = loop.sleep(0.001) end)
    repeat go_on(thread) until done
    assert.is_true(core.now() >= deadline)
  end)
end)

describe("a condition", function()
  local cond

  before_each(function()
    begin_log()
    cond = new_cond(new_scheduler(), function() log[#log + 1] = "closed" end)
  end)

  local function begin(name)
    local thread = coroutine.create(function()
      local done, kind, reason = cond:wait(1)
      log[#log + 1] = table.concat({ name, tostring(done), kind, reason }, " ")
    end)
    go_on(thread)
    return thread
  end

  local function signal()
    cond:signal()
    run_due()
  end

  it("wakes the coroutine that has waited longest", function()
    local a, b = begin "a", begin "b"
    signal()
    assert.equal(1, #woken)
    assert.equal(a, woken[1].thread)
    go_on(a)
    signal()
    assert.equal(b, woken[2].thread)
    go_on(b)
    assert.same({ "a true", "b true" }, log)
    assert.is_false(cond:is_awaited())
  end)

  it("keeps one signal that nobody waits for", function()
    signal()
    signal()
    begin "a"
    begin "b"
    assert.same({ "a true" }, log)
  end)

  it("forgets a coroutine that continues by itself", function()
    local a, b = begin "a", begin "b"
    go_on(a)
    assert.same({ "a false" }, log)
    signal()
    assert.equal(b, woken[1].thread)
  end)

  it("loses no signal that was already sent", function()
    local a = begin "a"
    cond:signal()
    go_on(a)
    assert.same({ "a true" }, log)
  end)

  it("passes on a signal if its coroutine can no longer wait", function()
    for i, before in ipairs { run_due, function() end } do
      local a, b = begin "a", begin "b"
      woken, log = {}, {}
      cond:signal()
      before() -- by then it is woken, or not yet
      answer = "misuse"
      go_on(a)
      answer = nil
      run_due()
      assert.same({ "a nil misuse for a reason" }, log)
      assert.equal(b, woken[#woken].thread)
      assert.equal(3 - i, #woken)
      go_on(b)
      assert.same("b true", log[2])
    end
  end)

  it("skips dead and lost coroutines, before and after their signal", function()
    begin "a"
    local b, c, d = begin "b", begin "c", begin "d"
    lost[cond.queue[cond.first]] = true
    cond:signal()
    local first = due[1][2]
    assert.equal(b, first.thread)
    lost[first] = true
    run_due()
    assert.equal(1, #woken)
    assert.equal(c, woken[1].thread)
    signal()
    assert.equal(d, woken[2].thread)
    assert.is_false(cond:is_awaited())
  end)

  if not close then return pending "closed coroutines: they need Lua 5.4" end

  it("reports that a waiting coroutine was closed, and forgets it", function()
    local a, b = begin "a", begin "b"
    close(a)
    assert.same({ "closed" }, log)
    signal()
    assert.equal(b, woken[1].thread)
    go_on(b)
    assert.same({ "closed", "b true" }, log)
  end)

  it("passes on a signal if its coroutine is closed before it continues", function()
    local a, b = begin "a", begin "b"
    signal()
    assert.equal(a, woken[1].thread)
    close(a)
    run_due()
    assert.equal(b, woken[2].thread)
    go_on(b)
    assert.same({ "closed", "b true" }, log)
  end)
end)
