-- Unexpected frames: before the first request, in the same write as an answer, and later.
local fake = require "spec.support.fake"
local talks = require "spec.faults.hostile.talks"
local hostile = require "spec.faults.hostile.hostile"

local RESULT = fake.result(1, 1)
local STALE = fake.result(666, 666)
local ROW = fake.rows { columns = { "a" }, { 42 } }
local STALE_ROW = fake.rows { columns = { "a" }, { 666 } }
local FAILURE = fake.failure(1, "nobody asked")

local CALLS = {
  {
    name = "a write", answer = RESULT,
    call = function(conn) return conn:execute "INSERT INTO t VALUES (1)" end,
  },
  {
    name = "a read", answer = ROW,
    call = function(conn) return conn:fetchval "SELECT a FROM t" end,
  },
  {
    name = "fetchone", answer = ROW,
    call = function(conn) return conn:fetchone "SELECT a FROM t" end,
  },
  {
    name = "rows", answer = ROW,
    call = function(conn)
      for row in conn:rows "SELECT a FROM t" do
        if row.a ~= 42 then error("a wrong row", 0) end
      end
      return true
    end,
  },
  { name = "ping", answer = ROW, call = function(conn) return conn:ping() end },
}

local UNASKED = {
  { name = "a RESULT", bytes = STALE },
  { name = "a row", bytes = STALE_ROW },
  { name = "a FAILURE", bytes = FAILURE },
  { name = "a frame of no kind", bytes = "\1\0\0\0\77\0\0\0" .. ("\0"):rep(8) },
  { name = "half a header", bytes = "\1\0\0" },
  { name = "half a frame", bytes = STALE:sub(1, 12) },
  -- together with what follows, this is the beginning of a long frame
  { name = "a byte", bytes = "\0", ahead = "closed" },
}

local function each_pair()
  return hostile.list(function(add)
    for _, first in ipairs(CALLS) do
      for _, unasked in ipairs(UNASKED) do
        add { name = first.name .. ", " .. unasked.name, first = first, unasked = unasked.bytes }
      end
    end
  end)
end

-- The next call notices it before sending anything, so it was certainly not applied.
local function check_next(kind, conn)
  hostile.ended(kind, false, conn:execute "INSERT INTO t VALUES (2)")
  hostile.lost(conn)
end

local function well(conn, call)
  local answer, err = call(conn)
  if not answer then error("it failed: " .. tostring(err), 0) end
end

hostile.describe("unexpected frames", function()
  it("may arrive with an answer", function()
    hostile.each(each_pair(), function(case)
      hostile.script(hostile.opened({ "await", 1 }, { "send", case.first.answer .. case.unasked },
        { "await", 1 }, { "send", RESULT }))
      local conn = hostile.connect()
      well(conn, case.first.call)
      check_next("protocol", conn)
    end)
  end)

  it("may arrive later", function()
    hostile.each(each_pair(), function(case)
      hostile.script(hostile.opened({ "await", 1 }, { "send", case.first.answer },
        { "cue" }, { "send", case.unasked }, { "await", 1 }, { "send", RESULT }))
      local conn = hostile.connect()
      well(conn, case.first.call)
      hostile.cue(conn)
      check_next("protocol", conn)
    end)
  end)

  it("may arrive after the opening", function()
    hostile.each(UNASKED, function(case)
      hostile.script { { "await", 6 }, { "send", hostile.opening() .. case.bytes } }
      check_next("protocol", hostile.connect())
      hostile.script(hostile.opened({ "cue" }, { "send", case.bytes }))
      local conn = hostile.connect()
      hostile.cue(conn)
      check_next("protocol", conn)
    end)
  end)

  it("may arrive before the first request", function()
    hostile.each(UNASKED, function(case)
      hostile.script { { "send", case.bytes }, { "await", 6 }, { "send", hostile.opening() },
        { "fin" } }
      -- a FAILURE is an answer
      local kind = case.bytes == FAILURE and "sql" or case.ahead or "protocol"
      hostile.fails({ kind = kind }, hostile.try())
    end)
  end)

  it("may be the answers to the opening, too early and twice", function()
    hostile.script { { "send", hostile.opening() }, { "cue" }, { "await", 6 },
      { "send", hostile.opening() } }
    hostile.run(function()
      local conn = hostile.connect()
      hostile.cue(conn)
      check_next("protocol", conn)
    end)
  end)

  it("may follow every complete answer", function()
    hostile.each(talks.all, function(talk)
      local steps = talks.all_steps(talk)
      local last = steps[#steps]
      last[2] = last[2] .. RESULT
      hostile.script(steps)
      local conn = talks.connect(talk)
      well(conn, talk.call)
      if talk.raw then
        hostile.ended("protocol", false, conn:request "LEADER")
        conn:close()
      else
        check_next("protocol", conn)
      end
    end)
  end)

  it("may come between the frames of a result", function()
    local part = fake.rows { columns = { "a" }, { 42 }, more = true }
    hostile.each(UNASKED, function(case)
      if case.bytes == FAILURE or case.bytes == STALE_ROW then return end
      hostile.script(hostile.opened({ "await", 1 }, { "send", part .. case.bytes .. ROW },
        { "fin" }))
      local conn = hostile.connect()
      hostile.ended(case.ahead or "protocol", false, conn:fetch "SELECT a FROM t")
      hostile.lost(conn)
    end)
  end)
end)

hostile.describe("the end of a connection between two calls", function()
  for _, ending in ipairs { "fin", "close", "reset" } do
    it("is noticed by the next call: " .. ending, function()
      hostile.each(CALLS, function(case)
        hostile.script(hostile.opened({ "await", 1 }, { "send", case.answer },
          { "cue" }, { ending }))
        local conn = hostile.connect()
        well(conn, case.call)
        hostile.cue(conn)
        check_next("closed", conn)
      end)
    end)
  end
end)
