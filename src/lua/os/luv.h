/* The leading members of some structures of libuv 1.x and of luv 1.30 and
 * later. They are repeated here because the client is built without the
 * headers of either library. */
#ifndef DQL_LUV_H
#define DQL_LUV_H

#include "lua/compat.h"

#pragma GCC visibility push(hidden)

/* uv_loop_t */
struct dql_uv_loop {
  void *data;
  unsigned active_handles;
  void *handle_queue[2];
  unsigned active_requests;
};

/* uv_handle_t. A luv handle is a userdata that contains a pointer to one. luv
 * allocates both the handle and its `data` with malloc. */
struct dql_uv_handle {
  void *data, *loop;
  int type;
  void (*close_cb)(void *handle);
  void *queue[2], *reserved[4], *next_closing;
  unsigned flags;
};

/* Flags of a handle: uv_close was called; the loop has finished closing it. */
enum { DQL_UV_CLOSING = 1, DQL_UV_CLOSED = 2 };

/* luv_CFpcall, through which luv calls every Lua callback. */
typedef int dql_luv_pcall(lua_State *L, int nargs, int nresults, int flags);

/* luv_ctx_t */
struct dql_luv_context {
  struct dql_uv_loop *loop;
  lua_State *L;
  dql_luv_pcall *pcall;
};

/* Returns luv's context if the program has called luv_set_loop, else NULL.
 * Needs two stack slots, and never raises an error. */
struct dql_luv_context *dql_external_luv(lua_State *L);

/* Returns 1 if the value at this positive index is a luv handle. */
int dql_is_luv_handle(lua_State *L, int index);

/* The `pcall` of a Lua state that is being closed. It calls nothing. */
dql_luv_pcall dql_skip_luv_callback;

#pragma GCC visibility pop

#endif
