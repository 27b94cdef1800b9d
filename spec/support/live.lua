--- Shared by the live specs. Each description runs against every address in DQLITE_SERVERS, and
-- every test has a new database.
--
--    live.each("fetch", function(server)
--      it("answers", function()
--        assert.equal(1, server:connect():fetchval "SELECT 1")
--      end)
--    end)
--
-- Without DQLITE_SERVERS, all of these specs fail.
local assert = require "luassert"
local busted = require "busted"
local contents = require "dqlite.cluster.database"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local in_loop = require "spec.support.in_loop"
local patient = require "spec.support.patient"
local proxy = require "spec.support.proxy"
local raises = require "spec.support.raises"
local session = require "dqlite.session"
local uv = require "luv"
local watchdog = require "spec.support.watchdog"

local live = {
  loop = in_loop.name, -- in which every call waits
  is_concurrent = in_loop.is_concurrent, -- whether other coroutines run meanwhile
}

local now = core.now

--- A timeout that no spec outlasts. A call that must not wait for its timeout gets this one, so
-- that a regression hangs.
live.FOREVER = 60 * watchdog.SECONDS

-- The prefix of database names: servers that keep running still have the databases of earlier
-- runs. This module is loaded anew for each spec file.
local RUN = ("%x_%.0f_%s"):format(os.time(), core.now() * 1e6, tostring({}):match "0x(%x+)")
local databases = 0

--- Returns the name of a new database. No other name begins with it, because 1.11.1 confuses a
-- database with any other whose name begins the same way.
function live.database()
  databases = databases + 1
  return ("spec_%s_%d_"):format(RUN, databases)
end

--- Runs a list of functions, concurrently if the loop can. Raises if one of them does.
function live.run_all(jobs)
  local tasks = {}
  for i, job in ipairs(jobs) do
    if live.is_concurrent then tasks[i] = dqlite.spawn(pcall, job) else job() end
  end
  for _, task in ipairs(tasks) do assert(task:wait()) end
end

-- ---- time ----

local function with_defaults(opts, defaults)
  for name, value in pairs(opts or {}) do defaults[name] = value end
  return defaults
end

--- Returns options in which the watchdog's time replaces the library's default timeouts.
live.patient = patient

--- Runs a scenario in which a short timeout has to expire at a certain point. On a slow machine it
-- may expire earlier; the scenario then returns false, and is repeated with twice the timeout.
-- @tparam string what names the point, for the error
-- @tparam function scenario called with the timeout
-- @return its result
function live.with_short_timeout(what, scenario)
  local seconds = 0.05
  return eventually(what, function()
    seconds = seconds * 2
    return scenario(seconds)
  end)
end

local skipped = 0 -- seconds by which the library's clock is ahead

local function set_clock(seconds)
  if seconds == skipped then return end
  skipped = seconds
  core.set_clock_offset(skipped)
  if live.loop ~= "luv" then return end
  local scheduler = in_loop.module().scheduler
  scheduler:later(scheduler.expire) -- its timer runs on libuv's clock
end

--- Advances the library's clock until the end of the test. Waits that have begun may not notice it.
function live.advance_clock(seconds)
  set_clock(skipped + seconds)
end

--- Sets the clock back, so that the library does not see a pause of the machine here. After one
-- second, it checks an idle connection, and suspects a running query of stalling its node.
function live.hide_pause()
  set_clock(skipped - 5)
end

-- Background probes pause for less than a second. Setting the clock back would prolong such a pause
-- by all the time that was skipped, and its timer would then count as left open.
local function end_background_pauses()
  dqlite.sleep(0) -- a probe may not have started yet
  live.advance_clock(1)
  dqlite.sleep(0.001)
end

--- For after_each, outside of live.each.
function live.reset_clock()
  if skipped > 0 and live.loop == "luv" then end_background_pauses() end
  set_clock(0)
end

