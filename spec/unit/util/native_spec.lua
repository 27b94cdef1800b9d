local native = require "dqlite.util.native"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local THIS_LUA = rawget(_G, "jit") and "LuaJIT" or _VERSION

local function read(path)
  local file = assert(io.open(path))
  local text = file:read "*a"
  file:close()
  return text
end

local function write(path, text)
  local file = assert(io.open(path, "w"))
  file:write(text)
  file:close()
end

-- Returns the result of `require(entry)` with this table in place of a C module.
local function refusal(entry, name, module)
  return subprocess.run(([[
    package.preload[%q] = function() return %s end
    print(select(2, pcall(require, %q)))]]):format(name, module, entry))
end

-- Runs a program with the C modules of that directory. Under valgrind, the interpreter has
-- dqlite.core built in (spec/faults/oom/host.c).
local function run_with(dir, program)
  return (subprocess.run(("package.cpath, package.preload['dqlite.core'] = %q, nil; %s"):format(
    dir .. "/?.so", program)))
end

-- Returns the result of `require(entry)` with the C modules of that directory.
local function refusal_in(dir, entry)
  return run_with(dir, ("print(select(2, pcall(require, %q)))"):format(entry))
end

local ENTRIES = { "dqlite", "dqlite.wire", "dqlite.session", "dqlite.node", "resty.dqlite" }

describe("C modules", function()
  local dir

  before_each(function()
    dir = scratch.new()
    os.execute("mkdir " .. dir.path .. "/dqlite")
  end)

  after_each(function()
    dir:close()
  end)

  it("of another version lead to an error that names both versions", function()
    for _, entry in ipairs(ENTRIES) do
      local text = refusal(entry, "dqlite.core", '{ _VERSION = "0.0.9" }')
      assert.match("^dqlite: the Lua files are version " .. native.VERSION
        .. ", but the C module dqlite%.core is version 0%.0%.9", text, nil, entry)
    end
  end)

  it("without a version lead to an error", function()
    assert.match("dqlite%.core is version unknown", refusal("dqlite", "dqlite.core", "{}"))
    assert.match("dqlite%.core is version unknown", refusal("dqlite", "dqlite.core", "true"))
  end)

  it("of the node are checked, too", function()
    assert.match("dqlite%.node_core is version 9%.9%.9",
      refusal("dqlite.node", "dqlite.node_core", '{ _VERSION = "9.9.9" }'))
  end)

  it("of the node are loaded when dqlite.node is first used #node", function()
    assert.match("^false%s+true%s*$", subprocess.run [[
      local dqlite = require "dqlite"
      print(package.loaded["dqlite.node_core"] ~= nil)
      print(dqlite.node and package.loaded["dqlite.node_core"] ~= nil)]])
  end)

  it("that are missing lead to an error that says how to install them", function()
    for _, entry in ipairs(ENTRIES) do
      local text = refusal_in(dir.path, entry)
      assert.match("^dqlite: the C module dqlite%.core is not installed for " .. THIS_LUA
        .. " %(in the source directory, run `make install LUA=", text, nil, entry)
      assert.match(dir.path .. "/dqlite/core.so", text, 1, true)
    end
  end)

  it("of the node that are missing lead to an error that names the rock and its needs", function()
    local text = subprocess.run [[
      require "dqlite"
      package.cpath = ""
      print(select(2, pcall(require, "dqlite.node")))]]
    assert.match("dqlite%.node_core is not installed", text)
    assert.match(" make rocks/lua-dqlite-node-scm-1.rockspec", text, 1, true)
    assert.match("libdqlite-dev", text, 1, true)
  end)

  it("of TLS that are missing lead to an error at the call that needs them", function()
    local text = subprocess.run [=[
      local dqlite = require "dqlite"
      package.cpath = ""
      print(select(2, pcall(dqlite.connect, "db:1", { tls = true })))]=]
    assert.match("option 'tls': .*dqlite%.tls_core is not installed", text)
    assert.match(" make rocks/lua-dqlite-tls-scm-1.rockspec", text, 1, true)
    assert.match("libssl-dev", text, 1, true)
  end)

  it("that cannot find Lua's API lead to an error that says how to export it", function()
    for reason, is_hidden in pairs {
      ["core.so: undefined symbol: lua_gettop"] = true, -- glibc
      ["Error relocating core.so: luaL_error: symbol not found"] = true, -- musl
      ["core.so: undefined symbol: statx"] = false,
      ["lua_modules/core.so: file too short"] = false,
    } do
      local text = refusal("dqlite", "dqlite.core", ("error(%q, 0)"):format(reason))
      assert.equal(is_hidden, text:find "does not export Lua's API" ~= nil, text)
    end
  end)

  -- Those for other versions that are built in the same directory. Lua 5.1 and LuaJIT share theirs.
  local build, this = package.cpath:match "([^;]*)/([^/;]+)/%?%.so"
  for _, other in ipairs { "lua5.5", "lua5.4", "lua5.3", "lua5.2", "luajit" } do
    local place = build .. "/" .. other
    local module = io.open(place .. "/dqlite/tls_core.so")
    if module then module:close() end
    if module and other ~= this:gsub("lua5.1", "luajit") then
      it("for " .. other .. " are refused #node #tls", function()
        for _, name in ipairs { "dqlite.core", "dqlite.node_core", "dqlite.tls_core" } do
          local text = run_with(place,
            ("print(pcall(require 'dqlite.util.native'.load, %q))"):format(name))
          assert.match(name .. " cannot be loaded into " .. THIS_LUA
            .. "; was it built for another Lua?", text, 1, true)
        end
      end)
    end
  end

  it("that cannot be loaded lead to an error with the reason", function()
    write(dir.path .. "/dqlite/core.so", "no library")
    for _, entry in ipairs(ENTRIES) do
      local text = refusal_in(dir.path, entry)
      assert.match("^dqlite: the C module dqlite%.core cannot be loaded into " .. THIS_LUA, text,
        nil, entry)
      assert.match("core.so: ", text, 1, true)
    end
  end)

  it("that cannot be loaded for lack of memory are not blamed on the installation", function()
    local text = subprocess.run [[
      package.preload["dqlite.core"] = function() error("not enough memory", 0) end
      print(select(2, pcall(require, "dqlite")))]]
    assert.match("^not enough memory", text)
  end)

  it("without libdqlite lead to an error that names the package", function()
    local text = subprocess.run [[
      require "dqlite"
      package.preload["dqlite.node_core"] = function()
        error "libdqlite.so.0: cannot open shared object file: No such file or directory"
      end
      print(select(2, pcall(require, "dqlite.node")))]]
    assert.match("^dqlite: libdqlite, which dqlite%.node_core needs, was not found", text)
    assert.match("Debian: libdqlite0", text, 1, true)
  end)
end)

