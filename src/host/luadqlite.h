/* lua-dqlite for C programs that host Lua. After luadqlite_preload,
 * `require "dqlite"` works in that Lua state without any file on disk, whatever
 * package.path and package.cpath are.
 *
 *     lua_State *L = luaL_newstate();
 *     luaL_openlibs(L);
 *     luadqlite_preload(L);
 *     if (luaL_dostring(L, "local dqlite = require 'dqlite' ...")) ...
 *
 * After `make install`, pkg-config has the flags: lua5.4-dqlite, and
 * lua5.4-dqlite-node for programs that call luadqlite_preload_node. In the build
 * directory, link libluadqlite.a before Lua, and libdqlite after it:
 *
 *     cc app.c -lluadqlite -llua5.4 -lm
 *     cc app.c -lluadqlite -ldqlite -lsqlite3 -luv -ldl -llua5.4 -lm   (with a node)
 *
 * The archive is built for one version of Lua (`make static LUA=lua5.4`) and
 * works with no other, except that LuaJIT and Lua 5.1 can share one. It is
 * compiled without -fexceptions: if your Lua was compiled as C++, add that flag
 * to CFLAGS.
 *
 * Each function below is a lua_CFunction. The two luadqlite_preload functions
 * take no arguments and return no results. They can be called directly: they
 * leave the stack as it was and need no free slot. Like most of Lua's API they
 * may raise an error, if memory runs out or if the archive was built for another
 * version of Lua. A program without a lua_pcall around the call uses one here:
 *
 *     lua_pushcfunction(L, luadqlite_preload);
 *     int status = lua_pcall(L, 0, 0, 0);
 *
 * Memory comes from the allocator of the Lua state and is freed by lua_close.
 * Sockets and nodes are closed by the garbage collector, by lua_close at the
 * latest. Lua states share no data of the library, so several threads can use
 * it at the same time, each with its own state. The client starts no thread,
 * installs no signal handler and never ends the process. A node starts threads,
 * and ignores a SIGPIPE that would end the process: see dqlite.node.
 *
 * The Lua state needs the standard libraries base, package, string, table, math
 * and coroutine. It also needs debug.traceback and debug.getinfo; the rest of
 * debug, and io, are optional. Without io.open, stores in files do not work.
 * `dqlite.run` needs the module luv, which the program must provide (luaopen_luv
 * in package.preload, first required outside of any coroutine). */
#ifndef LUADQLITE_H
#define LUADQLITE_H

#ifdef __cplusplus
extern "C" {
#endif

struct lua_State;

/* Adds the client to package.preload: "dqlite", all "dqlite.*" modules of the
 * rock lua-dqlite, and their C core. A module is loaded only when it is required.
 * Existing entries are replaced, but modules that are already loaded stay. Error
 * messages and tracebacks show file names such as "dqlite/pool/init.lua".
 * "resty.dqlite" is not included: it is for nginx, which hosts Lua itself.
 *
 * In Lua 5.1 and LuaJIT the library `package` must already be open
 * (luaL_openlibs), otherwise this raises an error. Later versions can open it
 * afterwards. */
int luadqlite_preload(struct lua_State *L);

/* Adds the embedded node: "dqlite.node", "dqlite.node.*" and their C part. The
 * node needs the client, so call both functions, in any order. Only programs
 * that call this one need libdqlite. It is missing in archives that were built
 * without <dqlite.h>. */
int luadqlite_preload_node(struct lua_State *L);

/* The C parts alone, for programs that provide the Lua files themselves, in the
 * same version. Use these functions for package.preload["dqlite.core"] and
 * package.preload["dqlite.node_core"]. They leave the module on the stack. */
int luaopen_dqlite_core(struct lua_State *L);
int luaopen_dqlite_node_core(struct lua_State *L);

#ifdef __cplusplus
}
#endif

#endif
