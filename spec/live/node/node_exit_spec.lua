-- A program that runs a node can end in any way.
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local tls = require "spec.support.tls"
local watchdog = require "spec.support.watchdog"

local LUA = rawget(_G, "jit") and "luajit" or "lua" .. _VERSION:match "%d.%d"

-- Closes its state in an exit handler, or in a destructor.
local HOST = [[
#include <lauxlib.h>
#include <lualib.h>
#include <stdlib.h>
static lua_State *L;
static void close_state(void) { if (L) lua_close(L); L = NULL; }
__attribute__((destructor)) static void at_last(void) { close_state(); }
int main(int n, char **words)
{
  L = luaL_newstate();
  luaL_openlibs(L);
  if (*words[n - 1] == 'a') atexit(close_state);
  return luaL_dofile(L, "program.lua");
}]]

-- Lets each new thread finish a short task before its creator continues.
local SLOW_CREATOR = [[
#define _GNU_SOURCE
#include <dlfcn.h>
int usleep(unsigned);
int pthread_create(void *thread, void *attributes, void *run, void *data)
{
  int (*create)(void *, void *, void *, void *) = dlsym(RTLD_NEXT, "pthread_create");
  int rc = create(thread, attributes, run, data);
  usleep(50000);
  return rc;
}]]

local START = [[
local function start(dir)
  local node = assert(require "dqlite.node".new { address = "127.0.0.1:0", dir = dir })
  assert(node:start())
  local patient = { timeout = 3600, connect_timeout = 3600 }
  assert(assert(require "dqlite".connect(node.address, patient)):execute "CREATE TABLE t (a)")
  return node
end
]]

local FORKS = [[
local fork = require "spec.support.fork"
local parent, pid = start(... .. "/parent"), fork.fork()
if pid == 0 then
  -- one of them gets the stack of the parent's thread
  A, B, C = start(... .. "/a"), start(... .. "/b"), start(... .. "/c")
  os.exit(3)
end
print(fork.wait(pid), parent:stop())]]

local STOPS_WITH_TLS = [[
local dir, address, ca, cert, key = ...
local tls = { ca = ca, cert = cert, key = key, server_name = "node.test" }
local node = assert(require "dqlite.node".new { address = address, dir = dir, tls = tls })
local READER = [=[
  local conn = assert(require "dqlite".connect(%q, require "spec.support.patient" {
    tls = { ca = %q, cert = %q, key = %q, server_name = "node.test" } }))
  assert(conn:fetchval "SELECT zeroblob(8e6)")
  print "reading"
  io.stdout:flush()
  while conn:fetchval "SELECT zeroblob(8e6)" do end]=]
local subprocess = require "spec.support.subprocess"
for round = 1, 8 do
  assert(node:start())
  local reader = io.popen(subprocess.lua_command("-e", READER:format(address, ca, cert, key)))
  assert(reader:read() == "reading")
  require "dqlite".sleep(round / 100)
  assert(node:stop())
  reader:close()
end
print "stopped"]]

describe("a program with a node", function()
  local place
  before_each(function() place = scratch.new() end)
  after_each(function()
    place:close()
  end)

  local function run(prefix, text, ...)
    local path = place:fresh "program"
    scratch.write(path, text)
    return subprocess.output_of(("%s timeout -s KILL %g %s 2>&1"):format(prefix, watchdog.SECONDS,
      subprocess.lua_command(path, ...)))
  end

  for _, way in ipairs { "atexit", "destructor" } do
    it("ends if it closes Lua in its " .. way, function()
      scratch.write(place.path .. "/host.c", HOST)
      scratch.write(place.path .. "/program.lua", ("package.path, package.cpath = %q, %q\n"):format(
        package.path, package.cpath) .. START .. ("A, B = start %q, start %q"):format(
        place:fresh "a", place:fresh "b"))
      assert.equal("0\n", scratch.run(place.path, ("cc -o host host.c $(pkg-config --cflags --libs"
        .. " %s) 2>&1; timeout -s KILL %g ./host %s 2>&1; echo $?"):format(LUA, watchdog.SECONDS,
        way)))
    end)
  end

  it("ends in a forked child that has started a node of its own", function()
    assert.equal("3\ttrue\n", run("", START .. FORKS, place.path))
  end)

  it("can stop it in the middle of an encrypted answer", function()
    local made = tls.certificates(place.path)
    made:authority "ca"
    made:issue("node", "ca", "node.test")
    assert.equal("stopped\n", run("MALLOC_PERTURB_=164", STOPS_WITH_TLS, place:fresh "data",
      "127.0.0.1:" .. ports.free(), made:path "ca", made:path "node", made:key_path "node"))
  end)

  it("can stop it if the last segment is closed at once", function()
    scratch.write(place.path .. "/slow.c", SLOW_CREATOR)
    assert.equal("", scratch.run(place.path, "cc -shared -fPIC -o slow.so slow.c 2>&1"))
    local env = 'MALLOC_PERTURB_=164 LD_PRELOAD="$LD_PRELOAD %s/slow.so"'
    local text = START .. 'local node = start(...) require "dqlite".sleep(0.5) print(node:stop())'
    for _ = 1, 3 do -- the race does not occur every time
      assert.equal("true\n", run(env:format(place.path), text, place:fresh "data"))
    end
  end)

  it("runs statements with a stack of 1 MB", function()
    assert.equal("1\n", run("ulimit -s 1024;", START .. "print(start(...).id)", place:fresh "data"))
  end)
end)
