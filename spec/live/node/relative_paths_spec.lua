-- Nodes and apps with relative paths, in a program that changes its working directory.
local TINY = require "spec.support.extension"
local ports = require "spec.support.ports"
local subprocess = require "spec.support.subprocess"
local tls = require "spec.support.tls"
local uv = require "luv"

local PROLOGUE = [[
local uv = require "luv"
for _, name in ipairs { "path", "cpath" } do
  package[name] = package[name]:gsub("[^;]+", function(each)
    return each:find "^/" and each or uv.cwd() .. "/" .. each
  end)
end
local dqlite, home, address = require "dqlite", ...
local patient = require "spec.support.patient"
local function as(name, prefix)
  return { ca = prefix .. "ca.pem", cert = prefix .. name .. ".pem", key = prefix .. name .. ".key",
    server_name = "node.test" }
end
local function connect(tls) return dqlite.connect(address, patient { tls = tls }) end
local function move(name)
  assert(uv.fs_mkdir(name, 448))
  assert(uv.chdir(name))
end
assert(uv.chdir(home))
]]

local made

local function run(text)
  local output, status = subprocess.run(PROLOGUE .. text, made.dir, "127.0.0.1:" .. ports.free())
  assert.equal(0, status, output)
  return output
end

describe("relative paths", function()
  before_each(function() made = tls.usual_certificates() end)
  after_each(function() made:close() end)

  it("lead to a node's data and extensions after a change of directory", function()
    assert(uv.fs_copyfile(TINY, made.dir .. "/tiny.so"))
    assert.equal("data\t2\tnil\n", run [[
      local node = assert(dqlite.node.new { address = address, dir = "data",
        extensions = { "tiny.so" } })
      assert(node:start())
      assert(connect()):strict():execute "CREATE TABLE t (a)"
      move "elsewhere"
      assert(node:stop())
      assert(node:start())
      local conn = assert(connect()):strict()
      for _ = 1, 30 do conn:execute "INSERT INTO t VALUES (zeroblob(1e6))" end -- several segments
      print(node.dir, conn:fetchval "SELECT twice(1)", (uv.fs_stat "data"))]])
  end)

  it("are resolved when the node first starts", function()
    run [[
      local node = assert(dqlite.node.new { address = address, dir = "data" })
      move "elsewhere"
      assert(node:start())
      assert(uv.fs_stat "data/metadata1")]]
  end)

  it("stay relative where the whole path would be too long", function()
    run [[
      for _ = 1, 5 do move(("x"):rep(200)) end
      local node = assert(dqlite.node.new { address = address, dir = "data" })
      assert(node:start())
      assert(connect()):strict():execute "CREATE TABLE t (a)"]]
  end)

  it("stay relative below a directory that the user cannot enter", function()
    run [[
      move "closed"
      move "open"
      assert(uv.fs_chmod(".", 511))
      local node = assert(dqlite.node.new { address = address, dir = "data" })
      if uv.getuid() == 0 then uv.setuid(65534) else assert(uv.fs_chmod("..", 0)) end
      local started, err = node:start()
      uv.fs_chmod("..", 448)
      assert(started, tostring(err))]]
  end)

  it("let a node see revocations after a change of directory", function()
    assert.matches("revoked", run([[
      local node = assert(dqlite.node.new { address = address, dir = "data", tls = as("node", "") })
      assert(node:start())
      move "elsewhere"
      assert(connect(as("client", "../")))
      os.execute("echo revoked $(openssl x509 -noout -serial -in ../client.pem) >>../ca.pem")
      print(select(2, connect(as("client", "../"))))]]))
  end)

  it("are not assumed for a key that is not PEM text, which an error would then show", function()
    assert.matches("not shown", run [[
      local tls = as("node", "")
      tls.key = ("secret"):rep(20)
      print(select(2, dqlite.node.new { address = address, dir = "data", tls = tls }))]])
  end)

  it("lead to an app's files after a change of directory", function()
    assert.matches("42\tnumber\n$", run [[
      local app = assert(require "dqlite.app".new { address = address, dir = "data",
        tls = as("node", ""), latency = 0.1 })
      move "elsewhere"
      assert(app:ready(require "spec.support.watchdog".SECONDS))
      local answer = assert(app:pool "shop"):strict():fetchval "SELECT 42"
      local free = app:stats().disk_free_bytes
      app:close(0)
      print(answer, type(free))]])
  end)

  it("survive a rename of the directory in which an app was started", function()
    assert.matches("true\n$", run [[
      move "before"
      local app = assert(require "dqlite.app".new { address = address, dir = "data" })
      assert(app:ready(require "spec.support.watchdog".SECONDS))
      assert(os.rename("../before", "../after"))
      local pool = assert(app:pool "shop"):strict()
      pool:execute "CREATE TABLE t (a)"
      for _ = 1, 30 do pool:execute "INSERT INTO t VALUES (zeroblob(1e6))" end
      app:close(0)
      print(true)]])
  end)
end)
