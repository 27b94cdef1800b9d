--- Random schedules of a pool: some coroutines use it while its server fails, and pool_watch.lua
-- checks the conditions that must hold. Everything depends on a seed.
local core = require "dqlite.core"
local dqlite = require "dqlite"
local flaky = require "spec.support.fake.flaky"
local server_features = require "dqlite.client.server_features"
local state_of = require "dqlite.util.class".state_of
local virtual_loop = require "spec.support.virtual_loop"
local watches = require "spec.unit.pool.pool_watch"

local pool_schedule = {}

local Schedule = {}
Schedule.__index = Schedule

local LONG = 1 -- seconds; longer than any call at the end takes
local REST = 0.01 -- seconds after which an idle connection is checked before its use
local STEPS = 20000 -- the longest schedule
local MAX_INSTRUCTIONS = 1e7 -- of a coroutine that maintenance starts
local INJECTED = "an error of the program"

-- ---- actors: coroutines that use the pool as the seed determines ----

local Actor = {}
Actor.__index = Actor

local unpack = table.unpack or unpack

local function sleep(self)
  self.world.loop.sleep(self.random:number() * 0.01)
end

local uses = {
  function(_, conn) conn:fetchval "SELECT 1" end,
  function(_, conn) conn:execute "UPDATE t SET a = 1" end,
  function(_, conn) conn:execute "BEGIN" end, -- the transaction is left open
  function(_, conn)
    local tx = not conn:in_transaction() and conn:begin()
    if tx then tx:rollback() end
  end,
  function(_, conn)
    conn:transaction(function() return conn:execute "UPDATE t SET a = 1" end)
  end,
  function(_, conn)
    conn:rows "SELECT 1"() -- leaves the rest; raises if the server does not answer
  end,
  function(self) sleep(self) end,
}

-- Returns the server's state of the connection, which the client may have lost.
local function is_in_transaction(conn)
  local stream = state_of(conn).channel.stream
  return stream and stream.source.in_transaction
end

local function use(self, conn)
  if conn:in_transaction() or is_in_transaction(conn) then
    self.watch:blame("%s got a transaction", self.name)
  end
  for _ = 1, self.random:upto(3) - 1 do self.random:pick(uses)(self, conn) end
end

-- Called when an actor will not be resumed and nobody else holds its connection.
local function vanish(self)
  self:vanished "vanishes"
  coroutine.yield "to nobody"
end

local function use_and_break_off(self, conn)
  use(self, conn)
  if self.random:chance(self.rates.raise) then error(INJECTED, 0) end
  if self.random:chance(self.rates.vanish) then vanish(self) end
  if self.random:chance(self.rates.raise) then return nil, INJECTED end
  return true
end

-- Calls that begin by taking a slot.
local TAKES = { acquire = true, with = true, transaction = true, execute = true, fetch = "read",
  fetchval = "read", executemany = true, pipeline = true, ping = "read" }

-- Makes a call with a known limit for its duration. Raises its errors.
local function call(self, what, seconds, fn, ...)
  self.watch:enter(self.thread, TAKES[what])
  self.world:note(("%s: %s"):format(self.name, what))
  local ok, first, second = pcall(fn, ...)
  self.watch:exit(self.thread, what, seconds, ok and first)
  if self.world.tracing then
    self.world:note(("%s: %s: %s"):format(self.name, what,
      not ok and "raises " .. tostring(first) or first and "done" or tostring(second)))
  end
  if not ok then error(first, 0) end
  return first, second
end

local function release(self, conn)
  self.watch.holding = self.watch.holding - 1
  self.conn = nil
  local method = self.random:chance(0.1) and "close" or "release"
  call(self, method, self.timeout, conn[method], conn)
  if self.random:chance(0.2) then conn:release() end
  if self.random:chance(0.1) and pcall(conn.fetchval, conn, "SELECT 1") then
    self.watch:blame("%s has used what it gave back", self.name)
  end
end

