-- Every conversation, cut off at every byte of every answer.
local attempts = require "spec.support.attempts"
local talks = require "spec.faults.hostile.talks"
local hostile = require "spec.faults.hostile.hostile"

local function each_length(bytes, fn)
  for length = 0, #bytes - 1 do
    fn(("%d bytes of %d"):format(length, #bytes), bytes:sub(1, length))
  end
end

local function check_every_byte(ending)
  local list = hostile.list(function(add)
    talks.each_frame(function(case, bytes)
      each_length(bytes, function(what, part) add(talks.like(case, what, { part = part })) end)
    end)
  end)
  hostile.each_of_many(list,
    function(case) return talks.spoil(case, case.part, ending) end,
    function(case) talks.check(case, "closed") end)
end

-- The end comes with the answer to a step, so that it may coincide with the next request.
local function check_between(ending)
  hostile.each_of_many(hostile.list(function(add)
    talks.each_frame(function(case)
      if case.step > 1 and case.frame == 1 then add(case) end
    end)
  end), function(case)
    local before = case.step - 1
    local steps = talks.steps(case.talk, before, #case.talk.steps[before])
    steps[#steps + 1] = { ending }
    return steps
  end, function(case)
    local conn = talks.connect(case.talk)
    local err = hostile.fails({ kind = "closed", fatal = true }, case.talk.call(conn))
    assert.equal(err.partial or err.retryable, not err.ambiguous)
    if case.outcome == "again" or case.outcome == "later" then assert.is_false(err.ambiguous) end
    talks.check_lost(case.talk, conn)
  end)
end

-- Every frame, each cut at a different byte.
local function some_bytes()
  return hostile.list(function(add)
    local count = 0
    talks.each_frame(function(case, bytes)
      count = count + 1
      local length = count % #bytes
      add(talks.like(case, length .. " bytes", { part = bytes:sub(1, length) }))
    end)
  end)
end

-- Returns the number of requests that precede the frame of a case.
local function requests_of(case)
  local count = case.talk.raw and 0 or #hostile.OPENING
  for step = 1, case.step do count = count + case.talk.steps[step][1] end
  return count
end

local function check_silence(case, timeout)
  hostile.script(talks.steps(case.talk, case.step, case.frame, case.part))
  local conn = talks.connect(case.talk, { timeout = timeout })
  local result, err = hostile.lasts(timeout, case.talk.call, conn)
  assert.is_true(hostile.settle() >= requests_of(case))
  local function check() talks.check_outcome(case, "timeout", result, err) end
  -- The other outcomes also depend on earlier frames, which may have come too late.
  if case.outcome == "doubt" then attempts.without_retry(check) else check() end
  talks.check_lost(case.talk, conn)
end

hostile.describe("answers", function()
  it("are understood if they are complete", function()
    hostile.each(talks.all, function(talk)
      hostile.script(talks.all_steps(talk))
      local conn = talks.connect(talk)
      talks.check_outcome({ outcome = "done", talk = talk }, nil, talk.call(conn))
      local requests = talk.raw and 0 or #hostile.OPENING
      for _, answers in ipairs(talk.steps) do requests = requests + answers[1] end
      assert.equal(requests, hostile.settle())
      conn:close()
    end)
  end)

  it("may end at every byte", function() check_every_byte "fin" end)
  it("may be reset at every byte", function() check_every_byte "reset" end)
  it("may be followed by the end of the connection: fin", function() check_between "fin" end)
  it("may be followed by the end of the connection: close", function() check_between "close" end)
  it("may be followed by the end of the connection: reset", function() check_between "reset" end)
  it("may stop anywhere", function() hostile.each_with_timeout(some_bytes(), check_silence) end)
end)

hostile.describe("an opening", function()
  local function every_byte()
    return hostile.list(function(add)
      each_length(hostile.opening(), function(what, part) add { name = what, part = part } end)
    end)
  end

  for _, ending in ipairs { "fin", "reset" } do
    it("may end at every byte: " .. ending, function()
      hostile.each(every_byte(), function(case)
        hostile.script { { "await", 6 }, { "send", case.part }, { ending } }
        hostile.ended("closed", false, hostile.try())
      end)
    end)
  end

  it("may stop at any frame", function()
    hostile.each_with_timeout(every_byte(), function(case, timeout)
      if #case.part % 7 ~= 0 then return end
      hostile.script { { "await", 6 }, { "send", case.part } }
      hostile.lasts(timeout, function()
        hostile.ended("timeout", false, hostile.try { timeout = timeout })
      end)
    end)
  end)

  it("fails after connect_timeout if the node does not tell its identity", function()
    hostile.each_with_timeout({ { name = "nothing", bytes = 0 }, { name = "a half", bytes = 20 },
      { name = "no node id", bytes = #table.concat(hostile.opening_frames(), "", 1, 4) } },
      function(case, timeout)
        hostile.script { { "await", 6 }, { "send", hostile.opening():sub(1, case.bytes) } }
        hostile.lasts(timeout, function()
          hostile.ended("timeout", false, hostile.try { connect_timeout = timeout })
        end)
      end)
  end)
end)
