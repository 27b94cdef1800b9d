-- Tests of nginx handlers run in plain Lua with a mock `ngx`, as `lapis simulate` does.
local live = require "spec.support.live"
local subprocess = require "spec.support.subprocess"

live.each("a mock of ngx", function(server)
  for name, mock in pairs {
    ["a phase"] = '{ ctx = {}, get_phase = function() return "content" end }',
    ["every field"] = "setmetatable({}, { __index = function() return ngx end, __call = error })",
  } do
    it("is not taken for nginx, although it has " .. name, function()
      assert.equal("42\tconnect\n", subprocess.run(([[ngx = %s
        package.loaded.ngx = ngx
        local dqlite = require "dqlite"
        local _, err = dqlite.connect("127.0.0.1:1", { tls = true, direct = true })
        local pool = dqlite.create_pool(%q, { shared_dict = "dqlite" })
        print(pool:fetchval "SELECT 42", err.kind)]]):format(mock, server.address)))
    end)
  end
end)