describe("a Lua module that is not installed", function()
  local function failure_of(code)
    return subprocess.run(([[
      local dqlite = require "dqlite"
      package.path, package.cpath = "/none/?.lua", "/none/?.so"
      print(select(2, pcall(function() return %s end)))]]):format(code))
  end

  for code, rock in pairs {
    ['require "dqlite.app"'] = "lua-dqlite-node",
    ['require "dqlite.node"'] = "lua-dqlite-node",
    ['require "dqlite.command"'] = "luadqlite",
    ["dqlite.node"] = "lua-dqlite-node",
  } do
    it("names its rock in " .. code, function()
      local text = failure_of(code)
      assert.match("'\n\tno rock or package '" .. rock .. "' (", text, 1, true)
      assert.match(" make rocks/" .. rock .. "-scm-1.rockspec", text, 1, true)
      assert.match("as root, or the latter with --local", text, 1, true)
    end)
  end

  it("names no rock if no rock has it", function()
    assert.match("none/dqlite.so'%s*$", failure_of 'require "dqlite.node.other"')
  end)
end)

describe("the version", function()
  it("is the same for the C module, the library and its facades", function()
    assert.equal(native.VERSION, read "src/lua/version.h":match '#define DQL_VERSION "(.-)"')
    for _, name in ipairs { "dqlite", "dqlite.core", "resty.dqlite" } do
      assert.equal(native.VERSION, require(name)._VERSION, name)
    end
  end)

  it("is the same for the C modules of the other rocks #node #tls", function()
    assert.equal(native.VERSION, require "dqlite.node_core"._VERSION)
    assert.equal(native.VERSION, require "dqlite.tls_core"._VERSION)
  end)

  it("is the last released one in the changelog", function()
    assert.equal(native.VERSION, read "CHANGELOG.md":match "\n## (%S+) %- %d")
  end)
end)
