--- A server that misbehaves (server.lua), and functions for its cases. A case leaves a script for
-- the next connection, opens that connection and checks the outcome of a call:
--
--    hostile.script { { "await", 6 }, { "send", hostile.opening() }, { "fin" } }
--    local conn = hostile.connect()
--    hostile.fails({ kind = "closed" }, conn:fetch "SELECT 1")
--    hostile.lost(conn)
--
-- hostile.script uses a separate connection, which gets valid answers. So each case also shows that
-- the client can still connect after the previous one.
--
-- DQLITE_LOOP selects the loop: "blocking", or "luv", where every spec runs inside dqlite.run. With
-- DQLITE_TLS=1 the client speaks TLS, which a proxy ends.
local attempts = require "spec.support.attempts"
local blocking = require "dqlite.loop.backend.blocking"
local busted = require "busted"
local channels = require "dqlite.protocol.channel"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local fake = require "spec.support.fake"
local handles = require "spec.support.handles"
local in_loop = require "spec.support.in_loop"
local luassert = require "luassert"
local nginx = require "spec.support.nginx"
local scale = require "spec.support.scale"
local session = require "dqlite.session"
local state_of = require "dqlite.util.class".state_of
local subprocess = require "spec.support.subprocess"
local tls = require "spec.support.tls"
local uv = require "luv"
local watchdog = require "spec.support.watchdog"

local hostile = {}

local LOOP = in_loop.name

-- The timeout of calls that do not test a deadline. The server complains before it is over.
local NO_TIMEOUT = 2 * watchdog.SECONDS

local PING_AFTER_SECONDS = channels.PING_AFTER_SECONDS

-- ---- the server ----

local control, address, control_address
local made, fronts -- with TLS: the certificates, and the address of each proxy by the server's

local function start_proxy()
  made = tls.certificates()
  made:authority "ca"
  made:issue("node", "ca", "node.test")
  local proxies = tls.start_proxies(made, {
    node = { to = address, shows = "node" },
    control = { to = control_address, shows = "node" },
  }).addresses
  fronts = { [address] = proxies.node, [control_address] = proxies.control }
end

local function front_of(to)
  return fronts and fronts[to] or to
end

--- Starts the server, for setup: it lives as long as its standard input does.
function hostile.start()
  -- After a pause of the machine, the client would send a ping that no script expects.
  channels.PING_AFTER_SECONDS = math.huge
  local fifo = os.tmpname()
  os.remove(fifo)
  os.execute("mkfifo " .. fifo)
  control = assert(io.popen(("exec %s >%s"):format(
    subprocess.lua_command "spec/faults/hostile/server.lua", fifo), "w"))
  local output = assert(io.open(fifo))
  address, control_address = output:read("*l", "*l")
  output:close()
  os.remove(fifo)
  assert(address, "the hostile server did not start")
  if os.getenv "DQLITE_TLS" == "1" then start_proxy() end
end

--- Stops it, for teardown.
function hostile.stop()
  channels.PING_AFTER_SECONDS = PING_AFTER_SECONDS
  control:close()
  if not fronts then return end
  nginx.stop_all()
  made:close()
end

function hostile.address()
  return address
end

-- ---- connections ----

local function options_of(opts)
  -- With `direct`, each connection dials once and sends exactly the requests that scripts count.
  local all = { timeout = NO_TIMEOUT, connect_timeout = NO_TIMEOUT, direct = true }
  if fronts then
    all.tls = { ca = made:path "ca", server_name = "node.test" }
    all.translate = front_of
  end
  for name, value in pairs(opts or {}) do all[name] = value end
  if LOOP == "blocking" then all.loop = "blocking" end
  return all
end

--- Calls dqlite.connect with the server's address, or with another one. To the client, each
-- connection is the first to a new server.
-- @return as dqlite.connect does
function hostile.try(opts, other)
  fake.forget_suspects()
  return dqlite.connect(other or front_of(address), options_of(opts))
end

--- The same, but raises on failure.
function hostile.connect(opts, other)
  return (assert(hostile.try(opts, other)))
end

--- Opens a raw session.
function hostile.session(opts)
  return (assert(session.connect(front_of(address), options_of(opts))))
end

-- ---- scripts ----

local function literal(value)
  if type(value) == "string" then return ("%q"):format(value) end
  if type(value) ~= "table" then return tostring(value) end
  local parts = {}
  for i, each in ipairs(value) do parts[i] = literal(each) end
  return "{" .. table.concat(parts, ",") .. "}"
end

-- The garbage of long scripts is collected at once, so that it is not attributed to the client.
local LONG = 64 * 1024 -- bytes of scripts