local function acquire(self)
  local seconds = self.random:pick { 0.001, 0.01, self.timeout }
  local conn = call(self, "acquire", seconds, self.pool.acquire, self.pool,
    { timeout = seconds })
  if not conn then return end
  self.watch.holding, self.conn = self.watch.holding + 1, conn
  return conn
end

-- Raises errors from the middle of a call, as a careful program would.
local function acquire_and_release(self)
  local conn = acquire(self)
  if not conn then return end
  local ok, err = pcall(use, self, conn)
  if self.random:chance(self.rates.vanish) then vanish(self) end
  release(self, conn)
  if not ok then error(err, 0) end
end

local function leak(self)
  if not self.random:chance(self.rates.vanish) then return acquire_and_release(self) end
  if not acquire(self) then return end
  self.watch.holding, self.watch.lost = self.watch.holding - 1, self.watch.lost + 1
  self.conn = nil
  self.world:note(self.name .. ": drops its connection")
  self.schedule:collect_soon()
end

-- The call raises if its function succeeds with uncommitted writes.
local function with(self)
  local is_left_open
  local ok, raised = pcall(call, self, "with", nil, self.pool.with, self.pool, function(conn)
    local done, err = use_and_break_off(self, conn)
    is_left_open = done and conn:in_transaction()
    return done, err
  end)
  if ok or is_left_open and tostring(raised):find "leaves a transaction open" then return end
  error(raised, 0)
end

local function transaction(self)
  call(self, "transaction", self.timeout, self.pool.transaction, self.pool, function(conn)
    conn:execute "UPDATE t SET a = 1"
    if self.random:chance(self.rates.raise) then error(INJECTED, 0) end
    if self.random:chance(self.rates.vanish) then vanish(self) end
    return true
  end)
end

local OPTIMISTIC_USES = { uses[1], uses[1], uses[2], uses[2], sleep,
  function(_, tx) tx:ping() end } -- which needs the lock

-- The optimistic transaction takes no slot of its own.
local function optimistic(self)
  call(self, "optimistic transaction", self.timeout, self.pool.transaction, self.pool, function(tx)
    for _ = 1, self.random:upto(3) do self.random:pick(OPTIMISTIC_USES)(self, tx) end
    if self.random:chance(self.rates.raise) then error(INJECTED, 0) end
    if self.random:chance(self.rates.vanish) then vanish(self) end
    return true
  end, { mode = "optimistic" })
end

local SHORTCUTS = {
  { "fetchval", "SELECT 1" },
  { "fetch", "SELECT 1" },
  { "execute", "UPDATE t SET a = 1" },
  { "executemany", "UPDATE t SET a = ?", { { 1 }, { 2 } } },
  { "pipeline", { { "SELECT 1" }, { "UPDATE t SET a = 1" } } },
  { "ping" },
}

local function shortcut(self)
  local way = self.random:pick(SHORTCUTS)
  local name = way[1]
  call(self, name, self.timeout, self.pool[name], self.pool, unpack(way, 2))
end

