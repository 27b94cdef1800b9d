-- Every way to send a statement must give the same results, whatever the server does, and leave
-- the connection in the same state. spec/support/ways.lua has the ways and the rules for their
-- differences.
-- Tags: #waits
local attempts = require "spec.support.attempts"
local clock = require "spec.support.library_clock"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local fake_tcp = require "spec.support.fake.tcp"
local scale = require "spec.support.scale"
local watchdog = require "spec.support.watchdog"
local ways = require "spec.support.ways"

local null = dqlite.null

local READ = "SELECT a, b FROM t WHERE a = ?"
local WRITE = "UPDATE t SET b = 2 WHERE a = ?"
local RETURNING = "DELETE FROM t WHERE a = ? RETURNING a, b"

local TWO = { columns = { "a", "b" }, types = { "INTEGER", "NULL" }, { 1, null }, { 2, 3 } }
local NONE = { columns = { "a", "b" } }
local ONE_ROW = { rows_affected = 1 }

local STATEMENTS = {
  { name = "a read", sql = READ, rows = TWO },
  { name = "a write", sql = WRITE, writes = true, counts = ONE_ROW },
  { name = "a write with RETURNING", sql = RETURNING, writes = true, rows = TWO,
    counts = { rows_affected = 2 } },
}

-- The frames that answer a statement when it succeeds.
local function frames_of(statement)
  if statement.rows then return { fake.rows(statement.rows) } end
  return { fake.result(statement.counts.last_insert_id or 0, 1) }
end

local function failure(code, message)
  return function() return { fake.failure(code, message) } end
end

local function cut(statement)
  return { frames_of(statement)[1]:sub(1, 12), "close" }
end

-- The first rows, then a failure.
local function in_the_middle(code, message)
  local first = fake.rows { columns = { "a", "b" }, { 1, 2 }, more = true }
  return function() return { first, fake.failure(code, message) } end
end

-- What goes wrong. `answer` is the server's first answer, or every answer if it `lasts`.
-- `of_rows`: only for statements that return rows.
local TROUBLE = {
  { name = "a constraint", lasts = true, answer = failure(2067, "UNIQUE constraint failed: t.a"),
    err = { kind = "constraint", code = 2067, message = "UNIQUE constraint failed: t.a" } },
  { name = "a syntax error", lasts = true, unprepared = true, answer = failure(1, "syntax error"),
    err = { kind = "sql", code = 1, message = "syntax error" } },
  { name = "a value that cannot be sent", value = "a\0b",
    err = { unsent = true, kind = "value",
      message = "parameter 1: a string cannot contain a NUL: use dqlite.blob" } },
  { name = "a lock for a while", answer = failure(5, "database is locked"),
    err = { kind = "busy", code = 5, message = "database is locked", applied = "no" } },
  { name = "a lock", lasts = true, opts = { busy_timeout = 0.03 },
    answer = failure(5, "database is locked"),
    err = { kind = "busy", code = 5, message = "database is locked", applied = "no" } },
  { name = "no answer", lasts = true, is_silent = true, answer = function() return {} end,
    err = { kind = "timeout", message = "the deadline has passed", fatal = true,
      applied = "maybe" } },
  { name = "half an answer", answer = cut,
    err = { kind = "closed", message = "the server closed the connection", fatal = true,
      applied = "maybe" } },
  { name = "a server that has gone", hangs_up = true,
    err = { kind = "closed", message = "the server closed the connection", fatal = true,
      applied = "no" } },
  { name = "a failure behind some rows", of_rows = true, lasts = true,
    answer = in_the_middle(1, "overflow"),
    err = { kind = "sql", code = 1, message = "overflow" } },
  { name = "a lost leadership behind some rows", of_rows = true,
    answer = in_the_middle(10506, "leadership lost"),
    err = { kind = "not_leader", code = 10506, message = "leadership lost", fatal = true,
      applied = "maybe" } },
  { name = "a limit", of_rows = true, lasts = true, opts = { max_rows = 1 },
    err = { kind = "policy", message = "the result exceeds max_rows" } },
  { name = "another leader", answer = failure(10250, "not leader"),
    err = { kind = "not_leader", code = 10250, message = "not leader", fatal = true,
      applied = "no" } },
  { name = "a lost leadership", answer = failure(10506, "leadership lost"),
    err = { kind = "not_leader", code = 10506, message = "leadership lost", fatal = true,
      applied = "maybe" } },
}

-- ---- transports ----

-- How a client reaches its server. `on_each(list, fn)` calls fn(way, join) for each way.
-- `join(source)` makes a source of answers reachable, and returns its address, options, a function
-- that closes all its connections, and optionally one to call when a request gets no answer.
local transports = {}

-- A stream that is not a socket: everything is done in Lua, and no time passes. The form of the
-- arguments makes the same difference there as over a socket.
transports["a stream of Lua's"] = function(list, fn)
  local function join(source)
    local function hang_up()
      source:hang_up()
      source.loop.sleep(1)
    end
    return source.address, { loop = source.loop, timeout = 3 }, hang_up
  end
  for _, way in ipairs(list) do
    if way.form.name == "" then fn(way, join) end
  end
end

local LANES = 32 -- that can wait at the same time

local servers = {} -- shared by all specs, since starting and stopping many takes time

