-- What each client costs the node's loop, in instructions that callgrind counts.
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local SHOW, INTERRUPT = "show_databases", "dqn_interrupt_client"
local CHARGE, CHECK = "dqn_charge_statement", "dqn_check_parameters"

local DATABASES, CLIENTS = 80, 30

-- Runs SHOW DATABASES without the clients and with them, and then closes their connections.
local PROGRAM = ([[
  local dqlite, nodes = require "dqlite", require "spec.support.nodes"
  local patient, probe = require "spec.support.patient", require "dqlite.cluster.probe"
  local databases, clients = %d, %d
  nodes.open()
  local node, kept = nodes.start {}, {}
  local function connect(i)
    return assert(dqlite.connect(node.address, patient { database = "tenant" .. i }))
  end
  local function count(what) return #assert(probe.show(node.address, patient(), what)) end
  for i = 1, databases do
    local conn = connect(i)
    assert(conn:execute "CREATE TABLE t (a)")
    conn:close()
  end
  assert(count "DATABASES" >= databases)
  for i = 1, clients do kept[i] = connect(i) end
  assert(count "DATABASES" >= databases)
  for i = 1, clients do kept[i]:close() end
  require "spec.support.eventually"("they have left", function() return count "CLIENTS" <= 1 end)
  nodes.stop_all()
  nodes.close()]]):format(DATABASES, CLIENTS)

-- Runs a query with a long text for one row, and then for rows in 200 frames.
local LONG_QUERY = [[
  local dqlite, nodes = require "dqlite", require "spec.support.nodes"
  nodes.open()
  local conn = assert(dqlite.connect(nodes.start({}).address, require "spec.support.patient"()))
  local sql = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT %d)"
    .. " SELECT zeroblob(4096) FROM n WHERE i NOT IN (" .. ("0, "):rep(10000) .. "0)"
  for _, rows in ipairs { 1, 200 } do assert(#conn:fetchall(sql:format(rows)) == rows) end
  conn:close()
  nodes.stop_all()
  nodes.close()]]

-- Returns the instructions of each call, by the name of the function.
local function count_instructions(program, ...)
  local place, counts = scratch.new(), {}
  local options = "-q --tool=callgrind --collect-atstart=no --callgrind-out-file=" .. place.path
    .. "/out"
  for i, name in ipairs { ... } do
    local pattern = i == 1 and name or "'*'" .. name -- callgrind confuses those that begin alike
    options = options .. (" --toggle-collect=%s --dump-after=%s"):format(pattern, pattern)
    counts[name] = {}
  end
  subprocess.output_of(("valgrind %s %s -e %s"):format(options, subprocess.interpreter(),
    subprocess.quote(program)))
  for i = 1, #scratch.names(place.path) - 1 do
    local dump = scratch.read(place.path .. "/out." .. i)
    table.insert(counts[dump:match "dump%-after=(%S+)"], tonumber(dump:match "\ntotals: (%d+)"))
  end
  place:close()
  return counts
end

-- The limits allow for a build without optimization. A visit takes at least five instructions.
describe("a node #valgrind", function()
  local counts

  setup(function() counts = count_instructions(PROGRAM, SHOW, INTERRUPT) end)

  it("does not visit each client for each database in SHOW DATABASES", function()
    local without, with = counts[SHOW][1], counts[SHOW][2]
    assert.is_true(with - without < 3 * DATABASES * CLIENTS,
      ("%d instructions, and %d without clients"):format(with, without))
  end)

  it("does not visit the other clients when one leaves", function()
    if not require "dqlite.node".features.busy_timeout then
      return pending "libdqlite interrupts statements only since 1.18.2"
    end
    local most = math.max(table.unpack(counts[INTERRUPT]))
    assert.is_true(most < 1000, most .. " instructions")
  end)
end)

describe("a query of 30 kB #valgrind", function()
  local counts

  setup(function() counts = count_instructions(LONG_QUERY, CHARGE, CHECK) end)

  it("is not read again for each frame of its rows", function()
    table.sort(counts[CHARGE])
    assert.is_true(#counts[CHARGE] >= 200)
    local median = counts[CHARGE][100]
    assert.is_true(median > 0 and median < 3000, median .. " instructions")
  end)

  it("is not scanned for parameters if it can have none", function()
    local most = math.max(table.unpack(counts[CHECK]))
    assert.is_true(most > 0 and most < 300000, most .. " instructions")
  end)
end)
