-- Interrupts every wait of every public call under luv, on real sockets: by its deadline, by
-- closing the connection in another coroutine, by resuming the coroutine, and by closing it. The
-- call must end as documented and leave nothing open. SCALE=4 runs all calls, not a sample.
-- Tags: #waits
local calls = require "spec.support.calls"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local fake_tcp = require "spec.support.fake.tcp"
local handles = require "spec.support.handles"
local luv = require "dqlite.loop.backend.luv"
local scale = require "spec.support.scale"
local session = require "dqlite.session"
local state_of = require "dqlite.util.class".state_of
local stderr = require "spec.support.stderr"
local uv = require "luv"
local scheduler = require "dqlite.loop.backend.luv".scheduler
local watchdog = require "spec.support.watchdog"

local close = rawget(coroutine, "close") -- Lua 5.4

local MOST = 80 -- waits of one call; more would be an endless loop

-- ---- interrupting one wait of a coroutine ----

--    parks.watch(coroutine.running())
--    parks.at, parks.act = 3, parks.expire
--
-- `act(thread)` is called just before the third wait yields. Meanwhile, BUSY statements are
-- repeated after the shortest pause, and the library's clock can be advanced to let deadlines
-- pass.
local parks = {
  thread = nil, -- the coroutine that is watched
  count = 0, -- its waits so far
  parked = false, -- whether it is waiting now
  at = nil, -- the wait that is to be interrupted
  act = nil,
}

local real_park, real_random = scheduler.park, math.random
local offset = 0

local function put_clock_on(seconds)
  offset = seconds
  core.set_clock_offset(seconds)
end

-- Installs the hooks; `uninstall` removes them.
function parks.install()
  put_clock_on(0)
  math.random = function() return 0 end -- luacheck: ignore 122
  function scheduler.park(_, wait, deadline)
    if coroutine.running() ~= parks.thread then return real_park(scheduler, wait, deadline) end
    parks.count = parks.count + 1
    if parks.count == parks.at then parks.act(parks.thread) end
    parks.parked = true
    local first, second, third = real_park(scheduler, wait, deadline)
    parks.parked = false
    return first, second, third
  end
end

function parks.uninstall()
  scheduler.park = real_park
  put_clock_on(0)
  math.random = real_random -- luacheck: ignore 122
  parks.thread, parks.at, parks.act = nil, nil, nil
end

-- Counts the waits of a coroutine from now on.
function parks.watch(thread)
  parks.thread, parks.count = thread, 0
end

-- Lets all current deadlines pass after the loop has received what was already sent, which takes
-- two turns.
function parks.expire()
  put_clock_on(offset + 1000)
  scheduler:later(function() scheduler:later(scheduler.expire) end)
end

-- ---- the server ----

local server

local function start()
  handles.settle()
  server = fake_tcp.start(fake.server())
  parks.install()
end

local function verify(where) server:verify(where) end

local function stop()
  parks.uninstall()
  server:stop()
  fake.verify()
end

-- Runs a function in another coroutine.
local function beside(fn)
  return function(thread) dqlite.spawn(fn, thread) end
end

-- Runs a call in its own coroutine and interrupts its n-th wait. `disturbance(case)` returns what
-- to do there.
local function run_case(call, n, disturbance)
  local source = fake.server(call.version)
  calls.prepare(source)
  server:serve(source)
  local case = {
    call = call, source = source, conn = nil, ended = false, answer = nil, err = nil, sent = false,
    about = { from = 0, kinds = nil }, where = ("%s, wait %d: "):format(call.name, n),
    over = luv.cond(), -- signalled when the call has ended
    thread = nil,
  }
  local received
  case.thread = coroutine.create(function()
    case.conn = assert(dqlite.connect(server.address))
    local state = call.before and call.before(case.conn, source)
    luv.sleep(0) -- from here on, the loop resumes this coroutine between two polls of the sockets
    case.about.from = #source.applied
    received = server.received
    parks.watch(coroutine.running())
    parks.at, parks.act = n, disturbance(case)
    local answer, err = calls.run(call, case.conn, state)
    parks.thread = nil
    case.ended, case.answer, case.err = true, answer, err
    case.over:signal()
  end)
  assert(coroutine.resume(case.thread))
  case.over:wait()
  for _ = 1, 2 do luv.sleep(0) end -- lets the server read what was sent last
  case.about.sent = server.received > received
  return case
