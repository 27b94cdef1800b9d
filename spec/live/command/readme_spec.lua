-- What a newcomer sees when the first steps of README.md go wrong. spec/support/run_page.sh runs
-- them as they are written.
-- Tags: #blocking #lua5.4
local live = require "spec.support.live"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local README = scratch.read "README.md"

live.each("README.md", function(server)
  local place
  before_each(function() place = scratch.new() end)
  after_each(function() place:close() end)

  local function output_of(script)
    return scratch.run(place.path,
      ("timeout -s KILL %g sh -c %s 2>&1"):format(watchdog.SECONDS, subprocess.quote(script)))
  end

  it("starts its node with a command that reports a port in use", function()
    local command = assert(README:match "\n```sh\n(luadqlite node [^\n>]*)\n```")
    live.with_silent_server(function(address)
      assert.matches("Address already in use", output_of(command:gsub("127.0.0.1:9001", address)
        .. " >terminal & until grep -s cannot_start terminal; do sleep 0.1; done; kill $!; wait"))
    end)
  end)

  it("begins with a program whose errors name their line", function()
    local program = README:match "\n```lua\n(.-)\n```":gsub("127.0.0.1:9001", server.address)
      :gsub('"bank"', ("%q"):format(server.database)):gsub("INSERT INTO entries", "%0z", 1)
    scratch.write(place.path .. "/bank.lua", program)
    assert.matches("bank%.lua:%d+: sql: no such table: entriesz",
      output_of(subprocess.lua_command "bank.lua"))
  end)
end)
