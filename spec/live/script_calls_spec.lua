-- A script that a program has given a connection (spec/live/script_calls.lua). SEED=n selects
-- other calls, SCALE=n how many seconds it runs.
-- Tags: #blocking #lua5.4 (the script runs in other processes)
local live = require "spec.support.live"
local scale = require "spec.support.scale"
local subprocess = require "spec.support.subprocess"

local SEED, SECONDS = os.getenv "SEED" or "1", scale.count(1)

-- `make test` names the interpreter with ASan and UBSan.
local INTERPRETER = os.getenv "SANITIZED" or arg[-1]

local OPTIONS = "ASAN_OPTIONS=allocator_may_return_null=1:max_allocation_size_mb=500 "

live.each("a script that has a connection", function(server)
  for _, loop in ipairs { "blocking", "luv" } do
    it("neither ends its host nor disturbs other connections: " .. loop, function()
      local command = table.concat({ INTERPRETER, "spec/live/script_calls.lua", SEED, SECONDS,
        loop, server.address, server.database }, " ")
      local output = subprocess.output_of(OPTIONS .. command .. " 2>&1 || echo it has died")
      assert.matches("%d+ calls, %d+ checks\n", output, nil, command)
      assert.not_matches("it has died", output, nil, command)
    end)
  end
end)