-- Sends scripts over a connection that gets valid answers.
local function leave(scripts)
  local conn, err = hostile.try(nil, front_of(control_address))
  if not conn then error("no connection after that: " .. tostring(err), 0) end
  local text = "return " .. literal(scripts)
  local answer = assert(conn:execute("INSERT INTO scripts VALUES (?)", dqlite.blob(text)))
  conn:close()
  if #text > LONG then collectgarbage() end
  return answer.last_insert_id
end

--- Leaves a script, a list of steps, for the next connection, or for each of the next `count`.
function hostile.script(steps, count)
  local scripts = {}
  for i = 1, count or 1 do scripts[i] = steps end
  leave(scripts)
end

local IDLE = 0.005 -- seconds after which the client checks a connection before it sends (call.c)

--- Lets the script continue after its step "cue". Returns once the bytes or the close that follow
-- have reached the client's socket, and its connection counts as idle.
-- @param scripted the connection that follows the script
function hostile.cue(scripted)
  in_loop.module().sleep(2 * IDLE)
  local conn = hostile.connect(nil, front_of(control_address))
  assert(conn:fetchval "SELECT 'cue'")
  conn:close()
  local stream = state_of(scripted).channel.stream
  eventually("the steps after the cue have arrived", function() return not stream:alive() end)
end

--- Closes the connections of the last script, after checking that the server still answers.
-- @treturn number how many requests the last connection has received
function hostile.settle()
  return leave {}
end

--- The requests that open a connection.
hostile.OPENING = { "LEADER", "CLUSTER", "CLIENT", "CLIENT", "CLIENT", "OPEN" }

--- Returns the list of valid responses to these requests.
function hostile.opening_frames()
  local welcome = fake.frame("WELCOME", { heartbeat = 15000 })
  return { fake.frame("SERVER", { id = "1", address = address }),
    fake.frame("SERVERS", { servers = { { id = "1", address = address, role = "voter" } } }),
    welcome, welcome, welcome, fake.frame("DB", {}) }
end

--- Returns them as one string, optionally with other bytes in place of one response.
function hostile.opening(place, bytes)
  local frames = hostile.opening_frames()
  if place then frames[place] = bytes end
  return table.concat(frames)
end

--- Returns the steps that open a connection, followed by others.
function hostile.opened(...)
  return { { "await", 6 }, { "send", hostile.opening() }, ... }
end

-- ---- what became of it ----

--- Raises unless a call returned nil and an error with these fields.
-- @return the error
function hostile.fails(expected, result, err)
  if result ~= nil then error("it succeeded: " .. tostring(result), 0) end
  if type(err) ~= "table" then error("no error: " .. tostring(err), 0) end
  for name, value in pairs(expected) do
    if err[name] ~= value then
      error(("%s is %s, not %s: %s"):format(name, tostring(err[name]), tostring(value),
        tostring(err)), 0)
    end
  end
  return err
end

--- Describes an error that ended the connection: it is `fatal`, ambiguous for a write, and
-- retryable for a call that has certainly changed nothing, unless a row was too large.
function hostile.ended(kind, in_doubt, ...)
  local is_oversized = tostring((select(2, ...))):find "^protocol: a row of the result is larger"
  return hostile.fails({
    kind = kind,
    fatal = true,
    ambiguous = in_doubt,
    retryable = not (in_doubt or is_oversized),
  }, ...)
end

--- Raises unless a connection knows that it is lost, then closes it.
function hostile.lost(conn)
  assert(not conn:is_open(), "it takes the connection for open")
  hostile.ended("closed", false, conn:fetchval "SELECT 1")
  assert(tostring(conn):find("lost", 1, true), tostring(conn))
  assert(conn:close())
end

--- Raises unless a connection still works.
function hostile.usable(conn)
  assert(conn:is_open(), "it takes the connection for lost")
  local answer, err = conn:fetchval "SELECT 42"
  if answer ~= 42 then error("it does not work: " .. tostring(err or answer), 0) end
end

-- ---- deadlines ----

--- Raises if a call ends in less than this time.
-- @return what the call returns
function hostile.lasts(seconds, fn, ...)
  local start = blocking.now()
  local first, second = fn(...)
  local took = blocking.now() - start
  if took < seconds then error(("it took %.3f seconds, not %.3f"):format(took, seconds), 0) end
  return first, second
end

local FIRST_TIMEOUT = os.getenv "DQLITE_TLS" and 0.15 or 0.05 -- seconds, including the handshake

