-- The examples must not use a cluster that the user's environment names for `luadqlite`.
local subprocess = require "spec.support.subprocess"

describe("the examples", function()
  it("read no address from the command's variables", function()
    local reads = subprocess.output_of "grep -r getenv examples"
    assert.matches("INVENTORY_NODES", reads)
    for _, name in ipairs { "ADDRESS", "CLUSTER", "MEMBERS" } do
      assert.not_matches("DQLITE_" .. name, reads)
    end
  end)

  it("do not guess the name of a database at a given address", function()
    assert.matches("give the database's exact name", subprocess.output_of(
      subprocess.lua_command("examples/quickstart.lua", "127.0.0.1:1") .. " 2>&1"))
  end)
end)
