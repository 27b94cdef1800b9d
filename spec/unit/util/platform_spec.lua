-- What the library concludes from the globals of its host.
local subprocess = require "spec.support.subprocess"

describe("platform.is_luajit", function()
  for stub, expected in pairs {
    ["print"] = "false",
    ["setmetatable({}, getmetatable(_G))"] = "false",
    ["{ version = 'LuaJIT 2.1' }"] = "true",
  } do
    it(("is %s if undefined globals of Lua 5.1 are %s"):format(expected, stub), function()
      assert.equal(expected, subprocess.run(([[
        _VERSION, jit = "Lua 5.1", nil
        setmetatable(_G, { __index = function() return %s end })
        io.write(tostring(require "dqlite.util.platform".is_luajit))]]):format(stub)))
    end)
  end
end)