--- Runs fn(timeout), a case in which that timeout is to expire at a certain point. The clock of
-- real sockets cannot be stopped, so a pause of the machine makes the timeout expire before that
-- point. The case is then repeated with a longer one.
function hostile.with_timeout(fn)
  attempts.with_growing_timeout(FIRST_TIMEOUT, function(timeout)
    if timeout > FIRST_TIMEOUT then
      hostile.settle()
      collectgarbage() -- closes the connection of the previous attempt
    end
    fn(timeout)
  end)
end

-- ---- specs ----

local REPORTED = 5 -- failures of one spec that are shown
local BATCH = 50 -- scripts

-- Cases between two collections. Lua lets garbage grow to the size of what is alive, and most of
-- that is what busted keeps of earlier files.
local COLLECTED = 20 * BATCH

hostile.count = 0 -- of the cases of a description so far

--- Runs fn in the loop.
hostile.run = in_loop.run

--- Collects everything that an iterator-like function passes on.
function hostile.list(fill)
  local list = {}
  fill(function(case) list[#list + 1] = case end)
  return list
end

-- Counts a case and its failure, if any.
local Tally = {}
Tally.__index = Tally

function Tally:run(case, check)
  hostile.count = hostile.count + 1
  local ok, err = pcall(check, case)
  if ok then return end
  self.failed = self.failed + 1
  if self.failed <= REPORTED then
    self.texts[self.failed] = case.name .. ": " .. tostring(err)
  end
end

-- Runs fn(tally), and raises the failures after all cases have run.
local function tallied(cases, fn)
  assert(#cases > 0, "no case")
  collectgarbage()
  local tally = setmetatable({ failed = 0, texts = {} }, Tally)
  hostile.run(function() fn(tally) end)
  if tally.failed == 0 then return end
  error(("%d of %d cases:\n%s"):format(tally.failed, #cases, table.concat(tally.texts, "\n")), 0)
end

--- Runs check(case) for every case, a table with a `name`.
function hostile.each(cases, check)
  tallied(cases, function(tally)
    for _, case in ipairs(cases) do tally:run(case, check) end
  end)
end

--- The same with check(case, timeout), as in with_timeout.
function hostile.each_with_timeout(cases, check)
  hostile.each(cases, function(case)
    hostile.with_timeout(function(timeout) check(case, timeout) end)
  end)
end

--- Like `each`, for many cases that open one connection each. Their scripts are sent in batches.
-- That the next connection works is checked by the following case.
-- Of very many cases, only a sample runs unless SCALE is 3 or more.
-- @tparam table cases
-- @tparam function script_of case -> steps
-- @tparam function check
function hostile.each_of_many(cases, script_of, check)
  if #cases > 500 then cases = scale.sample(cases, 1 / 3) end
  tallied(cases, function(tally)
    for first = 1, #cases, BATCH do
      local last, scripts = math.min(first + BATCH - 1, #cases), {}
      for i = first, last do scripts[#scripts + 1] = script_of(cases[i]) end
      if first % COLLECTED == 1 then collectgarbage() end
      leave(scripts)
      for i = first, last do tally:run(cases[i], check) end
    end
  end)
end

-- ---- the process ----

-- In MiB above the start. The library and the specs need 20 of these, since each file loads them
-- again, and LuaJIT has garbage that is not yet collected.
local MOST_MEMORY = 60

local function status(field)
  local file = assert(io.open "/proc/self/status")
  local text = file:read "*a"
  file:close()
  return tonumber(text:match("\n" .. field .. ":%s*(%d+) kB")) / 1024
end

-- The memory in MiB when the first of these files began. It is kept in the registry, since each
-- file gets its modules again.
local function memory_at_start()
  local registry = debug.getregistry()
  registry.hostile_memory = registry.hostile_memory or status "VmRSS"
  return registry.hostile_memory
end

--- Describes cases and starts a server for them. The last test checks that nothing is left behind.
function hostile.describe(title, body)
  busted.describe(title, function()
    local start, descriptors = memory_at_start(), nil
    busted.setup(function()
      hostile.count = 0
      hostile.start()
      hostile.run(hostile.settle)
      descriptors = handles.descriptors()
    end)
    busted.teardown(hostile.stop)
    body()
    busted.it("leave nothing behind", function()
      hostile.run(hostile.settle)
      assert(hostile.count > 0)
      local most = status "VmHWM"
      print(("\n%s: %d cases, %s, most memory %.1f MiB above the start"):format(title,
        hostile.count, LOOP, most - start))
      assert(most - start < MOST_MEMORY, "memory has grown")
      uv.run "nowait" -- completes closing handles
      luassert.same({}, handles.list())
      luassert.equal(descriptors, handles.descriptors())
    end)
  end)
end

return hostile
