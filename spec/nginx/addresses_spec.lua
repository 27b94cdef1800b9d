-- All kinds of addresses, as nginx connects to them.
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local nginx = require "spec.support.nginx"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local NAME = "leader.example"

describe("nginx connects", function()
  local place, names, one, port

  setup(function()
    place, one = scratch.new(), cluster.start { nodes = 1 }
    port = ports.free()
    scratch.write(place.path .. "/names", "0 " .. NAME .. " 127.0.0.1")
    local command = subprocess.lua_command("-e",
      ("require 'spec.support.dns_answer'.serve('127.0.0.1', %d, %q)"):format(port,
        place.path .. "/names"))
    names = leashed.start(command, place:fresh "dns")
    eventually("names are known", function() return names:output():find "ready" end)
  end)
  teardown(function()
    nginx_cluster.stop_all()
    if names then names:kill() end
    place:close()
  end)
  after_each(nginx.stop_all)

  local function start(opts)
    return nginx_cluster.inside(nginx_cluster.start_inside(one, opts))
  end

  -- nginx itself forwards this address to the node.
  local function door(listen)
    return start {
      modules = { "ngx_stream_module" },
      main = ("stream { server { listen %s; proxy_pass %s; } }")
        :format(listen, one.nodes[1].address),
    }
  end

  -- The node has another name for itself, hence `translate`.
  local function ask(inside, address)
    return inside(([[
      local address = %q
      local function translate() return address end
      local opts = require "spec.support.patient" { translate = translate }
      local pool = assert(dqlite.create_pool(address, opts))
      local conn, err = dqlite.connect(address, opts)
      if not conn then return nil, err end
      local value = conn:fetchval "SELECT 6 * 7"
      conn:close()
      return value, err, pool:fetchval "SELECT 7"]]):format(address))
  end

  local function it_with_door(title, fn)
    it(title, function()
      if not nginx.has_stream_module() then pending "nginx has no stream module" end
      fn()
    end)
  end

  it_with_door("to a unix socket by its path", function()
    local path = place:fresh "socket"
    local value, _, pooled = ask(door("unix:" .. path), path)
    assert.same({ 42, 7 }, { value, pooled })
  end)

  it_with_door("to a unix socket by its path, with resty.dqlite", function()
    local path = place:fresh "socket"
    assert.same({ { { n = 1 } }, { { n = 1 } } }, { door("unix:" .. path)(([[
      local path, db = %q, require "resty.dqlite".new()
      assert(db:connect { path = path, direct = true })
      local first = db:query "SELECT 1 AS n"
      assert(db:connect { path = "unix:" .. path, user = "me", password = "secret" })
      return first, (db:query "SELECT 1 AS n")]]):format(path)) })
  end)

  it_with_door("to an IPv6 address", function()
    local unused = core.unused_port "::1" or pending "this system has no IPv6"
    local address = ("[::1]:%d"):format(unused)
    local value, _, pooled = ask(door(address), address)
    assert.same({ 42, 7 }, { value, pooled })
  end)

  it("to a URL, and keeps its databases apart", function()
    assert.same({ "one", 1, "two", 1 }, { start()(([[
      local results = {}
      for _, name in ipairs { "one", "two" } do
        local url, db = "dqlite://127.0.0.1:1,%s/" .. name, require "resty.dqlite".new()
        assert(db:connect { cluster = url })
        assert(db:query "CREATE TABLE t AS SELECT 1")
        local conn = assert(dqlite.connect(url, { timeout = HOUR }))
        table.insert(results, conn.database)
        table.insert(results, (conn:fetchval "SELECT * FROM t"))
        conn:set_keepalive()
      end
      return unpack(results)]]):format(one.nodes[1].address)) })
  end)

  it("not to a temporary database, and the error says what to use", function()
    local _, err = start() [[return dqlite.temporary()]]
    assert.equal("unsupported", err.kind)
    assert.matches("luadqlite node", err.message)
  end)

  it("not to abstract sockets, and the error says what to use", function()
    local _, err = start() [[return dqlite.connect("@door", { timeout = HOUR })]]
    assert.equal("unsupported", err.kind)
    assert.matches("abstract", err.message)
    assert.matches("use a path or a port", err.message)
  end)

  local function named()
    return ("%s:%s"):format(NAME, one.nodes[1].address:match "%d+$")
  end

  it("to a host name with the resolver of nginx.conf", function()
    local inside = start { http = ("resolver 127.0.0.1:%d ipv6=off;"):format(port) }
    local value, _, pooled = ask(inside, named())
    assert.same({ 42, 7 }, { value, pooled })
  end)

  it("to no host name without a resolver, and fails at once", function()
    local inside = start()
    local _, err = inside(("return dqlite.connect(%q, { timeout = HOUR })"):format(named()))
    assert.equal("connect", err.kind)
    assert.matches("a `resolver` directive", err.message, 1, true)
    assert.matches(NAME, err.message, 1, true)
  end)

  it("to no host name that the resolver does not know", function()
    local inside = start { http = ("resolver 127.0.0.1:%d ipv6=off;"):format(port) }
    local err = inside [[
      local _, err = dqlite.connect("nobody.example:9001",
        { timeout = WATCHDOG, connect_timeout = WATCHDOG })
      return err]]
    assert.equal("connect", err.kind)
    assert.matches("nobody.example", err.message, 1, true)
  end)
end)
