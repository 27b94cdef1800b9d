-- When a failed attempt is retried, and what is printed then.
local subprocess = require "spec.support.subprocess"

local PRELUDE = [[
  local attempts, pauses = require "spec.support.attempts", require "spec.support.pauses"
  local function pretend_pause(seconds) pauses.stop = function() return seconds end end
  local stalled = 0
  function attempts.cpu_stall_time() return stalled end
  local function fail(timeout) error("failed " .. (timeout or "") .. "\nin detail", 0) end
]]

-- Returns what the code prints and raises, without the positions of retries.
local function output_of(code)
  local output = subprocess.run(PRELUDE .. "print(select(2, pcall(function() " .. code .. " end)))")
  return (output:gsub("\nRETRY %S+:%d+: ", "RETRY "))
end

describe("a failed attempt", function()
  it("is not retried after a pause that is too short to matter", function()
    assert.equal("failed \nin detail\n",
      output_of "pretend_pause(0.05) attempts.until_undisturbed(fail)")
    assert.equal("failed 1\nin detail\n",
      output_of "pretend_pause(0.05) attempts.with_growing_timeout(1, fail)")
  end)

  it("is retried at most three times", function()
    local retries = ("RETRY a pause of 200 ms: failed %d\n"):rep(3):format(1, 2, 4)
    assert.equal(retries .. "failed 8\nin detail\n",
      output_of "pretend_pause(0.2) attempts.with_growing_timeout(1, fail)")
  end)

  it("is not retried if it has failed inside without_retry", function()
    assert.equal("RETRY a pause of 200 ms: failed 1\nfailed 2\nin detail\n", output_of [[
      pretend_pause(0.2)
      pcall(attempts.without_retry, fail)
      attempts.with_growing_timeout(1, function(timeout)
        attempts.without_retry(function() return timeout == 2 and fail(timeout) end)
        fail(timeout)
      end)]])
  end)

  it("is retried if the process was stopped", function()
    assert.matches("^RETRY a pause of %d+ ms: failed \ndone\n$", output_of [[
      return attempts.with_growing_timeout(0.1, function(timeout)
        if timeout > 0.1 then return "done" end
        os.execute "kill -STOP $PPID; sleep 0.3; kill -CONT $PPID"
        fail()
      end)]])
  end)

  it("gets a longer timeout if processes waited for a processor for half of it", function()
    assert.equal("RETRY a CPU stall of 600 ms: failed 1\nfailed 2\nin detail\n", output_of [[
      pretend_pause(0)
      attempts.with_growing_timeout(1, function(timeout)
        stalled = stalled + 0.6
        fail(timeout)
      end)]])
  end)

  it("is retried if the leader has changed meanwhile", function()
    assert.equal("RETRY an unplanned election: failed \nfailed \nin detail\n", output_of [[
      local leader = 1
      pretend_pause(0)
      attempts.until_undisturbed(function()
        leader = 2
        fail()
      end, { cluster = { leader = function() return leader end } })]])
  end)

  it("is retried after a node's report of an election only on request", function()
    local code = [[pretend_pause(0)
      attempts.until_undisturbed(function() fail "not_leader: " end, %s)]]
    assert.matches("^failed", output_of(code:format "{}"))
    assert.matches("^RETRY an unplanned election", output_of(code:format "{ needs_leader = true }"))
  end)
end)