-- Sockets: C does everything usual. What it leaves to Lua is covered by the other transport.
transports["a socket"] = function(list, fn)
  local tasks, at = {}, 0
  for i = #servers + 1, LANES do servers[i] = fake_tcp.start(fake.server()) end
  local working, waiting = LANES, 0
  -- The lanes share one clock, so their timeouts expire together, once all wait in vain.
  local function time_out_together()
    if waiting == 0 or waiting < working then return end
    waiting = 0
    clock.let_time_out()
  end
  local function on_silence()
    waiting = waiting + 1
    time_out_together()
  end
  local function work(server)
    local function join(source)
      local function hang_up()
        server:hang_up()
        dqlite.sleep(0.01)
      end
      server:hang_up() -- what an earlier way has left may be drained late
      server:serve(source)
      local opts =
        { timeout = clock.HOUR, connect_timeout = clock.HOUR, busy_timeout = watchdog.SECONDS }
      return server.address, opts, hang_up, on_silence
    end
    while at < #list do
      at = at + 1
      local way = list[at]
      if not way.place.by_lua then fn(way, join) end
    end
    working = working - 1
    time_out_together()
  end
  dqlite.run(function()
    for i, server in ipairs(servers) do tasks[i] = dqlite.spawn(work, server) end
    for _, task in ipairs(tasks) do task:wait() end
    for _, server in ipairs(servers) do server:hang_up() end -- so that nothing is left to drain
  end)
end

-- Opens a connection or a pool.
local function open(way, join, trouble)
  local source = fake.server()
  source:on(ways.SEVERAL, {
    fake.rows { columns = { "1" }, { 1 }, more = true },
    fake.rows { columns = { "1" }, { 2 } },
  })
  source:on(ways.WRONG, { fake.failure(1, "no such column: nothing") })
  local address, opts, hang_up, on_silence = join(source)
  for _, more in ipairs { way.place.opts or {}, trouble and trouble.opts } do
    for name, value in pairs(more) do opts[name] = value end
  end
  local world = { before = trouble and trouble.hangs_up and hang_up }
  if way.place.pooled then
    world.pool = assert(dqlite.create_pool(address, opts))
  else
    world.conn = assert(dqlite.connect(address, opts))
  end
  return world, source, on_silence
end

local function answer_with(server, statement, trouble, on_silence)
  local answer, troubled = frames_of(statement), false
  server:on(statement.sql, function()
    local is_fine = not trouble or not trouble.answer or troubled and not trouble.lasts
    if is_fine then return answer end
    troubled = true
    if trouble.is_silent and on_silence then on_silence() end
    return trouble.answer(statement)
  end)
  if trouble and trouble.unprepared then
    server:on_prepare(statement.sql, trouble.answer(statement))
  end
end

local function check(way, join, statement, trouble, outcome)
  local world, server, on_silence = open(way, join, trouble)
  answer_with(server, statement)
  ways.prepare(way, world, statement.sql, 1)
  answer_with(server, statement, trouble, on_silence)
  local value = trouble and trouble.value or 1
  local difference = ways.check(way, world, statement.sql, value, outcome)
  ;(world.conn or world.pool):close()
  return difference
end

local function outcome_of(statement, trouble)
  local outcome = { err = trouble and trouble.err, lasts = trouble and trouble.lasts }
  for name, value in pairs(statement) do outcome[name] = value end
  return outcome
end

-- Compares the ways of a statement, and reports which differ. Each of TROUBLE gets a sample.
local function check_all(on_each, statement, trouble)
  local outcome, differences, delayed = outcome_of(statement, trouble), {}, {}
  local function compare(way, join)
    local _, difference = pcall(check, way, join, statement, trouble, outcome)
    return difference and ("%s: %s"):format(way.name, tostring(difference))
  end
  local all = ways.of(outcome, not (trouble and trouble.refuses))
  on_each(trouble and trouble.name and scale.sample(all, 1 / 5) or all, function(way, join)
    local difference = compare(way, join)
    if difference and difference:find "may have caused this" then
      delayed[#delayed + 1] = way
    else
      differences[#differences + 1] = difference
    end
  end)
  assert.equal("", table.concat(differences, "\n"))
  -- A pool does not retry a read that had run for over a second. Repeat such a way on its own.
  for _, way in ipairs(delayed) do
    assert.is_nil(attempts.until_undisturbed(function()
      local difference
      on_each({ way }, function(_, join) difference = compare(way, join) end)
      assert.not_matches("may have caused this", difference or "")
      return difference
    end))
  end
end

for transport, on_each in pairs(transports) do
  describe("every way to send a statement over " .. transport, function()
    after_each(fake.verify)
    after_each(clock.reset)

    teardown(function()
      while servers[1] do table.remove(servers):stop() end
    end)

    for _, statement in ipairs(STATEMENTS) do
      it("agrees on " .. statement.name, function() check_all(on_each, statement) end)
      for _, trouble in ipairs(TROUBLE) do
        if statement.rows or not trouble.of_rows then
          it(("agrees on %s with %s"):format(statement.name, trouble.name),
            function() check_all(on_each, statement, trouble) end)
        end
      end
    end

    it("agrees if there is no row", function()
      check_all(on_each, { sql = READ, rows = NONE })
    end)

    it("agrees in refusing unsuitable statements", function()
      check_all(on_each, STATEMENTS[2], { refuses = true,
        err = { unsent = true, kind = "value", message = "UPDATE yields no rows: use execute" } })
    end)
  end)
end
