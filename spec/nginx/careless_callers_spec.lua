-- spec/live/pool/careless_callers_spec.lua in nginx, where a function can also leave through
-- ngx.exit, ngx.redirect and ngx.exec. The response's status is what the transaction reports.
local careless = require "spec.support.careless"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local scale = require "spec.support.scale"

local FIRST_SEED = tonumber(os.getenv "SEED" or 1) * 10000

local STATE = [[
local pool = assert(require "dqlite".create_pool(require "spec_where",
  require "spec.support.patient" { max_size = 2 }))
return { pool = pool, last_mark = 0 }]]

local RUN = [[
  local careless, state = require "spec.support.careless", require "state"
  local route, seed = careless.ROUTES[tonumber(ngx.var.arg_route)], tonumber(ngx.var.arg_seed)
  local EXITS = {
    function() ngx.exit(204) end,
    function() ngx.exit(ngx.OK) end,
    function() ngx.redirect "/done" end,
    function() ngx.exec "/done" end,
    function() ngx.exit(403) end,
  }
  state.run = careless.new(state, seed, route.has_function and EXITS[seed % 7])
  if state.run:perform(route, state.pool) ~= "success" then ngx.exit(500) end]]

local CHECK = [[
  local state = require "state"
  ngx.print(select(2, pcall(state.run.check, state.run, ngx.var.arg_outcome, state.pool)) or "")]]

describe("careless callers in nginx", function()
  local server

  lazy_setup(function()
    server = nginx_cluster.start({ workers = 1, lua = { state = STATE }, locations = {
      ["/run"] = RUN, ["/check"] = CHECK, ["/done"] = "ngx.print 'done'",
      ["/create"] = "assert(require 'state'.pool:script(require 'spec.support.careless'.SCHEMA))",
    } }, { nodes = 1 }).server
    assert.equal(200, server:get "/create".status)
  end)
  lazy_teardown(nginx_cluster.stop_all)

  for i, route in ipairs(careless.ROUTES) do
    it("get all their writes or none through " .. route[1], function()
      for seed = FIRST_SEED + 500 * i, FIRST_SEED + 500 * i + scale.count(14) do
        local status = server:get(("/run?route=%d&seed=%d"):format(i, seed)).status
        local outcome = status < 400 and "success" or "failure"
        assert.equal("", server:get("/check?outcome=" .. outcome).body)
      end
    end)
  end
end)
