-- Scripts in a C program that runs its own libuv loop (libuv_host.c), against a node with TLS.
-- HOST_WRAPPER is a command to run the program with, such as valgrind.
local nodes = require "dqlite.node"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local tls = require "spec.support.tls"
local watchdog = require "spec.support.watchdog"

-- `make env` puts the build directory first.
local HOST = package.cpath:match "([^;?]*)%?" .. "spec/packaging/host/libuv_host"

local PRELUDE = [[
  local ADDRESS, DIR = %q, %q
  local OPTIONS = { timeout = 600, connect_timeout = 600, tls = { server_name = "node.test",
    ca = DIR .. "/ca.pem", cert = DIR .. "/node.pem", key = DIR .. "/node.key" } }
  local function go(fn) coroutine.wrap(fn)() end
  local function connect(to) return assert(require "dqlite".connect(to or ADDRESS, OPTIONS)) end
  local function create_pool()
    return assert(require "dqlite".create_pool(ADDRESS,
      { tls = OPTIONS.tls, timeout = 600, connect_timeout = 600, max_size = 2,
        database = OPTIONS.database }))
  end
]]

-- Each script calls `finish` with a call in that phase.
local PHASES = {
  ["name resolution"] = [[
    go(function() connect(ADDRESS:gsub("^[^:]+", "localhost")) end)
    finish()]],
  ["a TLS handshake"] = "go(connect) finish()",
  ["retries of a refused connection"] = [[
    go(function()
      require "dqlite".create_pool("127.0.0.1:1", { min_size = 0, timeout = 600 }):fetch "SELECT 1"
    end)
    go(function() connect() finish() end)]],
  ["a wait for a pool slot"] = [[go(function()
    local pool = create_pool()
    held = { assert(pool:acquire()), assert(pool:acquire()) }
    go(function() pool:acquire() print "resumed" end)
    finish()
  end)]],
  ["a transaction"] = [[go(function()
    assert(create_pool():transaction(function(tx)
      assert(tx:execute "CREATE TABLE rolled_back (a)")
      finish()
      while true do assert(tx:fetchval "SELECT 1") end
    end))
  end)]],
  ["a watch and cached reads"] = [[go(function()
    local pool, cached = create_pool(), require "dqlite".options { max_age = 0.001 }
    assert(pool:fetch("SELECT 1", cached))
    go(function() while pool:fetch("SELECT 1", cached) do require "dqlite".sleep(0) end end)
    for _ in pool:watch "SELECT 2" do finish() end
  end)]],
  ["pool:close"] = "go(function() create_pool():close() finish() end)",
  ["the life of an idle pool"] = "go(function() pool = create_pool() finish() end)",
  ["finalizers that use the library"] = [[
    local function use()
      require "dqlite".spawn(print)
      conn:close()
      go(function() pcall(connect) end)
    end
    first = require "dqlite.util.cleanup".on_collect(use)
    go(function()
      conn = connect()
      last = require "dqlite.util.cleanup".on_collect(use)
      finish()
    end)]],
  ["the life of a temporary database"] = [[go(function()
    assert(require "dqlite".temporary { timeout = 600, connect_timeout = 600 }):with(function(conn)
      finish()
      while true do assert(conn:fetchval "SELECT 1") end
    end)
  end)]],
  ["the life of an embedded node"] = [[
    node = assert(require "dqlite.node".new { dir = DIR .. "/" .. NAME, address = "127.0.0.1:0" })
    assert(node:start())
    go(function() conn = assert(require "dqlite".connect(node.address)) finish() end)]],
}

-- Three states, each of which is closed in a different way.
local FINISHES = {
  "local NAME, finish = 'script', shutdown ",
  "local NAME, finish = 'host', function() function on_tick() shutdown() end end ",
  "local NAME, finish = 'lua_close', function() function on_tick() return true end end ",
}

local SURVIVOR = [[go(function()
  local conn = connect()
  repeat require "dqlite".sleep(0.005) until open_states() == 1
  print(conn:fetchval "SELECT count(*) FROM sqlite_master")
  shutdown()
end)]]

-- Returns the code that starts an app.
local function new_app(name)
  return ("app = assert(require 'dqlite.app'.new { dir = DIR .. '/%s', address = '127.0.0.1:%d' })")
    :format(name, ports.free "127.0.0.1")
end

