-- Every loop has the members that docs/internals/loops.md lists.
local adapter = require "dqlite.adapter"
local dqlite = require "dqlite"
local loops = require "dqlite.loop"
local selection = require "spec.support.selection"

local function nothing() end

local function minimal()
  return { now = os.time, sleep = nothing, connect = nothing }
end

describe("the members of a loop", function()
  local function check(name, loop, can_run_background)
    it("are complete for " .. name, function()
      if loop == "cqueues" and not pcall(require, loop) then pending "needs cqueues" end
      local selected = loops.select(loop)
      for member in pairs(loops.select(minimal())) do assert.not_nil(selected[member], member) end
      assert.equal(can_run_background, selected.can_run_background())
      assert.is_false(selected.is_ending())
    end)
  end

  check("a minimal loop", minimal(), false)
  check("the blocking loop", "blocking", false)
  if selection.waits then
    check("luv", "luv", true)
    check("cqueues", "cqueues", true)
    check("a host", dqlite.host.new(), true)
    check("an adapter",
      adapter.new { park = nothing, wake = nothing, later = nothing, start = nothing }, true)
  end

  it("may be inherited", function()
    local loop = setmetatable(minimal(), { __index = { refusal = nothing } })
    assert.equal(nothing, loops.select(loop).refusal)
  end)
end)
