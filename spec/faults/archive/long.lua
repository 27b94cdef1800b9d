-- lua long.lua: one archiver runs for half an hour, multiplied by SCALE, and prunes its archive.
-- Faults hit the cluster, and restored times are compared with the writers' record, as in
-- points_spec.lua. The archiver's memory and descriptors must stay level.
local dqlite = require "dqlite"
local now = require "dqlite.core".now
local record = require "spec.faults.archive.record"
local runs = require "spec.faults.archive.run"
local scale = require "spec.support.scale"
local scratch = require "spec.support.scratch"
local statistics = require "bench.support.statistics"

local SEED, SECONDS = tonumber(os.getenv "SEED" or 1), scale.count(1800)
local KEEP_SECONDS, QUIET_SECONDS, REPORT_SECONDS = 30, 6, math.min(60, SECONDS / 8)
-- Those that leave the archiver's process alive, since a new one would hide a leak
local FAULTS = { "kill_node", "kill_leader", "isolate_as_leader", "isolate_as_follower", "drop",
  "outage" }
local MAX_GROWTH = { kilobytes = 1500, descriptors = 3 }

local run = runs.new { seed = SEED, every = 0.5, keep = KEEP_SECONDS, pause = 0.04,
  snapshot_entries = 64 }
local began, samples = now(), {}

local function take_sample()
  local dir = "/proc/" .. run.archiver.pid
  samples[#samples + 1] = { descriptors = #scratch.names(dir .. "/fd"),
    kilobytes = tonumber(scratch.read(dir .. "/status"):match "VmRSS:%s*(%d+)") }
end

local function median(field, first, last)
  local part = { table.unpack(samples, math.floor(first) + 1, math.floor(last)) }
  return statistics.median(part, field)
end

-- Returns true if something was pruned.
local function check(first_time)
  local oldest = run:check()[1].from
  assert(oldest <= math.max(first_time, record.now() - KEEP_SECONDS * 1000), "too much was pruned")
  return oldest > first_time
end

-- The first quarter is left out, since the process is still warming up.
local function assert_level()
  for field, allowed in pairs(MAX_GROWTH) do
    local early = median(field, #samples / 4, #samples / 2)
    local late = median(field, #samples * 3 / 4, #samples)
    print(("%s: %.0f in the second quarter, %.0f in the last"):format(field, early, late))
    assert(late <= early + allowed, "the archiver's " .. field .. " have grown")
  end
end

local function main()
  run:start()
  local first_time, names, has_pruned = run.archive:points()[1].time, {}, false
  local reported_at, reported = began, 0
  repeat
    if not names[1] then names = run:shuffle(FAULTS) end
    run:apply(table.remove(names))
    for _ = 1, QUIET_SECONDS * 4 do
      dqlite.sleep(0.25)
      take_sample()
    end
    has_pruned = check(first_time) or has_pruned
    if now() - reported_at >= REPORT_SECONDS then
      print(("%4.0f s: %.0f kB, %.0f descriptors, %d points; %s"):format(now() - began,
        median("kilobytes", reported, #samples), median("descriptors", reported, #samples),
        #run.archive:points(), run:summary()))
      reported_at, reported = now(), #samples
    end
  until now() - began >= SECONDS and has_pruned or now() - began >= SECONDS + 10 * KEEP_SECONDS
  assert(has_pruned, "nothing was pruned")
  run:check_last_commits()
  print(run:summary())
  assert_level()
end

io.stdout:setvbuf "line"
local ok, err = xpcall(main, debug.traceback)
if not ok then
  local log = run.archiver and table.concat { run.archiver:output() }:sub(-3000) or ""
  print(("FAIL with SEED=%d: %s\n%s"):format(SEED, tostring(err), log))
end
run:close()
print(ok and "1 passed, 0 failed" or "0 passed, 1 failed")
os.exit(ok and 0 or 1)
