-- make bench-instructions: counts the instructions of each operation with callgrind and compares
-- them with figures.txt. Load on the machine does not affect the counts, so a difference of five
-- percent is caused by our code.
local harness = require "bench.support.harness"
local nodes = require "bench.support.nodes"
local scratch = require "spec.support.scratch"

local FIGURES = "bench/instructions/figures.txt"
local TOLERANCE = 0.05
local FEW, MANY = 920, 4600 -- operations per run; multiples of the 46 rows in a frame

local build, update = arg[1], arg[2] == "update"

local CORE = { "encode", "decode", "scan" }
local LUA = { "query", "execute", "execute_row", "pool_fetchval", "rows_by_name",
  "rows_by_position", "rows_streamed", "blocking_conn", "blocking_pool" }
local INTERPRETERS = { "lua5.4", "luajit" }

-- Makes libc choose the same string functions on every processor.
local ENVIRONMENT = "GLIBC_TUNABLES=glibc.cpu.hwcaps=-AVX512F,-AVX2,-AVX2_Usable,-ERMS,-FSRM"

-- Appends the count of each process to `totals`, in the order in which they end.
local function count(program, arguments, totals)
  local pipe = assert(io.popen(("env %s %s valgrind --tool=callgrind --callgrind-out-file=/dev/null"
    .. " %s %s 2>&1 && echo done"):format(ENVIRONMENT, program.env, program.command, arguments)))
  local output = pipe:read "*a"
  pipe:close()
  if not output:find "done\n$" then error("callgrind failed:\n" .. output, 0) end
  for total in output:gmatch "Collected : (%d+)" do totals[#totals + 1] = tonumber(total) end
end

-- Returns a count per operation. The difference between two runs excludes startup and shutdown.
local function per_operation(program, operations)
  local runs, totals, counts = {}, {}, {}
  for i, name in ipairs(operations) do
    runs[2 * i - 1], runs[2 * i] = name .. " " .. FEW, name .. " " .. MANY
  end
  for _, arguments in ipairs(program.forks and { table.concat(runs, " ") } or runs) do
    count(program, arguments, totals)
  end
  assert(#totals == #runs + (program.forks and 1 or 0), "callgrind has counted other processes")
  for i = 1, #operations do counts[i] = (totals[2 * i] - totals[2 * i - 1]) / (MANY - FEW) end
  return counts
end

local function has_changed(found, figure)
  return math.abs(found / figure - 1) > TOLERANCE
end

-- The layout of Lua's hash tables varies between processes, which sometimes costs ten percent. So
-- an operation that is new or seems to have changed is counted up to five times. It has changed
-- only if all counts agree on that, and then their median is returned.
local function count_with_retries(what, figure)
  local found = { what.count }
  for i = 1, 5 do
    if i > 1 and figure then print(("RETRY %s: counted %.0f"):format(what.name, found[i - 1])) end
    found[i] = found[i] or per_operation(what.program, { what.operation })[1]
    if figure and not has_changed(found[i], figure) then return found[i] end
  end
  table.sort(found)
  return found[3]
end

local function count_all(address)
  local list = {}
  local function add(name, operations, program)
    for i, found in ipairs(per_operation(program, operations)) do
      list[#list + 1] = { name = name .. " " .. operations[i], count = found, program = program,
        operation = operations[i] }
    end
  end
  add("core", CORE, { command = build .. "/bench/core", env = "" })
  for _, lua in ipairs(INTERPRETERS) do
    add(lua, LUA, { command = lua .. " bench/instructions/calls.lua", forks = true,
      env = ("LUA_CPATH='%s/%s/?.so;;' NODE=%s"):format(build, lua, address) })
  end
  return list
end

local function read_figures()
  local figures = {}
  for line in io.lines(FIGURES) do
    local name, figure = line:match "^(%S+ %S+) (%d+)$"
    if name then figures[name] = tonumber(figure) end
  end
  return figures
end

local function compare(name, found, figure)
  if not figure then
    print(("FAIL %-26s %8.0f, no figure"):format(name, found))
    return false
  end
  local changed = has_changed(found, figure)
  print(("%s %-26s %8.0f, %+.1f %%"):format(changed and "FAIL" or "ok  ", name, found,
    (found / figure - 1) * 100))
  return not changed
end

local function main(sandbox)
  local figures, lines, passed, failed = update and {} or read_figures(), {}, 0, 0
  for _, each in ipairs(count_all(nodes.start_single(sandbox, "CREATE TABLE t (x)"))) do
    local found = count_with_retries(each, figures[each.name])
    lines[#lines + 1] = ("%s %.0f"):format(each.name, found)
    if update then figures[each.name] = found end
    if compare(each.name, found, figures[each.name]) then
      passed = passed + 1
    else
      failed = failed + 1
    end
  end
  if update then scratch.write(FIGURES, table.concat(lines, "\n") .. "\n") end
  if failed > 0 then
    print "fewer than committed is a change, too: make bench-instructions UPDATE=1, and commit them"
  end
  print(("%d passed, %d failed"):format(passed, failed))
  return failed == 0
end

os.exit(harness.with_sandbox(main))
