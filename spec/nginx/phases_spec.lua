-- The phases of nginx in which calls work, and the errors in others.
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local tls = require "spec.support.tls"

-- The directive of a phase, with code that records the outcome of a call. Where nothing can be
-- printed, the outcome is read afterwards.
local function try(phase, call)
  return ([[%s_by_lua_block { require "spec_try"("%s", function(dqlite, pool) return %s end) }]])
    :format(phase, phase, call or "require 'spec_all'(dqlite, pool)")
end

-- Asks in each way. Returns 2 if all of them work.
local ALL = [[
  return function(dqlite, pool)
    local value, where = pool:fetchval "SELECT 1 + 1", require "spec_where"
    local conn, db = assert(dqlite.connect(where)), require "resty.dqlite":new()
    assert(conn:ping() and conn:set_keepalive())
    assert(db:connect { cluster = where })
    for _, text in ipairs { "SELECT 1", "BEGIN", "COMMIT" } do assert(db:query(text)) end
    assert(db:set_keepalive())
    return value
  end]]

local TRY = [[
  local dqlite = require "dqlite"
  local pool = require "spec_pool"
  return function(phase, call)
    local ok, value, err = pcall(call, dqlite, pool)
    ngx.shared.seen:set(phase, ok and tostring(value or err) or "raised: " .. tostring(value))
  end]]

