-- The node does not rely on glibc where musl behaves differently.
local preload = require "spec.support.preload"

-- The tail call keeps the meaning of RTLD_NEXT, which depends on the caller.
local GLOBAL_LOOKUP = [[
#include <dlfcn.h>
#if __GLIBC_MINOR__ >= 34
static void *program;
__attribute__((constructor)) static void find(void) { program = dlopen(0, RTLD_NOW); }
void *dlsym(void *library, const char *name)
{
  __typeof__(&dlsym) real = dlvsym(RTLD_NEXT, "dlsym", "GLIBC_2.34");
  return real(library == RTLD_DEFAULT ? program : library, name);
}
#elif defined __GLIBC__
#error needs glibc 2.34
#endif]]

local SMALL_STACKS = [[
#include <pthread.h>
__attribute__((constructor)) static void shrink(void)
{
  pthread_attr_t attributes;
  pthread_attr_init(&attributes);
  pthread_attr_setstacksize(&attributes, 128 << 10);
  pthread_setattr_default_np(&attributes);
}]]

local START = [[
local dir = ...
local node = assert(require "dqlite.node".new { address = "@" .. dir:sub(-40), dir = dir,
  snapshot = { threshold = 8, trailing = 8 } })
local function start()
  assert(node:start())
  return assert(require "dqlite".connect(node.address, require "spec.support.patient" {}))
end
local conn = start()
assert(conn:script "CREATE TABLE t (a); INSERT INTO t VALUES (2)")
]]

describe("a node with musl's behavior", function()
  it("restarts from a compressed snapshot", function()
    local output = preload(GLOBAL_LOOKUP, START .. [[
      repeat
        assert(conn:execute "UPDATE t SET a = a + 1")
      until require "dqlite.node.files".list(dir).snapshots[2]
      assert(node:stop())
      print(start():fetchval "SELECT count(*) FROM t")]])
    if output:find "needs glibc" then pending "replacing dlsym needs glibc 2.34" end
    assert.equal("1\n", output)
  end)

  for title, variables in pairs { ["by default"] = "", unguarded = "DQLITE_GUARD=0" } do
    it("runs a deeply nested condition " .. title, function()
      assert.equal("1\n1\n", preload(SMALL_STACKS, START .. [[
        for i = 1, 2 do
          print(conn:fetchval("SELECT count(*) FROM t WHERE a < " .. i .. (" + a"):rep(990)))
          -- A long statement moves the loop to another thread.
          assert(conn:fetchval("WITH RECURSIVE n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n"
            .. " LIMIT 500000) SELECT max(i) FROM n"))
        end]], variables))
    end)
  end
end)
