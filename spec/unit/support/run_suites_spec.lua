-- The queue that runs all suites (spec/support/run_suites.sh).
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local PASS, FAIL = "echo 1 passed, 0 failed", "echo 0 passed, 1 failed"

local place = scratch.new()

local function run(arguments)
  for i, each in ipairs(arguments) do arguments[i] = subprocess.quote(each) end
  return subprocess.output_of(("JOBS=4 TMPDIR=%s spec/support/run_suites.sh %s 2>&1")
    :format(place.path, table.concat(arguments, " ")))
end

describe("the queue of suites", function()
  it("keeps kinds apart, and stays within the job limit", function()
    local log, suites = place:fresh "log", {}
    for kind in ("live cpu live alone cpu live cpu live alone live"):gmatch "%a+" do
      suites[#suites + 1] = ("%s:x=echo %s 1 >>%s; sleep 0.1; echo %s -1 >>%s; %s")
        :format(kind, kind, log, kind, log, PASS)
    end
    assert.matches("\n10 passed, 0 failed\n$", run(suites))
    local limits, running, current = { live = 4, cpu = 2, alone = 1 }, 0, nil
    for line in io.lines(log) do
      local kind, change = line:match "(%a+) (.*)"
      if running > 0 then assert.equal(current, kind) end
      running, current = running + tonumber(change), kind
      assert.is_true(running <= limits[kind], kind)
    end
  end)

  it("gives a nested run one slot", function()
    assert.matches("\n1 passed, 0 failed\n$", run { "x=echo $JOBS passed, 0 failed" })
  end)

  it("shows the retries of a suite that passes", function()
    assert.matches("\nRETRY here\n", run { "x=echo RETRY here; " .. PASS })
  end)

  it("resumes with the suites that failed or were skipped", function()
    local log = place:fresh "log"
    for _ = 1, 2 do
      assert.matches("\n1 skipped\n1 passed, 1 failed\n$", run { "-r", place.path,
        ("alone:a=printf a >>%s; %s"):format(log, PASS),
        ("alone:b=printf b >>%s; %s"):format(log, FAIL),
        ("alone:c=printf c >>%s; echo SKIP c; echo 0 passed, 0 failed"):format(log) })
    end
    assert.equal("abcbc", scratch.read(log))
  end)
end)
