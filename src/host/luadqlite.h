/* lua-dqlite for C programs that host Lua. After luadqlite_preload,
 * `require "dqlite"` works in that Lua state without any file on disk, whatever
 * package.path and package.cpath are.
 *
 *     lua_State *L = luaL_newstate();
 *     luaL_openlibs(L);
 *     luadqlite_preload(L);
 *     if (luaL_dostring(L, "local dqlite = require 'dqlite' ...")) ...
 *
 * After `make install`, pkg-config has the flags: lua5.4-dqlite for the client,
 * lua5.4-dqlite-tls for programs that call luadqlite_preload_tls, and
 * lua5.4-dqlite-node for those that call luadqlite_preload_node. In the build
 * directory, link libluadqlite.a before the libraries that it uses:
 *
 *     cc app.c -lluadqlite -llua5.4 -lm
 *     cc app.c -lluadqlite -lssl -lcrypto -llua5.4 -lm                       (with TLS)
 *     cc app.c -lluadqlite -ldqlite -lsqlite3 -luv -llz4 -ldl -llua5.4 -lm   (with a node)
 *
 * The archive is built for one version of Lua (`make static LUA=lua5.4`) and
 * works with no other, except that LuaJIT and Lua 5.1 can share one. It is
 * compiled without -fexceptions: if your Lua was compiled as C++, add that flag
 * to CFLAGS.
 *
 * The three luadqlite_preload functions are of the type lua_CFunction. They
 * take no arguments and return no results. They can be called directly: they
 * leave the stack as it was and need no free slot. Like most of Lua's API they
 * may raise an error, if memory runs out or if the archive was built for another
 * version of Lua. A program without a lua_pcall around the call uses one here:
 *
 *     lua_pushcfunction(L, luadqlite_preload);
 *     int status = lua_pcall(L, 0, 0, 0);
 *
 * The client's memory comes from the allocator of the Lua state, except for what
 * OpenSSL and luv allocate. Sockets and nodes are closed by the garbage
 * collector, by lua_close at the latest. Several threads can use the library at
 * the same time, each with its own state. The second state that loads a module
 * saves its bytecode in static memory, so that later ones need not compile it.
 *
 * The client starts a thread for each host name that it is resolving. The thread
 * blocks all signals, uses no Lua state, and ends when getaddrinfo returns, which
 * may be after lua_close. All states share the resolved addresses. The client
 * registers handlers with pthread_atfork, but installs no signal handler and
 * never ends the process. A node starts threads, and ignores a SIGPIPE that would
 * end the process: see dqlite.node.
 *
 * The Lua state needs the standard libraries base, package, string, table, math
 * and coroutine. It also needs debug.traceback and debug.getinfo; the rest of
 * debug, io, dofile and loadfile are optional. Without io.open, stores in files
 * and restores do not work. TLS, restores and nodes need os, and dqlite.luasql
 * needs debug.getmetatable. If reading an undefined global raises an error, set
 * io and os to false instead of removing them.
 *
 * A program with a libuv loop passes it to luv before it runs any script:
 *
 *     luv_set_loop(L, loop);
 *     luaL_requiref(L, "luv", luaopen_luv, 0);
 *
 * Calls from coroutines then wait in that loop instead of blocking it. Close
 * such a state with luadqlite_close. */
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
 * "resty.dqlite" is not included: it is for nginx, which hosts Lua itself. It also
 * appends a searcher, which only explains why the node's modules are missing.
 *
 * In Lua 5.1 and LuaJIT the library `package` must already be open
 * (luaL_openlibs), otherwise this raises an error. Later versions can open it
 * afterwards. */
int luadqlite_preload(struct lua_State *L);

/* Adds the embedded node: "dqlite.node", "dqlite.app" and their C part. The
 * node needs the client, so call both functions, in any order. Only programs
 * that call this one need libdqlite. It is missing in archives that were built
 * without <dqlite.h>. */
int luadqlite_preload_node(struct lua_State *L);

/* Adds support for the `tls` option of connections, pools and nodes. Call it in
 * addition to luadqlite_preload, in any order. Only programs that call this one
 * need OpenSSL. It is missing in archives that were built without OpenSSL. */
int luadqlite_preload_tls(struct lua_State *L);

/* Closes a Lua state that uses the program's libuv loop, even with calls in
 * flight. Call it instead of lua_close, in the loop's thread: outside uv_run, in
 * any callback, or in a C function that a script has called. L can be any
 * coroutine of the state. Do not run Lua code in the state afterwards.
 *
 * It returns at once. Lua code that is already running continues until it returns
 * to the program, but no further luv callback is called. The program must keep
 * running the loop, which closes the state's luv handles, waits for its luv
 * requests, calls lua_close, and then passes `data` to `on_closed`, unless that
 * is NULL. Handles of the program and of other states are not affected. If the
 * main coroutine is in uv.run or dqlite.run, the script ends with an error; no
 * other coroutine may be in uv.run.
 *
 * Waiting coroutines are never resumed. Open transactions are rolled back; a
 * write or COMMIT that was already sent may or may not be applied. The locks of
 * running pool:lock functions are released first, for at most 2 seconds; after
 * that, they are left to expire. A node in the state blocks the loop while it
 * stops.
 *
 * The script must first join its luv threads, and remains responsible for its
 * child processes and file descriptors. Its finalizers must not open connections,
 * or start luv handles or requests. A state that has used an asynchronous
 * fs_scandir closes only when the loop has no active requests, including the
 * program's own. Recent versions of luv crash if uv.new_work is used after a
 * state that used it has been closed.
 *
 * Without luv_set_loop, it calls lua_close and `on_closed` before it returns, so
 * the state must not be running Lua code. Such a program does not need libuv.
 *
 * Returns 0 on success. Otherwise it does nothing, and returns -EALREADY if the
 * state is waiting to be closed, -ENOMEM, or -ENOTSUP if libuv is not version 1
 * or luv's structures are not recognized. */
int luadqlite_close(struct lua_State *L, void (*on_closed)(void *data),
                    void *data);

/* The C parts alone, for programs that provide the Lua files themselves, in the
 * same version. Use these functions in package.preload for "dqlite.core",
 * "dqlite.node_core" and "dqlite.tls_core". They leave the module on the stack. */
int luaopen_dqlite_core(struct lua_State *L);
int luaopen_dqlite_node_core(struct lua_State *L);
int luaopen_dqlite_tls_core(struct lua_State *L);

#ifdef __cplusplus
}
#endif

#endif
