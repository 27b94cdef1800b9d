-- Servers that are slow, or that never read.
local core = require "dqlite.core"
local attempts = require "spec.support.attempts"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local hostile = require "spec.faults.hostile.hostile"
local outcomes = require "spec.support.outcomes"

local LARGE = ("x"):rep(4 * 1024 * 1024) -- more than the buffers of two sockets hold
local HALF_MIB = LARGE:sub(1, 512 * 1024)

local RESULT = fake.result(1, 1)
local PART = fake.rows { columns = { "a" }, { 1 }, more = true }
local LAST = fake.rows { columns = { "a" }, { 1 } }

local function part_of_rows(n)
  local rows = { columns = { "a" }, more = true }
  for i = 1, n do rows[i] = { i } end
  return fake.rows(rows)
end

local function insert(conn) return conn:execute "INSERT INTO t VALUES (1)" end
local function fetch(conn) return conn:fetch "SELECT a FROM t" end

-- Returns the error that the iterator raises at any step.
local function iterate(conn)
  local ok, err = pcall(function()
    for _ in conn:rows "SELECT a FROM t" do end -- luacheck: ignore 542
  end)
  return ok or nil, err
end

-- After a pause, a slow response may be complete. But a request is sent however late it is.
local function timed_out(timeout, in_doubt, conn, call)
  local result, err = hostile.lasts(timeout, call, conn)
  assert(not result and err.kind ~= "sql", "the whole response has arrived")
  attempts.without_retry(function() hostile.ended("timeout", in_doubt, nil, err) end)
  hostile.settle() -- resets the connection, so that `lost` need not wait
  hostile.lost(conn)
end

local function connect(timeout, ...)
  hostile.script(hostile.opened(...))
  return hostile.connect { timeout = timeout, busy_timeout = timeout }
end

