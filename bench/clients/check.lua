-- make test-bench: runs `make bench` as briefly as possible, with every client except Go, and
-- checks that the table is complete. The numbers are ignored. Also checks that the charts
-- match the recorded results.
local charts = require "bench.charts"
local machine = require "bench.support.machine"
local scratch = require "spec.support.scratch"
local xml = require "bench.clients.xml"

local COMMAND = "lua5.4 bench/clients/run.lua --build %s --rounds 1 --seconds 0"
  .. " --count 20 --clients lua5.4-blocking lua5.4-luv luajit-blocking luajit-luv"
local RESULTS = 10 * 4 - 2 -- workloads times clients; the blocking loop does not run `pool`

local report = machine.output_of(COMMAND:format(arg[1]))
assert(select(2, report:gsub("| [%d.,]+ %([%d.,]+%-[%d.,]+%)", "")) == RESULTS, report)
for path, svg in pairs(charts.draw()) do
  assert(not xml.fault(svg), xml.fault(svg))
  assert(scratch.read(path) == svg, path .. " is out of date: run make bench-charts")
end
print "1 passed, 0 failed"