end

local function check_call(case)
  assert(case.ended, case.where .. "it has not ended")
  local wrong = calls.wrong(case.call, case.source, case.about, case.answer, case.err)
  assert(not wrong, case.where .. (wrong or ""))
end

-- Checks that another connection still works.
local function check_others(case)
  local other = assert(dqlite.connect(server.address))
  assert(other:fetchval "SELECT 1" == 1, case.where .. "another connection")
  other:close()
end

-- Interrupts every wait of a call; `check(case)` runs in a coroutine of the loop. Checks that need
-- a garbage collection, which is slow, are made once at the end.
local function enumerate(call, disturbance, check, collects)
  local n = 0
  repeat
    n = n + 1
    local reached, where
    local text = stderr.of(dqlite.run, function()
      local case = run_case(call, n, disturbance)
      reached, where = parks.count, case.where
      if reached >= n then check(case) else check_call(case) end
      check_others(case)
      if case.conn and not state_of(case.conn).closed then case.conn:close() end
    end)
    if call.busy then uv.sleep(2) end -- lets a pause end whose coroutine was closed
    if not collects then verify(where) end
    assert(text == "", where .. text)
    assert(n < MOST, where .. "a loop without end")
  until reached < n
  if collects then verify(call.name .. ": ") end
  assert(n > 1 or call.closes, "no wait")
end

local function describe_each(title, disturbance, check, collects)
  describe(title, function()
    before_each(start)
    after_each(stop)
    for _, call in ipairs(scale.sample(calls.list, 1 / 4)) do
      it("of " .. call.name, function() enumerate(call, disturbance, check, collects) end)
    end
  end)
end

describe_each("the deadline in every wait", function(case)
  case.about.kinds = { timeout = true, closed = true }
  return parks.expire
end, check_call)

describe_each("a close by another coroutine in every wait", function(case)
  case.about.kinds = { closed = true }
  return beside(function() case.conn:close() end)
end, function(case)
  check_call(case)
  assert(not case.conn:is_open(), case.where .. "still open")
end)

describe_each("a foreign resume in every wait", function()
  return beside(function(thread) coroutine.resume(thread, "foreign") end)
end, function(case)
  assert(case.ended, case.where .. "it has not ended")
  if not case.call.closes then
    assert(case.answer == nil, case.where .. "it has gone on")
    -- If its function has caught the error, a transaction returns that of the connection.
    local is_caught = case.call.name == "rows that are left in a transaction"
    local message = tostring(case.err)
    assert(message:find("resumed by something other than the loop", 1, true)
      or is_caught and message:find "foreign resume", case.where .. message)
    assert(not case.conn:is_open(), case.where .. "still open")
  end
end)

if close then
  describe_each("a coroutine that is closed in every wait", function(case)
    return beside(function(thread)
      assert(close(thread))
      case.over:signal()
    end)
  end, function(case)
    assert(not case.ended, case.where .. "it has ended")
    if case.call.closes then return end
    local result, err = case.conn:fetch "SELECT 1"
    assert(result == nil and err.kind == "closed", case.where .. "what is next")
  end)

  describe_each("a coroutine that is closed in every wait, its connection dropped", function(case)
    return beside(function(thread)
      assert(close(thread))
      case.over:signal()
    end)
  end, function(case) case.conn = nil end, true)
end