hostile.describe("slow servers", function()
  -- These answers are complete in the end, so a call whose deadline moves would succeed.
  it("do not extend the deadline by sending something", function()
    hostile.each_with_timeout({
      { name = "a write, 10 bytes a deadline", call = insert, doubt = true, every = 0.1,
        bytes = RESULT },
      { name = "a write, 50 bytes a deadline", call = insert, doubt = true, every = 0.02,
        bytes = fake.failure(1, ("x"):rep(200)) },
      { name = "a read", call = fetch, bytes = part_of_rows(20) .. LAST, every = 0.1 },
      { name = "a read, just in time", call = fetch, bytes = LAST, every = 0.9 },
    }, function(case, timeout)
      timed_out(timeout, case.doubt or false,
        connect(timeout, { "await", 1 }, { "drip", case.bytes, case.every * timeout }), case.call)
    end)
  end)

  it("do not extend the deadline by sending whole frames", function()
    hostile.each_with_timeout({ { name = "fetch", call = fetch } }, function(case, timeout)
      local steps = { { "await", 1 } }
      for _ = 1, 50 do
        steps[#steps + 1] = { "send", PART }
        steps[#steps + 1] = { "pause", timeout / 10 }
      end
      steps[#steps + 1] = { "send", LAST }
      timed_out(timeout, false, connect(timeout, (table.unpack or unpack)(steps)), case.call)
    end)
  end)

  it("get a whole timeout for each step of rows, and no more", function()
    hostile.each_with_timeout({ { name = "rows", frames = 6 } }, function(case, timeout)
      local steps = { { "await", 1 } }
      for _ = 1, case.frames do
        steps[#steps + 1] = { "send", PART }
        steps[#steps + 1] = { "pause", timeout / 4 }
      end
      hostile.script(hostile.opened((table.unpack or unpack)(steps)))
      local conn = hostile.connect { timeout = timeout }
      hostile.lasts(timeout * 2, function()
        hostile.ended("timeout", false, iterate(conn))
      end)
      hostile.settle()
      hostile.lost(conn)
    end)
  end)

  it("do not extend the deadline after rows were abandoned", function()
    hostile.each_with_timeout({ { name = "a break" } }, function(_, timeout)
      local conn = connect(timeout, { "await", 1 }, { "send", PART })
      assert(conn:rows("SELECT a FROM t")())
      timed_out(timeout, false, conn, insert)
    end)
  end)

  it("are not waited for on a lost connection", function()
    hostile.each_with_timeout({ { name = "a deadline" } }, function(_, timeout)
      hostile.script(hostile.opened({ "await", 1 }, { "send", PART }))
      local conn = hostile.connect()
      hostile.ended("timeout", false, conn:fetch("SELECT a FROM t",
        dqlite.options { timeout = timeout }))
      attempts.without_retry(function()
        for _ = 1, 3 do hostile.ended("closed", false, insert(conn)) end
      end)
      hostile.settle()
      hostile.lost(conn)
    end)
  end)

  it("cannot open a connection bit by bit", function()
    hostile.each_with_timeout({ { name = "10 bytes a deadline", every = 0.1 },
      { name = "just in time", every = 0.9 } }, function(case, timeout)
      hostile.script { { "await", 6 }, { "drip", hostile.opening(), case.every * timeout } }
      hostile.lasts(timeout, function()
        hostile.ended("timeout", false, hostile.try { timeout = timeout })
      end)
    end)
  end)

  it("may know no leader until the deadline", function()
    hostile.run(hostile.with_timeout, function(timeout)
      local NONE = fake.frame("SERVER", { id = "0", address = "" })
      hostile.script({ { "await", 6 }, { "send", hostile.opening(1, NONE) } }, 1000)
      hostile.fails({ kind = "no_leader", retryable = true, ambiguous = false },
        hostile.try { timeout = timeout })
    end)
  end)

  it("may answer one byte at a time within the deadline", function()
    hostile.each({ { name = "a write", call = insert, bytes = RESULT } }, function(case)
      hostile.script(hostile.opened({ "await", 1 }, { "drip", case.bytes, 0.001 }))
      local conn = hostile.connect()
      assert(case.call(conn))
      conn:close()
    end)
  end)
end)

hostile.describe("servers that read nothing", function()
  local function deaf(timeout)
    hostile.script(hostile.opened { "deaf" })
    return hostile.connect { timeout = timeout, busy_timeout = timeout }
  end

  it("delay a large request until its deadline", function()
    hostile.each_with_timeout({
      { name = "one parameter", doubt = true,
        call = function(conn) return conn:execute("INSERT INTO t VALUES (?)", LARGE) end },
      { name = "a list of them", doubt = true, call = function(conn)
        return conn:execute("INSERT INTO t VALUES (?, ?)", { LARGE, 1 })
      end },
      { name = "a read", doubt = false,
        call = function(conn) return conn:fetch("SELECT a FROM t WHERE a = ?", LARGE) end },
    }, function(case, timeout) timed_out(timeout, case.doubt, deaf(timeout), case.call) end)
  end)

  it("delay a small request, which is sent", function()
    hostile.each_with_timeout({ { name = "a write", call = insert, doubt = true },
      { name = "a read", call = fetch, doubt = false } }, function(case, timeout)
      timed_out(timeout, case.doubt, deaf(timeout), case.call)
    end)
  end)

  it("delay a pipeline, whose statements all get an error", function()
    hostile.run(hostile.with_timeout, function(timeout)
      local entries, conn = {}, deaf(timeout)
      for i = 1, 40 do
        entries[i] = { i % 2 == 0 and "SELECT ?" or "INSERT INTO t VALUES (?)", HALF_MIB }
      end
      local results = hostile.lasts(timeout, function() return outcomes(conn:pipeline(entries)) end)
      attempts.without_retry(function()
        assert.equal(#entries, #results)
        for i, result in ipairs(results) do
          local err = result.error
          hostile.fails({ fatal = true }, nil, err)
          if i % 2 == 0 then assert.is_true(err.partial) end
          assert.same({ false, not err.partial }, { err.retryable, err.ambiguous })
        end
        assert.is_true(results[1].error.ambiguous)
      end)
      assert.equal("timeout", results[1].error.kind)
      hostile.settle()
      hostile.lost(conn)
    end)
  end)

  it("make connecting fail at its deadline", function()
    hostile.run(hostile.with_timeout, function(timeout)
      hostile.script {}
      hostile.lasts(timeout, function()
        hostile.ended("timeout", false, hostile.try { timeout = timeout })
      end)
    end)
  end)
end)

hostile.describe("servers that end", function()
  local ENDINGS = { { name = "fin" }, { name = "close" }, { name = "reset" } }

  -- The reset may come before the connection is accepted.
  local function check_refused(conn, err)
    local early = err and err.kind == "connect"
    hostile.ended(early and "connect" or "closed", false, conn, err)
  end

  it("may close a connection after accepting it", function()
    hostile.each(ENDINGS, function(case)
      for _ = 1, 20 do
        hostile.script { { case.name } }
        check_refused(hostile.try())
      end
    end)
  end)

  it("may close it before OPEN", function()
    hostile.each(ENDINGS, function(case)
      hostile.script { { "pause", 0.002 }, { case.name } }
      check_refused(hostile.try())
    end)
  end)

  it("may close it during a large request", function()
    hostile.each(ENDINGS, function(case)
      for _ = 1, 3 do
        hostile.script(hostile.opened({ "begun" }, { "pause", 0.02 }, { case.name }))
        local conn = hostile.connect()
        hostile.ended("closed", true, conn:execute("INSERT INTO t VALUES (?)", LARGE))
        hostile.lost(conn)
        assert.equal(#hostile.OPENING, hostile.settle())
      end
    end)
  end)

  it("may answer a large request before reading it completely", function()
    hostile.each({ { name = "a FAILURE", bytes = fake.failure(18, "too big") } },
      function(case)
        hostile.script(hostile.opened({ "begun" }, { "send", case.bytes }))
        local conn = hostile.connect()
        local _, err = conn:execute("INSERT INTO t VALUES (?)", LARGE)
        hostile.fails({ code = 18, kind = "sql" }, nil, err)
        conn:close()
      end)
  end)

  it("never get a write twice", function()
    hostile.each(ENDINGS, function(case)
      hostile.script(hostile.opened({ "await", 1 }, { case.name }))
      local conn = hostile.connect()
      hostile.ended("closed", true, insert(conn))
      hostile.lost(conn)
      assert.equal(#hostile.OPENING + 1, hostile.settle())
    end)
  end)

  it("may not exist", function()
    hostile.run(function()
      local nobody = "127.0.0.1:" .. core.unused_port "127.0.0.1"
      hostile.ended("connect", false, hostile.try(nil, nobody))
    end)
  end)
end)
