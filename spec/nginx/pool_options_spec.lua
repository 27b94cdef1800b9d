-- The options of dqlite.connect for what a worker keeps: `pool`, `pool_size`, `backlog`.

local cluster = require "spec.support.cluster"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local nginx = require "spec.support.nginx"

describe("under nginx", function()
  local server

  setup(function()
    local members = cluster.start { nodes = 1 }
    server = nginx.start(nginx_cluster.options(members, {
      workers = 1,
      lua = {
        spec_connect = [[
          local dqlite, where = require "dqlite", require "spec_where"
          return function(opts) return dqlite.connect(where, opts) end]],
      },
      locations = {
        ["= /kept"] = [[
          local connect = require "spec_connect"
          local args = ngx.req.get_uri_args()
          local conn = assert(connect { pool = args.pool, database = args.database })
          ngx.print(conn:get_reused_times(), " ", conn:fetchval [=[
            SELECT group_concat(name) FROM sqlite_schema]=] or "nothing")
          if args.table then assert(conn:execute("CREATE TABLE " .. args.table .. " (n)")) end
          assert(conn:set_keepalive())]],
        ["= /crowd"] = [[
          local connect = require "spec_connect"
          local opts = { pool_size = 1, backlog = 0, timeout = 3600 }
          local first = assert(connect(opts))
          local second, err = connect(opts)
          ngx.say(second, " ", err.kind, " ", err.retryable)
          first:close()
          ngx.say(connect(opts):fetchval "SELECT 'room'")]],
        ["= /overload"] = [[
          local pool = assert(require "dqlite".create_pool(require "spec_where",
            { max_size = 2, timeout = 1 }))
          local refused, served_since = 0, 0
          local function call()
            local done, err = pool:transaction(function() ngx.sleep(0.02) end, { mode = "read" })
            if done and refused > 0 then served_since = served_since + 1 end
            if err and err.message:find "overloaded" then refused = refused + 1 end
          end
          repeat
            for _ = 1, 4 do ngx.thread.spawn(call) end
            ngx.sleep(0.01)
          until refused >= 200 and served_since >= 200
          ngx.print "it refuses and serves"]],
        ["= /queue"] = [[
          local connect = require "spec_connect"
          local first = assert(connect { pool_size = 1, backlog = 1 })
          local waits = ngx.thread.spawn(function()
            local conn = assert(connect { pool_size = 1, backlog = 1 })
            ngx.say(conn:fetchval "SELECT 'after'", " ", conn:get_reused_times())
          end)
          ngx.say "before"
          assert(first:set_keepalive())
          ngx.thread.wait(waits)]],
        ["= /holder"] = [[
          local pool = assert(require "dqlite".create_pool(require "spec_where", { max_size = 2 }))
          local function read() return pool:fetchval "SELECT 1" end
          local threads = {}
          for i = 1, 5 do
            threads[i] = ngx.thread.spawn(pool.transaction, pool, function()
              return assert(read()) + select(2, ngx.thread.wait(ngx.thread.spawn(read)))
            end)
          end
          for i = 1, 5 do ngx.print((select(2, ngx.thread.wait(threads[i])))) end
          ngx.print(" ", pool:stats().size)
          pool:close()]],
        ["= /resty_holder"] = [[
          local host, port = require "spec_where"[1]:match "^(.*):(%d+)$"
          local opts = { host = host, port = port, pool_size = 1, backlog = 0 }
          local writer, reader = require "resty.dqlite":new(), require "resty.dqlite":new()
          assert(writer:connect(opts))
          assert(writer:query "BEGIN IMMEDIATE")
          assert(reader:connect(opts))
          ngx.print(assert(reader:query "SELECT 1 AS n")[1].n)
          writer:close()]],
        ["= /wrong"] = [[
          local connect = require "spec_connect"
          for name, value in pairs { pool = 1, pool_size = 0, backlog = -1 } do
            ngx.say(select(2, pcall(connect, { [name] = value })))
          end
          ngx.say(select(2, pcall(require "dqlite".create_pool, "a:1", { pool_size = 1 })))]],
      },
    }))
    assert(server:get "/kept") -- the connections of a worker's first request end with it
  end)
  teardown(nginx_cluster.stop_all)

  local function get(path) return assert(server:get(path)).body end

  it("a pool's name separates connections, and databases are never mixed", function()
    assert.equal("0 nothing", get "/kept?pool=shop&database=one&table=first")
    assert.equal("0 nothing", get "/kept?pool=shop&database=two&table=second")
    assert.equal("1 first", get "/kept?pool=shop&database=one")
    assert.equal("1 second", get "/kept?pool=shop&database=two")
    assert.equal("0 first", get "/kept?pool=other&database=one")
    assert.equal("0 first", get "/kept?database=one")
  end)

  it("names that contain each other select different pools", function()
    assert.equal("0 nothing", get "/kept?pool=b&database=a&table=short")
    assert.equal("0 nothing", get "/kept?database=a:leader:::0:b&table=long")
    assert.equal("1 short", get "/kept?pool=b&database=a")
  end)

  it("acquiring fails at once if all connections are in use and nobody may wait", function()
    assert.equal("nil pool true\nroom\n", get "/crowd")
  end)

  it("as many requests as `backlog` says can wait for a connection", function()
    assert.equal("before\nafter 1\n", get "/queue")
  end)

  it("an overloaded pool needs no `backlog` to keep serving", function()
    assert.equal("it refuses and serves", get "/overload")
  end)

  it("the holder of the write lock can read through a full pool", function()
    assert.equal("22222 2", get "/holder")
    assert.equal("1", get "/resty_holder")
  end)

  it("invalid values raise", function()
    local body = get "/wrong"
    assert.truthy(body:find("option 'pool' must be a string", 1, true))
    assert.truthy(body:find("option 'pool_size' must be a positive whole number", 1, true))
    assert.truthy(body:find("option 'backlog' must be a whole number, 0 for none", 1, true))
    assert.truthy(body:find("option 'pool_size' is for dqlite.connect", 1, true))
  end)
end)

it("these options raise on other loops", function()
  for name, value in pairs { pool = "a", pool_size = 1, backlog = 1 } do
    local ok, raised = pcall(require "dqlite".connect, "127.0.0.1:1", { [name] = value })
    assert.is_false(ok)
    assert.truthy(raised:find("only nginx keeps connections", 1, true))
  end
end)