-- Reading such a stream also polls the socket again by itself, after it has given others a turn.
describe("a stream of many frames", function()
  before_each(start)
  after_each(stop)

  local FRAMES = 60
  local big = dqlite.blob(("x"):rep(30000))

  local function serve()
    local source, frames = fake.server(), {}
    for i = 1, FRAMES do
      frames[i] = fake.rows { columns = { "a" }, { big }, more = i < FRAMES }
    end
    source:on("SELECT a FROM t", frames)
    server:serve(source)
  end

  -- Does something at every wait that lasts until the timers run. The whole answer may have
  -- arrived by then.
  local function each_wait(act, check)
    local n, reached, hits = 0, nil, 0
    repeat
      local hit = false
      n = n + 1
      serve()
      dqlite.run(function()
        local conn = assert(dqlite.connect(server.address))
        local task = dqlite.spawn(function()
          parks.watch(coroutine.running())
          parks.at, parks.act = n, function(thread)
            local timer = uv.new_timer()
            timer:start(0, 0, function()
              timer:close()
              hit = parks.parked and parks.count == n
              if hit then coroutine.wrap(act)(conn, thread) end
            end)
          end
          return pcall(conn.fetch, conn, "SELECT a FROM t")
        end)
        local ok, rows, err = task:wait()
        parks.thread, reached = nil, parks.count
        if hit and not (ok and rows and #rows == FRAMES) then
          hits = hits + 1
          check(ok, rows, err)
        else
          assert.equal(FRAMES, #rows)
        end
        conn:close()
      end)
      verify(("wait %d: "):format(n))
      assert.is_true(n < MOST)
    until reached < n
    assert.is_true(hits > 0, hits)
  end

  it("that is closed by another coroutine in every wait", function()
    each_wait(function(conn) conn:close() end, function(ok, rows, err)
      assert.is_true(ok)
      assert.is_true(rows == nil)
      assert.equal("closed", err.kind)
    end)
  end)

  it("that is resumed by something else in every wait", function()
    each_wait(function(_, thread) coroutine.resume(thread) end, function(ok, message)
      assert.is_false(ok)
      assert.matches("resumed by something other than the loop", message)
    end)
  end)

  it("whose deadline passes in every wait", function()
    each_wait(parks.expire, function(ok, rows, err)
      assert.is_true(ok)
      assert.is_true(rows == nil)
      assert.equal("timeout", err.kind)
    end)
  end)
end)

describe("a stream that is closed while its reader gives others a turn", function()
  before_each(start)
  after_each(stop)

  it("ends the reader's call as closed", function()
    dqlite.run(function()
      local conn = assert(dqlite.connect(server.address))
      local stream = state_of(conn).channel.stream
      local task = dqlite.spawn(function()
        stream.reads_since_yield = 1000
        return stream:recv(state_of(conn).channel.core, core.now() + watchdog.SECONDS)
      end)
      dqlite.spawn(function() stream:close() end)
      local got, kind, reason = task:wait()
      assert.is_nil(got)
      assert.equal("closed", kind)
      assert.is_string(reason)
      conn:close()
    end)
    verify ""
  end)
end)

describe("connect", function()
  before_each(start)
  after_each(stop)

  -- Interrupts every wait of connecting; then calls check(conn, err, ended).
  local function each_wait(address, disturb, check)
    local n = 0
    repeat
      n = n + 1
      server:serve(fake.server())
      local reached
      dqlite.run(function()
        local over, conn, err, ended = luv.cond(), nil, nil, false
        local thread = coroutine.create(function()
          local ok
          parks.watch(coroutine.running())
          ok, conn, err = pcall(dqlite.connect, address())
          if not ok then conn, err = nil, conn end
          parks.thread, ended = nil, true
          over:signal()
        end)
        parks.at, parks.act = n, function() disturb(thread, over) end
        assert(coroutine.resume(thread))
        over:wait()
        reached = parks.count
        if reached >= n then check(conn, err, ended) else assert(conn, err) end
        if conn then conn:close() end
      end)
      verify(("wait %d: "):format(n))
    until reached < n
    return n - 1
  end

  local ADDRESSES = {
    ["an address"] = function() return server.address end,
    ["a name"] = function() return "localhost:" .. server.address:match "%d+$" end,
  }
  for name, address in pairs(ADDRESSES) do
    it("fails at its deadline in every wait, and leaves nothing open: " .. name, function()
      assert.is_true(each_wait(address, function() parks.expire() end, function(conn, err)
        assert.is_nil(conn)
        assert.equal("timeout", err.kind)
        assert.is_true(err.retryable)
      end) > 0)
    end)

    it("raises after a foreign resume in every wait, and leaves nothing open: " .. name, function()
      assert.is_true(each_wait(address, function(thread)
        beside(function() coroutine.resume(thread) end)()
      end, function(conn, err)
        assert.is_nil(conn)
        assert.matches("resumed by something other than the loop", err)
      end) > 0)
    end)

    if close then
      it("leaves nothing open if its coroutine is closed in every wait: " .. name, function()
        assert.is_true(each_wait(address, function(thread, over)
          beside(function()
            assert(close(thread))
            over:signal()
          end)()
        end, function(_, _, ended) assert.is_false(ended) end) > 0)
      end)
    end
  end

  describe("to a server that does not accept connections", function()
    local deaf, fillers

    local function address()
      return "127.0.0.1:" .. deaf:getsockname().port
    end

    local function fill()
      local filler = core.socket()
      filler:connect(address())
      fillers[#fillers + 1] = filler
    end

    before_each(function()
      fillers, deaf = {}, handles.except(uv.new_tcp())
      assert(deaf:bind("127.0.0.1", 0))
      assert(deaf:listen(0, function() end)) -- luv takes one that nobody accepts, no other
      fill()
      handles.settle()
      for _ = 1, 4 do fill() end -- now the queue is full
      server.descriptors = handles.descriptors()
    end)

    after_each(function()
      deaf:close()
      for _, filler in ipairs(fillers) do filler:close() end
      handles.settle()
    end)

    -- Interrupts the connection attempt.
    local function dial(disturb, check)
      local reached
      dqlite.run(function()
        local over, conn, err, ended = luv.cond(), nil, nil, false
        local thread = coroutine.create(function()
          local ok
          parks.watch(coroutine.running())
          ok, conn, err = pcall(dqlite.connect, address())
          if not ok then conn, err = nil, conn end
          parks.thread, ended, reached = nil, true, parks.count
          over:signal()
        end)
        parks.at, parks.act = 1, function() disturb(thread, over) end
        assert(coroutine.resume(thread))
        over:wait()
        assert.is_nil(conn)
        check(err, ended)
      end)
      verify "dial: "
      assert.is_true(reached == nil or reached == 1)
    end

    it("fails at its deadline, and leaves nothing open", function()
      dial(function() parks.expire() end, function(err)
        assert.equal("timeout", err.kind)
        assert.matches("no response in time", err.message)
      end)
    end)

    it("raises after a foreign resume, and leaves nothing open", function()
      dial(function(thread) beside(function() coroutine.resume(thread) end)() end, function(err)
        assert.matches("resumed by something other than the loop", err)
      end)
    end)

    if close then
      it("leaves nothing open if its coroutine is closed", function()
        dial(function(thread, over)
          beside(function()
            assert(close(thread))
            over:signal()
          end)()
        end, function(_, ended)
          assert.is_false(ended)
          parks.expire() -- at the latest now
        end)
      end)
    end
  end)

  it("of a raw session fails at its deadline in every wait", function()
    for n = 1, 2 do
      server:serve(fake.server())
      dqlite.run(function()
        local raw = assert(session.connect(server.address))
        assert(raw:send("EXEC_SQL", { sql = "DELETE FROM t" }))
        parks.watch(coroutine.running())
        parks.at, parks.act = n, parks.expire
        local message, err = raw:receive()
        parks.thread = nil
        if parks.count >= n then
          assert.is_nil(message)
          assert.same({ "timeout", true }, { err.kind, err.ambiguous })
        end
        raw:close()
      end)
      verify ""
    end
  end)
end)