-- A write is applied at most once, and not at all if its error says so.
local function write(self)
  local limits, timeout = self.schedule.limits, self.random:pick { self.timeout, 0.004, 0.02 }
  local text = "UPDATE t SET b = " .. #limits
  local limit = { text = text, times = 1 }
  limits[#limits + 1] = limit
  local _, err = call(self, text, timeout, self.pool.execute, self.pool, text,
    dqlite.options { timeout = timeout })
  if type(err) == "table" and not err.ambiguous then limit.times = 0 end
end

local function close_pool(self)
  if not self.random:chance(self.rates.close) then return shortcut(self) end
  local seconds = self.random:pick { 0, 0.01, 0.1 }
  self.watch.closing = true
  local closed = call(self, "close the pool", seconds, self.pool.close, self.pool, seconds)
  if closed then self.watch:is_over() end
end

local acts = { acquire_and_release, acquire_and_release, with, transaction, shortcut, shortcut,
  write, write, leak, close_pool, optimistic, optimistic }

--- The actor is gone, and leaves its connection to the collector.
function Actor:vanished(how)
  if self.done then return end
  self.done = true
  self.world:note(("%s %s"):format(self.name, how))
  self.watch:forget(self.thread)
  if self.conn then
    self.watch.holding, self.watch.lost = self.watch.holding - 1, self.watch.lost + 1
  end
  self.conn = nil
  self.schedule:collect_soon()
end

local function is_expected(self, err)
  return self.is_meddled or tostring(err):find(INJECTED, 1, true)
    or type(err) == "table" and err.kind ~= nil
end

local function act(self)
  local ok, err = pcall(self.random:pick(acts), self)
  if ok or is_expected(self, err) then return end
  self.watch:blame("%s raised: %s", self.name, tostring(err))
end

local function live(self)
  self.has_begun = true
  for _ = 1, self.random:upto(3) do
    if self.random:chance(0.5) then sleep(self) end
    act(self)
    if self.conn then release(self, self.conn) end -- after a foreign resume
  end
  self.done = true
end

local function new_actor(schedule, name)
  local self = setmetatable({
    schedule = schedule,
    world = schedule.world,
    random = schedule.world.random,
    watch = schedule.watch,
    pool = schedule.pool,
    rates = schedule.rates,
    timeout = schedule.opts.timeout,
    name = name,
    thread = nil,
    conn = nil, -- that it holds
    has_begun = false,
    is_meddled = false,
    done = false,
  }, Actor)
  self.thread = self.world:spawn(function() live(self) end, name)
  return self
end

-- ---- choices of the seed ----

local function draw_rates(random, faults)
  local rates = {}
  if random:chance(0.2) then return rates end
  for _, fault in ipairs(faults) do
    if random:chance(0.35) then rates[fault] = random:pick { 0.05, 0.2, 0.6 } end
  end
  return rates
end

local function hook(self)
  local random = self.world.random
  local way = random:upto(8)
  if way > 3 then return nil end
  return function(conn)
    if way == 1 then return end
    if way == 2 then return conn:fetchval "SELECT 1" end
    if random:chance(self.server.healed and 0 or 0.3) then error(INJECTED, 0) end
    if random:chance(self.server.healed and 0 or 0.3) then return nil, INJECTED end
  end
end

local function draw_options(self)
  local random = self.world.random
  local most = random:upto(4)
  return {
    loop = self.world.loop,
    max_size = most,
    min_size = random:chance(0.5) and 0 or random:upto(most),
    timeout = random:pick { 0.03, 0.1, 0.3 },
    connect_timeout = random:pick { 0.01, 0.03, 0.1 },
    acquire_timeout = random:pick { 0.01, 0.05, 0.2 },
    idle_timeout = random:pick { 0.005, 300 },
    max_lifetime = random:pick { 0.03, 3600 },
    retries = random:pick { 0, 3 },
    backlog = random:chance(0.3) and random:upto(3) - 1 or nil,
    on_event = random:chance(0.3) and function() end or nil,
    debug = random:chance(0.1),
    init = hook(self),
    setup = hook(self),
  }
end

-- ---- events from outside ----

local function collect()
  collectgarbage()
  collectgarbage() -- objects with finalizers are collected the second time
end

--- Runs the collector in a later step.
function Schedule:collect_soon()
  self.has_garbage = true
  if not self.world.random:chance(0.5) then return end
  self.world:after(self.world.random:number() * 0.02, function()
    self.world:note "the collector comes"
    collect()
  end)
end

local function victim(self)
  local actor = self.world.random:pick(self.actors)
  if actor.has_begun and not actor.done then return actor end
end

local function disturb(self)
  local actor = victim(self)
  if not actor then return end
  if coroutine.close and self.world.random:chance(0.5) then -- luacheck: ignore 143
    actor:vanished "is to be closed"
    self.world:close(actor.thread)
  else
    actor.is_meddled = true
    self.world:meddle(actor.thread)
  end
end

-- Runs the pool's maintenance at random times, as the ticks of nginx do, and sometimes closes the
-- pool before the work that it has started can run.
local function maintain(self)
  local pool, loop, watch = self.pool, self.world.loop, self.watch
  local start = loop.start
  local function on_endless_loop()
    watch:blame "maintenance never yields"
    error(INJECTED, 0)
  end
  function pool.loop.start(fn)
    watch.inside = watch.inside + 1
    start(function()
      debug.sethook(on_endless_loop, "", MAX_INSTRUCTIONS)
      fn()
      debug.sethook()
      watch.inside = watch.inside - 1
    end)
  end
  self.world:note "maintenance"
  pool.maintain()
  pool.loop.start = start
  if not self.world.random:chance(0.05) then return end
  self.world:note "close the pool"
  watch.closing = true
  pool:close(0)
end

local function begin(self)
  local random = self.world.random
  for i = 1, random:upto(random:pick { 3, 3, 8 }) do
    self.actors[i] = new_actor(self, "actor " .. i)
  end
  for _ = 1, random:chance(0.5) and random:upto(6) or 0 do
    self.world:after(random:number() * 0.1, function() maintain(self) end)
  end
  if random:chance(0.2) then
    for _ = 1, random:upto(2) do
      self.world:after(random:number() * 0.04, function() disturb(self) end)
    end
  end
end

-- ---- the end ----

local function check_ended(self)
  for _, actor in ipairs(self.actors) do
    if not actor.done then return self.watch:blame("%s has not ended", actor.name) end
  end
  for _, limit in ipairs(self.limits) do
    local times = self.server.applied[limit.text] or 0
    if times > limit.times then self.watch:blame("%s was applied %d times", limit.text, times) end
  end
  if self.world.errors[1] then self.watch:blame("raised: %s", self.world.errors[1]) end
end

-- Runs until nothing is left to do.
local function settle(self, what)
  if not self.world:run(STEPS) and not self.watch.wrong then
    self.watch:blame("%s does not come to an end", what)
  end
end

local function run_last(self, fn)
  local thread
  thread = self.world:spawn(function()
    self.world.loop.sleep(REST)
    self.watch:enter(thread, false)
    local ok, err = pcall(fn, self)
    self.watch:exit(thread, "the end")
    if not ok then self.watch:blame("in the end: %s", tostring(err)) end
  end, "the end")
  settle(self, "the end")
end

local function acquire_all(self)
  local held = {}
  for i = 1, self.opts.max_size do
    local conn, err = self.pool:acquire { timeout = LONG }
    if not conn then return self.watch:blame("no slot %d: %s", i, tostring(err)) end
    held[i] = conn
    self.watch.holding = i
  end
  local more, err = self.pool:acquire { timeout = 0.001 }
  if more or err.kind ~= "pool" then self.watch:blame "one slot too many" end
  for _, conn in ipairs(held) do
    self.watch.holding = self.watch.holding - 1
    conn:release()
  end
end

local function check_closed(self)
  local more, err = self.pool:acquire { timeout = LONG }
  if more or err.kind ~= "pool" then self.watch:blame "closed, and gives connections" end
end

local function close(self)
  self.watch.closing = true
  self.pool:close(0.01)
end

local function check_empty(self)
  local stats = self.pool:stats()
  if stats.size > 0 or stats.in_use > 0 or stats.waiting > 0 then
    self.watch:blame("in the end %d slots, %d in use, %d wait", stats.size, stats.in_use,
      stats.waiting)
  elseif self.server.open > 0 then
    self.watch:blame("in the end %d streams are open", self.server.open)
  end
end

-- No actor is left. Dropped slots are freed by the collector.
local function check_rest(self)
  local watch = self.watch
  check_ended(self)
  self.actors = {}
  for round = 1, self.has_garbage and 2 or 0 do -- a connection can survive the first round
    if round == 2 and self.pool.slots.used_count == 0 then break end
    collect()
    settle(self, "what the collector has begun")
  end
  watch.lost = 0
  watch.world.watcher.stepped()
end

local function finish(self)
  check_rest(self)
  self.server:heal()
  run_last(self, function() self.world.loop.sleep(1) end) -- an outage is known for that long
  for _, fn in ipairs { self.watch.closing and check_closed or acquire_all, close } do
    if not self.watch.wrong then run_last(self, fn) end
  end
  if not self.watch.wrong then check_empty(self) end
end

-- ---- a whole schedule ----

local function create(self)
  local pool, err = dqlite.create_pool(self.server.ADDRESS, self.opts)
  if not pool then
    self.world:note("no pool: " .. tostring(err))
    return
  end
  pool:bind()
  if not self.world.loop.has_io_threads then pool.reads.min_in_use = math.huge end
  self.pool = pool
  self.watch:attach(pool)
  begin(self)
end

local function is_injected(err)
  return tostring(err):find(INJECTED, 1, true) ~= nil
end

local function run(self)
  self.world:spawn(function()
    local ok, err = pcall(create, self)
    if not ok and not is_injected(err) then self.watch:blame("raised: %s", tostring(err)) end
  end, "the maker")
  settle(self, "it")
  if self.watch.wrong then return end
  if self.pool then return finish(self) end
  check_ended(self)
  if self.server.open > 0 then self.watch:blame "streams of a pool that was not made" end
end

local function new(seed, tracing)
  local world = virtual_loop.new(seed, tracing)
  local random = world.random
  world.loop.has_io_threads = random:chance(0.5) -- then reads and writes share connections
  local server = flaky.new(world, draw_rates(random, flaky.FAULTS))
  server.names_itself = random:chance(0.5)
  server.runs_trials = world.loop.has_io_threads and random:chance(0.7)
  local self = setmetatable({
    world = world,
    server = server,
    watch = watches.new(world, server),
    rates = { raise = 0.1, vanish = random:chance(0.1) and 0.3 or 0, close = 0.2 },
    opts = nil,
    pool = nil,
    actors = {},
    limits = {}, -- how many `times` each write, by its `text`, may be applied
    has_garbage = false, -- whether anything was left to the collector
  }, Schedule)
  self.opts = draw_options(self)
  return self
end

--- Runs a schedule. The collector runs only where the schedule says so.
-- @tparam number seed
-- @tparam[opt] boolean tracing whether to record a trace
-- @treturn string|nil what went wrong
-- @treturn table the trace
-- @treturn number steps
function pool_schedule.run(seed, tracing)
  local self = new(seed, tracing)
  local real, group_commit = core.random, server_features.group_commit
  function server_features.group_commit() return self.world.loop.has_io_threads end
  core.random = function() return self.world.random:number() end
  collectgarbage "stop"
  local ok, err = pcall(run, self)
  collectgarbage "restart"
  core.random, server_features.group_commit = real, group_commit
  return not ok and tostring(err) or self.watch.wrong, self.world.trace, self.world.steps
end

-- ---- many schedules ----

local EVENTS = 60 -- that are shown from a trace
local FAILURES = 3 -- that are shown
local GARBAGE = 50 -- schedules between two garbage collections

local function show(seed, wrong)
  local again, trace = pool_schedule.run(seed, true)
  print(("schedule %d: %s"):format(seed, wrong))
  if again ~= wrong then print("run again: " .. tostring(again)) end
  for i = math.max(1, #trace - EVENTS), #trace do print(trace[i]) end
end

--- Runs `count` schedules, beginning with the seed `first`. Prints the seed and the end of the
-- trace for up to three failures, then the counts. Reports of leaked connections are hidden, since
-- the schedules leak on purpose.
function pool_schedule.run_many(first, count)
  local stderr = io.stderr
  io.stderr = { write = function() end } -- luacheck: ignore 122
  local ran, steps, failed = 0, 0, 0
  while ran < count and failed < FAILURES do
    local seed = first + ran
    local wrong, _, taken = pool_schedule.run(seed)
    ran, steps = ran + 1, steps + taken
    if wrong then
      failed = failed + 1
      show(seed, wrong)
    end
    if ran % GARBAGE == 0 then collectgarbage() end
  end
  io.stderr = stderr -- luacheck: ignore 122
  print(("%d schedules, %d steps"):format(ran, steps))
  print(failed == 0 and "1 passed, 0 failed" or "0 passed, 1 failed")
end

return pool_schedule
