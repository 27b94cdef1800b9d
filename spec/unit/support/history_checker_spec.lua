-- The checker of spec/faults/histories must name each anomaly, and accept correct histories.
if not pcall(require, "cjson") then return pending "the checker of histories: needs CJSON" end

local checker = require "spec.faults.histories.checker"

local function with(fields, base)
  for name, value in pairs(fields or {}) do base[name] = value end
  return base
end

local function new_op(fields)
  return with(fields, { kind = "test", client = "a", fault = "none", outcome = "ok", began = 0,
    ended = 1, lag = 0, steps = {} })
end

local function anomalies(ops, final, settings)
  local found = {}
  local run = with(settings, { ops = ops, is_strict = true, stale_seconds = 0,
    final = with(final, { lists = {}, rows = {}, added = {}, flags = {}, counter = 0 }) })
  for _, entry in ipairs(checker) do entry.check(run, function(name) found[name] = true end) end
  return found
end

-- "x+1" appends, and "x=12" reads the list 1, 2. Operations are concurrent, unless ">" puts one a
-- second after the others. "!" has failed, "?" is ambiguous, and "~" is a default read.
local function parse_op(text)
  local op = new_op(text:find ">" and { began = 2, ended = 3 })
  op.outcome = text:find "!" and "failed" or text:find "%?" and "ambiguous" or "ok"
  op.max_age = text:find "~" and 0
  for key, sign, digits in text:gmatch "(%a)([+=])(%d*)" do
    table.insert(op.steps, sign == "+" and { key = key, append = digits }
      or { key = key, read = digits:gsub(".", " %0") })
  end
  return op
end

local function parse(history, final)
  local ops, lists = {}, {}
  for text in history:gmatch "[^;]+" do ops[#ops + 1] = parse_op(text) end
  for _, step in ipairs(parse_op(final).steps) do lists[step.key] = step.read end
  return ops, { lists = lists }
end

describe("the history checker", function()
  it("accepts correct histories", function()
    assert.same({}, anomalies(parse("x+1; ?x+3; !x+4; ~x=; >x=1 x+2 x=12", "x=12")))
    assert.same({}, anomalies(parse("?x+1; >x+2", "x=21")))
  end)

  for _, case in ipairs {
    { "G0", "x+1 y+2; x+3 y+4", "x=13 y=42" },
    { "G1a", "!x+1; x=1", "x=" },
    { "G1a", "!x+1", "x=1" },
    { "G1b", "x+1 x+2; x=1", "x=12" },
    { "G1c", "x+1 y=2; y+2 x=1", "x=1 y=2" },
    { "G-single", "x+1 y+2; ~x= y=2", "x=1 y=2" },
    { "G2", "x= y+2; y= x+1", "x=1 y=2" },
    { "G0-realtime", "x+1; >x+2", "x=21" },
    { "G-single-realtime", "x+1; >x=", "x=1" },
    { "stale-read", "x+1; >~x=", "x=1" },
    { "lost-write", "x+1", "x=" },
    { "partial-write", "?x+1 y+2", "x=1" },
    { "duplicate", "x+1", "x=11" },
    { "garbage", "?x+1", "y=1" },
    { "internal", "x+1 x=", "x=1" },
    { "incompatible-order", "x+1; x+2; x=21", "x=12" },
  } do
    it(("finds %s in %s"):format(case[1], case[2]), function()
      assert.same({ [case[1]] = true }, anomalies(parse(case[2], case[3])))
    end)
  end

  it("lets a discarded run see old lists, but only those of one instant", function()
    local ops, final = parse("x+1 y+2; >z+3", "x=1 y=2 z=3")
    ops[2].discarded = { parse_op("x= y=").steps }
    assert.same({}, anomalies(ops, final))
    ops[2].discarded[2] = parse_op("x= y=2").steps
    assert.same({ ["G-single"] = true }, anomalies(ops, final))
  end)

  it("lets a cached read miss only the recent writes of other pools", function()
    local ops, final = parse("x+1; >x=", "x=1")
    ops[2].max_age = 2
    assert.same({ ["stale-read"] = true }, anomalies(ops, final))
    assert.same({}, anomalies(ops, final, { stale_seconds = 1.5 }))
    ops[2].client = "b"
    assert.same({}, anomalies(ops, final))
  end)

  for name, case in pairs {
    ["lost-undo"] = { { flag = "1" }, final = { flags = { ["1"] = 1 } } },
    ["lost-add"] = { { kind = "add", key = "k", value = "1" }, final = { added = { k = "2" } } },
    ["wrong-row-id"] = { { kind = "insert", key = "1", value = "1" } },
    ["miscount"] = { { kind = "incr", count = 1 }, final = { counter = 2 } },
    ["counter-order"] = { { kind = "incr", count = 2 },
      { kind = "incr", count = 1, began = 2, ended = 3 }, final = { counter = 2 } },
    ["timeout-exceeded"] = { { timeout = 1, ended = 4 } },
    ["once-gave-up"] = { { kind = "hurried_once", outcome = "ambiguous", timeout = 2 } },
    ["planned-error"] = { { outcome = "failed", error = "closed", is_planned = true } },
    ["raised"] = { { has_raised = true } },
  } do
    it("finds " .. name, function()
      assert.same({ [name] = true }, anomalies({ new_op(case[1]), new_op(case[2]) }, case.final))
    end)
  end
end)
