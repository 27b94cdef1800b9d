-- make bench-record: runs the benchmarks and writes their output to one page, with the date, the
-- commit and the machine. The output of each part is saved under build/, so after a failure another
-- run at the same commit repeats only the missing parts.
local machine = require "bench.support.machine"
local scratch = require "spec.support.scratch"

assert(not require "dqlite.node.library".outdated,
  "benchmarks are recorded with the libdqlite for production: run `make libdqlite` first")

local RESULTS = "bench/benchmark-results.md"
local RUN_PART = "test -e $path || { timeout --foreground 10m $command -s SETUP=true BUILD=$build"
  .. " >$path.new && mv $path.new $path; }"

local PARTS = {
  { title = "Failover after a power loss", target = "bench-failover" },
  { title = "Failover after a kill", target = "bench-failover", "--failure kill --rounds 3" },
  { title = "Failover after a kill, under reads", target = "bench-failover",
    "--failure kill --reads --rounds 9" },
  { title = "Failover after a clean stop", target = "bench-failover", "--failure stop --rounds 3" },
  { title = "nginx", target = "bench-nginx" },
  { title = "Writes", target = "bench-writes", "--loads put pool dict:set dict:incr" },
  { title = "Transactions", target = "bench-writes",
    "--systems lua-dqlite postgresql --loads pgbench --rounds 5 --seconds 2" },
  { title = "Counters", target = "bench-writes",
    "--systems lua-dqlite postgresql --loads transaction hot-row --rounds 5" },
  { title = "Automatic IDs", target = "bench-writes",
    "--systems lua-dqlite postgresql --loads automatic-ids --rounds 5" },
  { title = "Many processes", target = "bench-writes", "--loads many-processes --seconds 5" },
  { title = "Pool options", target = "bench-writes",
    "--systems lua-dqlite --loads options:put options:get --delays 0 --rounds 5" },
  { title = "Mixed loads", target = "bench-mixed", "--seconds 2" },
  { title = "Clients", target = "bench" },
  { title = "Large databases", target = "bench-size", "--compare --sizes 3 300" },
}

local HEAD = [[
# Benchmark results

`make bench-record` generated this page; do not edit it. It is the source of the charts and of the
figures in [Performance](../docs/performance.md). [Benchmarks](../docs/internals/benchmarks.md)
explains the tables.

]]

local changes = ("git status --porcelain -uno -- . ':!docs' ':!%s'"):format(RESULTS)
assert(machine.output_of(changes) == "",
  "commit your changes first: the results must belong to a commit")
local build = arg[1]
assert(machine.file_system(os.getenv "BENCH_DIR" or build).has_journal,
  "writes are recorded on a file system with a journal: set BENCH_DIR to a directory on one")
local dir = ("%s/bench/%s"):format(build, machine.output_of "git rev-parse --short HEAD")
machine.output_of("mkdir -p " .. dir)

local page, failed = { HEAD .. machine.describe() }, {}
for _, part in ipairs(PARTS) do
  local command = "make " .. part.target .. (part[1] and (' BENCH="%s"'):format(part[1]) or "")
  local path = ("%s/%s.md"):format(dir, part.title:gsub(" ", "-"))
  print(os.date "%T", command)
  local words = { path = path, command = command, build = build }
  local is_done = os.execute((RUN_PART:gsub("%$(%a+)", words)))
  if not is_done then failed[#failed + 1] = command end
  page[#page + 1] = ("## %s\n\n`%s`\n\n%s"):format(part.title, command,
    scratch.read(path):match "^%s*(.-)%s*$")
end
assert(#failed == 0, "failed: " .. table.concat(failed, "; "))
scratch.write(RESULTS, table.concat(page, "\n\n") .. "\n")
