-- The queue that runs all suites (spec/support/run_suites.sh).
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local PASS, FAIL = "echo 1 passed, 0 failed", "echo 0 passed, 1 failed"

local place = scratch.new()

local function run(arguments, jobs)
  for i, each in ipairs(arguments) do arguments[i] = subprocess.quote(each) end
  return subprocess.output_of(("SUITE_LOG= JOBS=%d TMPDIR=%s spec/support/run_suites.sh %s 2>&1")
    :format(jobs or 4, place.path, table.concat(arguments, " ")))
end

describe("the queue of suites", function()
  -- Calls a function with the numbers of running suites, each time they change.
  local function watch(jobs, check)
    local log, suites = place:fresh "log", {}
    for kind in ("live cpu live alone cpu live cpu live alone live"):gmatch "%a+" do
      suites[#suites + 1] = ("%s:x=echo %s 1 >>%s; sleep 0.1; echo %s -1 >>%s; %s")
        :format(kind, kind, log, kind, log, PASS)
    end
    assert.matches("\n10 passed, 0 failed\n$", run(suites, jobs))
    local running = { live = 0, cpu = 0, alone = 0 }
    for line in io.lines(log) do
      local kind, change = line:match "(%a+) (.*)"
      running[kind] = running[kind] + tonumber(change)
      check(running.live, running.cpu, running.alone)
    end
  end

  it("stays within the limit of each kind", function()
    watch(4, function(live, cpu, alone)
      assert.is_true(live <= 4 and cpu <= 2)
      assert.is_true(alone == 0 or live + cpu + alone == 1)
    end)
  end)

  it("runs one suite at a time with JOBS=1", function()
    watch(1, function(live, cpu, alone) assert.is_true(live + cpu + alone <= 1) end)
  end)

  it("runs a suite that computes beside one that waits", function()
    local pipe = place:fresh "pipe"
    scratch.run(".", "mkfifo " .. pipe)
    assert.matches("\n2 passed, 0 failed\n$", run { "live:reader=cat " .. pipe,
      ("cpu:writer=%s | tee %s"):format(PASS, pipe) })
  end)

  it("ends with the slowest suites, a note, the CPU time, the retries and the total", function()
    assert.matches("The slowest:\n +[1-9]%d* s  a slow one\na note\n"
      .. "CPU time: at least %d+%.%d s%. Retries: 0%.\n1 passed, 0 failed\n$",
      run { "-n", "a note", "a slow one=sleep 1; " .. PASS })
  end)

  it("runs the suites of a nested run one at a time", function()
    assert.matches("\n1 passed, 0 failed\n$", run { "x=echo $JOBS passed, 0 failed" })
  end)

  it("shows the retries of a suite that passes", function()
    assert.matches("\nRETRY here\n", run { "x=echo RETRY here; " .. PASS })
  end)

  it("counts each retry once, also in a nested run that fails or is verbose", function()
    for _, option in ipairs { "", "-v" } do
      assert.matches("Retries: 4%.\n2 passed, 1 failed\n$", run {
        "outer=echo RETRY a; echo RETRY b; " .. PASS,
        ("nested=spec/support/run_suites.sh %s 'x=echo RETRY c; %s' 'y=echo RETRY d; %s'")
          :format(option, PASS, FAIL) })
    end
  end)

  -- Returns a command that uses 0.1 s of CPU time in a process that is started and killed as a
  -- node is.
  local function compute()
    local program = place:fresh "compute"
    scratch.write(program, [[
      local process = require "spec.support.leashed".start(
        require "spec.support.subprocess".lua_command("-e", "repeat until os.clock() > 0.11 "
          .. "print 'done' io.flush() io.read()"), arg[1])
      require "spec.support.eventually"("done", function() return process:output():find "done" end)
      process:kill()]])
    return subprocess.lua_command(program, place:fresh "log") .. " && " .. PASS
  end

  local function cpu_seconds(output)
    return tonumber(output:match "CPU time: at least (%S+) s")
  end

  it("adds up fractions of a second of CPU time, with nested runs and killed processes", function()
    local output = run { "a=" .. compute(), "b=" .. compute(),
      "nested=spec/support/run_suites.sh " .. subprocess.quote("c=" .. compute()) }
    assert.matches("\n3 passed, 0 failed\n$", output)
    assert.is_true(cpu_seconds(output) >= 0.3, output)
  end)

  it("counts the retries of an earlier run like its results, but not its CPU time", function()
    local suite = "x=echo RETRY here; " .. compute()
    assert.is_true(cpu_seconds(run { "-r", place.path, suite }) >= 0.1)
    assert.matches(" 0%.0 s%. Retries: 1%.\n1 passed, 0 failed\n$",
      run { "-r", place.path, suite })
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