local LOCATIONS = ([[
  location = /rewrite { %s content_by_lua_block { ngx.print "." } }
  location = /access { %s content_by_lua_block { ngx.print "." } }
  location = /set {
    set_by_lua_block $any {
      require "spec_try"("set", function(_, pool) return pool:fetchval "SELECT 2" end)
      return "."
    }
    content_by_lua_block { ngx.print(ngx.var.any) }
  }
  location = /header { content_by_lua_block { ngx.print "." } %s }
  location = /body { content_by_lua_block { ngx.print "." } %s }
  location = /log { content_by_lua_block { ngx.print "." } %s }
  location = /all {
    rewrite_by_lua_block {
      ngx.ctx.conn = assert(require "dqlite".connect(require "spec_where"))
      assert(ngx.ctx.conn:begin())
    }
    access_by_lua_block { ngx.ctx.value = ngx.ctx.conn:fetchval "SELECT 40 + 2" }
    content_by_lua_block {
      assert(ngx.ctx.conn:commit())
      assert(ngx.ctx.conn:set_keepalive())
      ngx.print(ngx.ctx.value)
    }
  }
  location = /inner { content_by_lua_block {
    ngx.print(require "spec_pool":fetchval "SELECT 42")
  } }
  location = /within { content_by_lua_block {
    local inner = ngx.location.capture "/inner"
    ngx.print(inner.body, ", ", require "spec_pool":fetchval "SELECT 43")
  } }
  location = /balancer { proxy_pass http://behind; }
]]):format(try "rewrite", try "access", try "header_filter", try "body_filter", try "log")

local HTTP = ([[
  lua_shared_dict seen 1m;
  upstream behind {
    server 0.0.0.1;
    %s
  }
  init_by_lua_block {
    require "spec_pool"
    local dqlite = require "dqlite"
    require "spec_try"("init", function(_, pool) return pool:fetchval "SELECT 2" end)
    require "spec_try"("init blocking", function()
      local conn = assert(dqlite.connect(require "spec_where", { loop = "blocking" }))
      local value = conn:fetchval "SELECT 'blocking'"
      conn:close()
      return value
    end)
    require "spec_try"("init with the options of a pool", function()
      assert(dqlite.create_pool(require "spec_where", { min_size = 0, timeout = 7 }))
      local conn = assert(dqlite.connect(require "spec_where", { timeout = 7 }))
      local value = conn:fetchval "SELECT 'blocking'"
      conn:close()
      return value
    end)
    require "spec_try"("init nginx", function()
      return dqlite.connect(require "spec_where", { loop = "nginx" })
    end)
  }
  init_worker_by_lua_block {
    local dqlite = require "dqlite"
    require "spec_try"("init_worker", function(_, pool) return pool:fetchval "SELECT 2" end)
    require "spec_try"("init_worker blocking", function()
      local conn = assert(dqlite.connect(require "spec_where", { loop = "blocking" }))
      local value = conn:fetchval "SELECT 'blocking'"
      conn:close()
      return value
    end)
    ngx.timer.at(0, function()
      require "spec_try"("timer", require "spec_all")
    end)
  }
  exit_worker_by_lua_block {
    require "spec_try"("exit_worker", function(_, pool) return pool:fetchval "SELECT 2" end)
    ngx.log(ngx.WARN, "in exit_worker: ", ngx.shared.seen:get "exit_worker", " over")
  }
]]):format((try("balancer"):gsub("}$", "ngx.exit(503) }")))

-- A TLS server on its own socket. Waits in ssl_client_hello and ssl_session_fetch need patches of
-- nginx, which OpenResty has.
local TLS = [[
  server {
    listen unix:$dir/tls ssl;
    ssl_certificate $dir/one.pem;
    ssl_certificate_key $dir/one.key;
    $certificate
    location / { return 204; }
  }
]]

local function tls_server(dir)
  return (TLS:gsub("%$([%a_]+)", {
    dir = dir,
    certificate = try "ssl_certificate",
  }))
end

describe("a call", function()
  local server, inside, made

  setup(function()
    local one = cluster.start { nodes = 1 }
    made = tls.certificates()
    made:authority "one"
    local to_tls = ("location = /tls { proxy_pass https://unix:%s/tls:/; }"):format(made.dir)
    server = nginx_cluster.start_inside(one, {
      server = LOCATIONS .. to_tls, http = HTTP .. tls_server(made.dir),
      lua = {
        spec_all = ALL,
        spec_try = TRY,
        spec_pool = "return assert(require 'dqlite'.create_pool(require 'spec_where'))",
      },
    })
    inside = nginx_cluster.inside(server)
  end)
  teardown(function()
    nginx_cluster.stop_all()
    if made then made:close() end
  end)

  local function seen(name)
    return eventually(name .. " was seen", function()
      return inside(("return ngx.shared.seen:get %q"):format(name))
    end)
  end

  for path, phase in pairs { rewrite = "rewrite", access = "access" } do
    it("works in " .. phase, function()
      assert.equal(".", assert(server:get("/" .. path)).body)
      assert.equal("2", seen(phase))
    end)
  end

  it("works in the TLS handshake", function()
    assert.equal(204, assert(server:get "/tls").status)
    assert.equal("2", seen "ssl_certificate")
  end)

  it("works on the same connection in successive phases", function()
    for _ = 1, 3 do assert.equal("42", assert(server:get "/all").body) end
  end)

  it("works in subrequests", function()
    for _ = 1, 3 do assert.equal("42, 43", assert(server:get "/within").body) end
  end)

  it("works in the content phase, and in a timer started by init_worker", function()
    assert.equal(2, inside "return require 'spec_pool':fetchval 'SELECT 1 + 1'")
    assert.equal("2", seen "timer")
  end)

  local REFUSING = {
    { "set", "/set", "rewrite_by_lua" },
    { "header_filter", "/header", "ngx.timer.at" },
    { "body_filter", "/body", "ngx.timer.at" },
    { "log", "/log", "ngx.timer.at" },
    { "balancer", "/balancer", "access_by_lua" },
    { "init_worker", nil, "ngx.timer.at" },
  }
  for _, each in ipairs(REFUSING) do
    local phase, path, remedy = each[1], each[2], each[3]
    it("raises in " .. phase .. ", and says what to do", function()
      if path then assert.is_number(assert(server:get(path)).status) end
      local text = seen(phase)
      assert.matches("^raised: ", text)
      assert.matches("in the " .. phase .. " phase", text, 1, true)
      assert.matches(remedy, text, 1, true)
      assert.equal(2, inside "return require 'spec_pool':fetchval 'SELECT 1 + 1'")
    end)
  end

  -- Debian has no Lua module for the stream block.
  it("in the balancer of the stream block names a phase that exists there", function()
    assert.matches("in the balancer phase: do it in preread_by_lua", inside [[
      local platform = { subsystem = "stream",
        ngx = { get_phase = function() return "balancer" end } }
      local chunk = loadfile(package.searchpath("dqlite.nginx.phases", package.path))
      return setfenv(chunk, { require = function() return platform end })().refusal()]])
  end)

  it("blocks in init and init_worker if the option loop says so", function()
    assert.equal("blocking", seen "init blocking")
    assert.equal("blocking", seen "init_worker blocking")
  end)

  it("blocks in init without the option, too, even if a pool has the same options", function()
    assert.equal("blocking", seen "init with the options of a pool")
  end)

  it("raises in init with the nginx loop", function()
    assert.matches("^raised: .*in the init phase: .*loop = \"blocking\"", seen "init nginx")
  end)

  it("of a pool that was made in init raises there, and works in each worker", function()
    assert.matches("^raised: .*in the init phase: ", seen "init")
    for _, pid in ipairs(server:workers()) do
      local conn = server:connection(pid)
      assert.equal(2,
        nginx_cluster.inside(server, conn) "return require 'spec_pool':fetchval 'SELECT 1 + 1'")
      conn:close()
    end
  end)

  it("on a connection of a request sends nothing in the log phase", function()
    local refusal, after = inside [[
      local conn = assert(dqlite.connect(where))
      local before = conn:fetchval "SELECT 1"
      local real = ngx.get_phase
      ngx.get_phase = function() return "log" end -- where nothing can yield either
      local refusal
      ("x"):gsub("x", function()
        refusal = raises(function() conn:execute "CREATE TABLE never (a)" end)
      end)
      local pending = require "dqlite.util.class".state_of(conn).channel.core:pending()
      ngx.get_phase = real
      local after = conn:fetchval "SELECT count(*) FROM sqlite_master WHERE name = 'never'"
      conn:close()
      return refusal, after + pending + before]]
    assert.matches("^inside:7: .*in the log phase", refusal)
    assert.equal(1, after)
  end)

  -- A wait that begins there would be resumed later and crash the worker.
  for name, call in pairs {
    ["of a pool"] = "pool:fetchval 'SELECT 1'",
    ["of a pool whose connections are in use"] = "full:fetchval 'SELECT 1'",
    ["on a connection"] = "conn:execute 'CREATE TABLE never (a)'",
    ["that ends rows"] = "(function() rows() conn:execute 'CREATE TABLE never (a)' end)()",
    ["to connect"] = "dqlite.connect(where)",
    ["that asks the cluster"] = "cluster:leader()",
    ["to sleep"] = "dqlite.sleep(0.01)",
  } do
    it("raises in a function that C code calls, " .. name, function()
      local workers = server:workers()
      local refusals, after = inside(([[
        local conn, cluster = assert(dqlite.connect(where)), assert(dqlite.cluster(where))
        local full = assert(dqlite.create_pool(where, { max_size = 1 }))
        local held = assert(full:acquire())
        local rows = conn:rows "SELECT 1 UNION SELECT 2"
        local refusals = {}
        local function call()
          refusals[#refusals + 1] = raises(function() %s end)
          return false
        end
        package.preload.spec_waits = call
        require "spec_waits"
        package.loaded.spec_waits = nil;
        ("x"):gsub("x", call)
        table.sort({ 1, 2 }, call)
        ngx.sleep(0.05) -- time in which a call could continue
        held:release()
        return refusals, conn:fetchval "SELECT count(*) FROM sqlite_master WHERE name = 'never'"]])
        :format(call))
      assert.equal(3, #refusals)
      for _, text in ipairs(refusals) do
        assert.matches("^inside:%d+: nothing can wait here: .*being loaded by require", text)
      end
      assert.equal(0, after)
      assert.same(workers, server:workers())
    end)
  end

  it("raises in exit_worker, when the workers end", function()
    server:reload()
    server:await_log "in exit_worker: raised: "
    local text = server:log():match "in exit_worker: (.-) over"
    assert.matches("in the exit_worker phase: .*loop = \"blocking\"", text)
    assert.equal(2, inside "return require 'spec_pool':fetchval 'SELECT 1 + 1'")
  end)
end)
