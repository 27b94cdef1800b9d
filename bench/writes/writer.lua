-- writer.lua CLIENT OPERATION ADDRESSES WRITERS: runs concurrent writers, each in a closed loop.
-- It prints "ready" when all have started, and measures from SIGUSR1 to SIGUSR2. Then it waits for
-- the writes in progress, prints a line of JSON, and exits.
--
-- OPERATION is NAME[:NUMBER][@DATABASE][+options][+optimistic].
-- CLIENT names a module in clients/. Its `run(operation, addresses, writers, work)` calls
-- `work(write)` concurrently for each writer; `write()` returns a true value, or nil and an error.
local cjson = require "cjson"
local histogram = require "bench.writes.histogram"
local samples = require "bench.writes.samples"
local uv = require "luv"

local client, writers = require("bench.writes.clients." .. arg[1]), arg[4] + 0
local operation = { name = arg[2]:match "[%w_]+", number = tonumber(arg[2]:match ":(%d+)"),
  database = arg[2]:match "@(%w+)", has_options = arg[2]:find "+options" ~= nil,
  is_optimistic = arg[2]:find "+optimistic" ~= nil }
local addresses = {}
for address in arg[3]:gmatch "[^,]+" do addresses[#addresses + 1] = address end

local report = samples.new_report()
local started, finished = 0, 0
local began, ended -- when SIGUSR1 and SIGUSR2 arrived

local function now() return uv.hrtime() / 1e9 end

local function say(line)
  io.stdout:write(line, "\n")
  io.stdout:flush()
end

-- A write that finishes after SIGUSR2 is not counted, but its latency is, to reveal starvation.
local function write_once(writer, write)
  local sent = now()
  local ok, err = write()
  if not ok then report.errors, report.last_error = report.errors + 1, tostring(err) end
  if ok then report.acknowledged = report.acknowledged + 1 end
  if not (ok and began) then return end
  histogram.record(report.latencies, now() - sent)
  if not ended then report.counts[writer] = report.counts[writer] + 1 end
end

local function work(write)
  started = started + 1
  local writer = started
  report.counts[writer] = 0
  if started == writers then say "ready" end
  while not ended do write_once(writer, write) end
  finished = finished + 1
  if finished < writers then return end
  report.seconds = ended - began
  say(cjson.encode(report))
  os.exit(0)
end

uv.new_signal():start("sigusr1", function() began = now() end)
uv.new_signal():start("sigusr2", function() ended = now() end)
client.run(operation, addresses, writers, work)