--- The number of pauses that use up the busy_timeout of `live.counting_pauses`.
live.PAUSES = 4

--- Makes the options of a connection that counts its pauses between two attempts to get a lock.
-- Each of them advances the clock.
-- @tparam[opt] table opts further options
-- @treturn table the options
-- @treturn function returns the number of pauses since it was last called
function live.counting_pauses(opts)
  local count = 0
  local loop = in_loop.hooked { sleep = function()
    count = count + 1
    live.advance_clock(watchdog.SECONDS / live.PAUSES)
  end }
  local function pauses()
    local counted = count
    count = 0
    return counted
  end
  -- Without `direct`, the search for a new leader would pause, too, when an answer is late.
  return with_defaults(opts,
    { loop = loop, direct = true, busy_timeout = watchdog.SECONDS, timeout = live.FOREVER }), pauses
end

-- ---- the servers ----

local Server = {}
Server.__index = Server

local function keep(self, closable, err)
  if closable then self.opened[#self.opened + 1] = closable end
  return closable, err
end

--- Returns patient options with the test's database.
function Server:options(opts)
  return live.patient(with_defaults(opts, { database = self.database }))
end

--- Calls dqlite.connect with these options. The connection is closed after the test.
-- @return as dqlite.connect does
function Server:try(opts)
  return keep(self, dqlite.connect(self.address, self:options(opts)))
end

--- The same, but raises on failure.
function Server:connect(opts)
  return assert(self:try(opts))
end

--- Connects through a new proxy. Both end after the test.
-- @return the connection
-- @return the proxy
function Server:connect_by_proxy(opts)
  local front = proxy.start(self.address)
  keep(self, { close = function() front:stop() end })
  opts = self:options(with_defaults(opts, { direct = true }))
  return assert(keep(self, dqlite.connect(front.address, opts))), front
end

--- Opens a raw session, which is closed after the test.
function Server:session(opts)
  return assert(keep(self, session.connect(self.address, live.patient(opts))))
end

--- Opens a raw session and the test's database on it.
function Server:opened_session(opts)
  local raw = self:session(opts)
  assert(raw:request("OPEN", { database = self.database }))
  return raw
end

-- Servers from 1.17 to 1.18.1 destroy data if they have several databases
-- (docs/existing-clusters.md). So the tests there share one as far as possible.
local function shares_database()
  local features = require "spec.support.server_features" -- unit specs must not need the node
  return features.auto_recovery and not features.snapshot_strategy
end

local function clear(address)
  local conn = assert(dqlite.connect(address, live.patient { database = "spec" }))
  assert(conn:script "PRAGMA foreign_keys = OFF; PRAGMA user_version = 0")
  assert(conn:transaction(contents.clear))
  conn:close()
  return "spec"
end

--- Uses up the free pages that earlier tests have left in a shared database, so that a large write
-- exceeds `max_page_count`.
function live.fill_free_pages(conn)
  while assert(conn:fetchval "PRAGMA freelist_count") > 0 do
    assert(conn:script [[CREATE TABLE IF NOT EXISTS filler (bytes);
      INSERT INTO filler SELECT zeroblob(4096 * min(freelist_count, 256))
      FROM pragma_freelist_count]])
  end
end

local function begin(self)
  if not self.address then
    error("DQLITE_SERVERS is not set: run `make test-live`", 0)
  end
  self.database = shares_database() and clear(self.address) or live.database()
  self.opened = {}
end

local function finish(self)
  for _, closable in ipairs(self.opened or {}) do closable:close() end
  self.opened = nil
  live.reset_clock()
end

local function describe_one(title, address, body)
  local server = setmetatable({
    address = address,
    database = nil, -- of the current test
    opened = nil, -- what has to be closed after the current test
  }, Server)
  busted.describe(title, function()
    busted.before_each(function() begin(server) end)
    busted.after_each(function() finish(server) end)
    -- a separate level, since the body must not run if `begin` fails
    busted.describe("at " .. (address or "no server"), function() body(server) end)
  end)
end

--- Describes the same tests for every server.
-- @tparam string title of the description
-- @tparam function body called with a server: `address`, `database`, options, connect, try,
-- connect_by_proxy, session, opened_session
function live.each(title, body)
  local any = false
  for address in (os.getenv "DQLITE_SERVERS" or ""):gmatch "%S+" do
    any = true
    describe_one(title, address, body)
  end
  if not any then describe_one(title, nil, body) end
end

--- True if a connection goes to a guarded node.
function live.is_guarded(conn)
  return require "dqlite.util.class".state_of(conn).core:is_guarded()
end

-- ---- assertions ----

--- Asserts that a call returned nil and an error of this kind.
-- @return the error
function live.fails(kind, ...)
  local result, err = ...
  assert.is_nil(result)
  assert.is_table(err)
  assert.equal(kind, err.kind, tostring(err))
  return err
end

--- Asserts that a function raised an error value of this kind, as iterators do.
-- @return the error
function live.raises_error(kind, fn, ...)
  local ok, err = pcall(fn, ...)
  assert.is_false(ok)
  return live.fails(kind, nil, err)
end

--- Asserts that a transaction is over: `other` finds these values in column a of the table t, and
-- no lock is left.
function live.left(conn, other, expected)
  assert.is_false(conn:in_transaction())
  assert.same(expected, other:fetchcol "SELECT a FROM t ORDER BY a")
  assert(other:execute "UPDATE t SET a = a")
  live.usable(conn)
end

--- Asserts that a connection still works.
function live.usable(conn)
  assert.is_true(conn:is_open())
  assert.equal(42, conn:fetchval "SELECT 40 + 2")
end

--- Asserts that a function raises at its caller's line, which is the first line of `fn`.
-- @return the message
function live.raises(fn) return raises("", fn) end

--- Calls a function.
-- @return how many seconds it took, then what it returned
function live.timed(fn)
  local start = now()
  local first, second = fn()
  return now() - start, first, second
end

-- ---- results of any length ----

--- The numbers 1 to n (a parameter) as a table c (n), to be followed by a SELECT.
live.NUMBERS = [[WITH RECURSIVE c (n) AS
  (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < ?) ]]

--- Returns so many rows, each with a number and its name.
live.ROWS = live.NUMBERS .. "SELECT n, 'row ' || n AS name FROM c"

--- Counts the rows of an iterator. `step(row, seen)` may return false to end the loop.
function live.count(iterator, step)
  local seen = 0
  for row in iterator do
    seen = seen + 1
    if step and step(row, seen) == false then break end
  end
  return seen
end

-- ---- fake host names and servers ----

--- Calls `use` while every host name has these addresses. `use` gets a list to which the names that
-- are looked up are added.
function live.with_names(ips, use)
  local methods, asked = debug.getmetatable(core.socket()).__index, {}
  local look_up, addresses = methods.look_up, methods.addresses
  function methods.look_up(sock, host)
    asked[#asked + 1] = host
    return look_up(sock, "127.0.0.1")
  end
  function methods.addresses(sock) return addresses(sock) and ips end
  local ok, err = pcall(use, asked)
  methods.look_up, methods.addresses = look_up, addresses
  if not ok then error(err, 0) end
end

--- Calls `use` with the address of a socket that accepts connections but neither reads nor answers.
function live.with_silent_server(use)
  local listener = uv.new_tcp()
  assert(listener:bind("127.0.0.1", 0))
  assert(listener:listen(5, function() end))
  local port = listener:getsockname().port
  local ok, err = pcall(use, ("127.0.0.1:%d"):format(port))
  listener:close()
  -- otherwise luv crashes at the end of the program
  if live.loop ~= "luv" then uv.run "nowait" end
  if not ok then error(err, 0) end
end

return live