describe("a C program with its own libuv loop", function()
  local made, place, node

  setup(function()
    made, place = tls.usual_certificates(), scratch.new()
    node = assert(nodes.new { dir = place.path, address = "127.0.0.1:0", tls = {
      ca = made:path "ca", cert = made:path "node", key = made:key_path "node",
      server_name = "node.test" } })
    assert(node:start())
  end)

  teardown(function()
    node:stop()
    place:close()
    made:close()
  end)

  -- Returns the output, followed by the exit status. glibc overwrites memory that is freed.
  local function host(...)
    local command = ("MALLOC_PERTURB_=165 timeout %d %s %s"):format(watchdog.SECONDS / 2,
      os.getenv "HOST_WRAPPER" or "", HOST)
    for _, script in ipairs { ... } do
      command = command .. " " .. subprocess.quote(PRELUDE:format(node.address, made.dir) .. script)
    end
    return subprocess.output_of(command .. " 2>&1; printf $?")
  end

  for name, start in pairs {
    ["before uv_run, if the script never requires luv"] = "start()",
    ["in the host's callback"] = "require 'luv' function on_tick() on_tick = nil start() end",
    ["in a luv callback"] = "require 'dqlite' require 'luv'.new_timer():start(0, 0, start)",
    ["after its pool was used outside any coroutine"] = "pool = create_pool() start()",
  } do
    it("is not blocked by a coroutine that starts " .. name, function()
      assert.equal("yielded\n1\n0", host([[local function start()
        go(function()
          local value = (pool or connect()):fetchval "SELECT 1"
          require "dqlite".sleep(0) -- in case every response had already arrived
          print(value)
          shutdown()
        end)
        print "yielded"
      end ]] .. start))
    end)
  end

  it("can search for the leader outside any coroutine", function()
    assert.equal("1\n0", host [[print(connect { "127.0.0.1:1", ADDRESS }:fetchval "SELECT 1")
      shutdown()]])
  end)

  it("refuses a blocking call in a luv callback", function()
    assert.match("would freeze the running luv loop.*\n0$", host [[require "dqlite"
      require "luv".new_timer():start(0, 0, function() print(pcall(connect)) shutdown() end)]])
  end)

  for phase, script in pairs(PHASES) do
    it("closes states during " .. phase .. ", while another continues", function()
      assert.equal("0\n0",
        host(SURVIVOR, FINISHES[1] .. script, FINISHES[2] .. script, FINISHES[3] .. script))
    end)
  end

  -- One transaction has the write lock, and another one is about to get it.
  local LOCKED = [[go(function()
    create_pool():lock(NAME, function()
      local first, second = connect(), connect()
      assert(first:begin())
      go(function() second:begin() print "resumed" end)
      finish()
      require "dqlite".sleep(0.001)
      while true do first:fetchval "SELECT 1" end
    end, { ttl = 600, timeout = 600 })
  end)]]

  for i, how in ipairs { "script", "host" } do
    it("releases the lock of a running function if the " .. how .. " closes its state", function()
      local script = "OPTIONS.database = 'locks' " .. FINISHES[i]
      assert.equal("0", host(script .. LOCKED))
      assert.equal("true\n0", host(script ..
        "print(create_pool():lock(NAME, function() end, { timeout = 0 })) shutdown()"))
    end)
  end

  it("releases the lock of a function on a loop that is not the program's", function()
    assert.equal("0", host [[OPTIONS.database = "locks"
      local loop, is_held = require "dqlite.host".new(), false
      debug.getregistry()["uv_loop.meta"] = true -- as without luv_set_loop
      loop:spawn(function()
        create_pool():lock("own loop", function()
          is_held = true
          require "dqlite".sleep(600)
        end, { ttl = 600 })
      end)
      repeat loop:step(loop:wait()) until is_held
      return "luadqlite_close"]])
    assert.equal("true\n0", host [[OPTIONS.database = "locks"
      print(create_pool():lock("own loop", function() end, { timeout = 0 })) shutdown()]])
  end)

  it("closes a state whose lock cannot be released", function()
    assert.equal("0", host [[
      node = assert(require "dqlite.node".new { dir = DIR .. "/stopped", address = "127.0.0.1:0" })
      assert(node:start())
      go(function()
        assert(require "dqlite".create_pool(node.address)):lock("a", function()
          node:stop()
          shutdown()
          require "dqlite".sleep(600)
        end)
      end)]])
  end)

  it("survives pool:close, lua_close and uv_run", function()
    assert.equal("0", host [[require "dqlite".run(create_pool):close() return true]])
  end)

  it("closes a state with a dqlite.app", function()
    assert.equal("1\n0", host("go(function() " .. new_app "app" .. [[
      print(assert(app:ready() and app:pool "db"):fetchval "SELECT 1")
      shutdown()
    end)]]))
  end)

  it("ends the script's own handles and requests without calling back", function()
    assert.equal("0", host [[local uv = require "luv"
      uv.new_timer():start(0, 1, print)
      uv.new_idle():close(print)
      uv.new_signal():start("sigusr1", print)
      uv.new_tcp():connect("127.0.0.1", tonumber(ADDRESS:match "%d+$"), print)
      local pipe = uv.new_pipe()
      pipe:open(uv.socketpair()[1])
      pipe:write(("x"):rep(1e6), print)
      uv.getaddrinfo("localhost", nil, nil, print)
      uv.new_work(function() require "luv".sleep(50) end, print):queue()
      uv.fs_stat("/", print)
      uv.fs_scandir "/"
      uv.fs_scandir("/", print)
      shutdown()]])
  end)

  it("leaves the structures of an unknown luv alone", function()
    assert.equal("true\ntrue\n0", host [[local timer = require "luv".new_timer()
      local core, registry = require "dqlite.core", debug.getregistry()
      local context = registry.luv_context
      timer:close()
      for _, other in ipairs { io.stdin, require "luv".fs_stat("/", print) } do
        registry.luv_context = other
        core.track_luv_callbacks()
        core.detach_luv_handle(timer, {})
        print(shutdown() < 0 and timer:is_closing())
      end
      registry.luv_context = context
      shutdown()]])
  end)

  it("is told how to add TLS", function()
    assert.match("must call luadqlite_preload_tls", host [[
      package.cpath, package.preload["dqlite.tls_core"] = "", nil
      connect()]])
  end)

  it("is told how to add the node", function()
    local said = host [[package.path, package.cpath = "", ""
      package.preload["dqlite.app"], package.preload["dqlite.node_core"] = nil, nil
      print(select(2, pcall(require, "dqlite.app")))
      require "dqlite"
      print(select(2, pcall(require, "dqlite.app")))
      print(select(2, pcall(require "dqlite.util.native".load, "dqlite.node_core")))
      shutdown()]]
    assert.equal(3, select(2, said:gsub("must call luadqlite_preload_node", "")))
    assert.not_match("luarocks", said)
  end)

  it("learns at once that the node's interpreter lacks the modules", function()
    assert.match("^connect\t0\t[^\n]*'dqlite.app.process' not found[^\n]*`interpreter`[^\n]*\n0$",
      host("package.path = '' " .. new_app "missing" .. [[local _, err = app:ready(600)
        print(err.kind, app:status().restarts, err.message)
        shutdown()]]))
  end)

  it("restarts its node until modules that have gone missing are back", function()
    assert.match("not found.*\ntrue\n0$", host([[local uv, link = require "luv", DIR .. "/lua"
      local modules = package.path:match "^(.-)/%?"
      assert(uv.fs_symlink(modules, link))
      package.path = link .. "/?.lua;" .. link .. "/?/init.lua" ]] .. new_app "upgraded" .. [[
      assert(app:ready())
      assert(os.remove(link) and uv.kill(app:status().pid, "sigkill"))
      while app:status().restarts < 2 do
        assert(app:status().state ~= "failed", "the node has given up")
        uv.sleep(10)
      end
      assert(uv.fs_symlink(modules, link))
      print(assert(app:pool("db", { timeout = 600 })):fetchval "SELECT 1" == 1)
      shutdown()]]))
  end)

  it("closes a state only once", function()
    assert.equal("0\ntrue\n0", host [[print(shutdown()) go(connect) print(shutdown() < 0)]])
  end)

  it("closes a state that has loaded neither luv nor dqlite", function()
    assert.equal("0", host "shutdown()")
  end)

  it("interrupts a script that runs the loop itself", function()
    assert.equal("interrupted\n0", host [[require "dqlite".run(function()
      shutdown()
      require "dqlite".sleep(600)
    end)]])
  end)
end)

describe("make -C examples/c_host", function()
  it("names the packages that are missing", function()
    assert.match("apt%-get install .*lua%-luv%-dev", subprocess.output_of(
      "PKG_CONFIG_LIBDIR=/nonexistent make -C examples/c_host 2>&1"))
  end)
end)
