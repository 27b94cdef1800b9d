-- The pods of examples/kubernetes have what the "restricted" Pod Security level requires.
local scratch = require "spec.support.scratch"

describe("a restricted namespace", function()
  for _, name in ipairs { "dqlite.yaml", "rescue.yaml" } do
    it("admits " .. name, function()
      local manifest = scratch.read("examples/kubernetes/" .. name):gsub("#[^\n]*", "")
      for _, setting in ipairs { "runAsNonRoot: true", "seccompProfile: { type: RuntimeDefault }",
        "allowPrivilegeEscalation: false", "capabilities: { drop: [ALL] }" } do
        assert.matches(setting, manifest, 1, true)
      end
    end)
  end
end)
