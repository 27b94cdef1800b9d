-- examples/recipes/settings.lua, across starts and reloads.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local nginx = require "spec.support.nginx"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local MODULE = scratch.read "examples/recipes/settings.lua"
local CONFIGURATION = scratch.read "examples/recipes/settings.conf"
local CREATE = "CREATE TABLE settings AS SELECT 'banner' AS name, 'open' AS value"

describe("the recipe for settings", function()
  local one, pool

  -- Each worker logs the banner that it starts with, which is the earliest that a request can see.
  local function start()
    local here = subprocess.output_of "pwd":match "[^\n]+"
    return nginx.start(nginx_cluster.options(one, {
      workers = 1,
      lua = {
        settings = MODULE:gsub('"luadqlite .-"', function()
          local cluster_option = "--cluster=" .. one:addresses()[1]
          return ("%q"):format(subprocess.lua_command(here .. "/bin/luadqlite", cluster_option))
        end),
        db = 'return require "dqlite".create_pool(require "spec_where", { database = "shop" })',
      },
      http = CONFIGURATION:match "lua_shared_dict settings.-init_worker%(%)"
        .. ' ngx.log(ngx.WARN, "starts with <", require "settings".current.banner, ">") }',
      locations = { ["/banner"] = 'ngx.print(require "settings".current.banner)' },
    }))
  end

  local function await_banner(server, text)
    eventually("the banner is " .. text, function() return server:get "/banner".body == text end)
  end

  before_each(function()
    one = cluster.start { nodes = 1 }
    pool = assert(dqlite.create_pool(one:addresses(), { database = "shop" }))
  end)
  after_each(function()
    pool:close(0)
    nginx_cluster.stop_all()
  end)

  it("never serves its defaults, even after a reload while the cluster is down", function()
    assert(pool:execute(CREATE))
    local server = start()
    server:await_log "starts with <open>"
    assert(pool:execute "UPDATE settings SET value = 'closed'")
    await_banner(server, "closed")
    one:leader():kill()
    server:reload()
    server:await_log "starts with <closed>"
    assert.equal("closed", server:get "/banner".body)
    assert.not_matches("<welcome>", server:log())
  end)

  it("lets nginx start while the cluster is down", function()
    assert(pool:execute(CREATE))
    local node = one:leader()
    node:kill()
    local server = start()
    server:await_log "starts with <welcome>"
    node:restart()
    await_banner(server, "open")
  end)

  it("restarts a watch that has ended", function()
    local server = start()
    server:await_log "has ended: sql: no such table"
    assert.equal("welcome", server:get "/banner".body)
    assert(pool:execute(CREATE))
    await_banner(server, "open")
  end)
end)
