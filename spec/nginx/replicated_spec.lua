-- dqlite.app in nginx: the first worker runs the node, and all workers use it.
local eventually = require "spec.support.eventually"
local nginx = require "spec.support.nginx"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local tls = require "spec.support.tls"

local NOTES = [[
  local app = assert(require "dqlite.app".new { dir = %q, address = %q, latency = 0.1, tls = %s,
    on_event = function(event) if event.name == "ready" then io.open(%q, "w"):close() end end })
  return { app = app, pool = assert(app:pool "notes") }]]

-- Starts 32 writers that run until their worker exits, and log any failure.
local LOAD = [[
  for _ = 1, 32 do
    assert(ngx.timer.at(0, function()
      repeat
        local done, err = require "notes".pool:execute "INSERT INTO t VALUES (2)"
        if not done then ngx.log(ngx.ERR, "a write failed: ", tostring(err)) end
      until ngx.worker.exiting()
    end))
  end]]

local TLS = "{ ca = %q, cert = %q, key = %q, server_name = 'node.test' }"

describe("an app in nginx", function()
  local place, made, server

  setup(function()
    made = tls.certificates()
    made:authority "ca"
    made:issue("node", "ca", "node.test")
  end)
  teardown(function() made:close() end)
  before_each(function() place = scratch.new() end)
  after_each(function()
    nginx.stop_all()
    place:close()
  end)

  local function start(option)
    local address = "127.0.0.1:" .. ports.free()
    server = nginx.start {
      lua = { notes = NOTES:format(place:fresh "notes", address, option, place.path .. "/ready") },
      http = ([[
        lua_ssl_trusted_certificate %s;
        init_worker_by_lua_block { require "notes" }]]):format(made:path "ca"),
      locations = {
        ["= /state"] = "ngx.print(require 'notes'.app:status().state)",
        ["= /metrics"] = [[ngx.print(require "notes".app:metrics():match "\ndqlite_ready (%d)")]],
        ["= /load"] = LOAD,
        ["= /write"] = [[
          local pool = require "notes".pool
          assert(pool:execute "CREATE TABLE IF NOT EXISTS t (a)")
          assert(pool:execute "INSERT INTO t VALUES (1)")
          ngx.print(pool:fetchval "SELECT count(*) FROM t")]],
      },
    }
  end

  -- What each worker answers.
  local function ask_all(path)
    local answers = {}
    for i, pid in ipairs(server:workers()) do
      local conn = server:connection(pid)
      answers[i] = conn:get(path).body
      conn:close()
    end
    table.sort(answers)
    return answers
  end

  local function is_ready_in_one()
    return table.concat(ask_all "/state", " ") == "elsewhere ready"
  end

  it("is there in each worker, also after a reload", function()
    for _, option in ipairs { "nil",
      TLS:format(made:path "ca", made:path "node", made:key_path "node") } do
      start(option)
      eventually("an event arrives by itself", function() return os.remove(place.path
        .. "/ready") end)
      assert.same({ "1", "2" }, ask_all "/write")
      eventually("all have metrics", function() return table.concat(ask_all "/metrics") == "11" end)
      eventually("a worker runs the node", is_ready_in_one) -- it serves a little earlier
      server:reload()
      eventually("a new worker runs the node", is_ready_in_one)
      assert.same({ "3", "4" }, ask_all "/write")
      server:stop()
    end
  end)

  it("fails no write during reloads #slow", function()
    start "nil"
    for _ = 1, 3 do
      assert.equal(200, server:get "/write".status)
      ask_all "/load"
      assert.equal(200, server:get "/write".status)
      server:reload()
      ask_all "/load"
      eventually("a new worker runs the node", is_ready_in_one)
    end
    assert.equal(200, server:get "/write".status)
    assert.is_nil(server:log():match "a write failed[^\n]*")
  end)
end)
