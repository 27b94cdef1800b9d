-- The code of a page of the handbook fails if anything in it is wrong (spec/support/run_page.sh).
-- Tags: #blocking #lua5.4 (the pages run in other processes)
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local place = scratch.new()

local function run(text)
  local path = place:fresh "page"
  scratch.write(path, text)
  return subprocess.output_of("spec/support/run_page.sh " .. path .. " 2>&1")
end

describe("a page #tools #namespaces", function()
  for text, message in pairs {
    ["```lua\nprint(1 + 1) --> 3\n```"] = ":3: printed:\n2\nexpected:\n3\n",
    ["```lua\nrequire 'dqlite'.connect '10.0.0.1:9001':execute '?'\n```"] = "a statement failed",
    ["```sh\nfalse\ntrue\n```"] = ":1: the script failed",
  } do
    it("fails if it has " .. text:gsub("%s+", " "), function()
      local output = run(text)
      assert.is_truthy(output:find(message, 1, true), output)
      assert.matches("0 passed, 1 failed", output)
    end)
  end
end)
