/* luadqlite_close (luadqlite.h). luv's handles and requests point into their
 * Lua state, so a timer on the program's loop closes the state once they have
 * all ended. luv keeps each of them in the registry until then. */
#include <errno.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>

#include "host/luadqlite.h"
#include "lua/os/luv.h"

#define CHECK_INTERVAL_MS 2

/* These references are weak, so that a program without libuv still links.
 * They are used only if the program has passed a loop to luv. */
#define WEAK __attribute__((weak))
typedef void timer_cb(struct dql_uv_handle *timer);
WEAK unsigned uv_version(void);
WEAK size_t uv_handle_size(int type);
WEAK int uv_timer_init(struct dql_uv_loop *loop, struct dql_uv_handle *timer);
WEAK int uv_timer_start(struct dql_uv_handle *timer, timer_cb *callback,
                        uint64_t timeout_ms, uint64_t repeat_ms);
WEAK void uv_close(struct dql_uv_handle *timer, timer_cb *callback);
WEAK void uv_stop(struct dql_uv_loop *loop);

struct closing {
  lua_State *L;
  void (*on_closed)(void *data);
  void *data;
  struct dql_uv_handle timer; /* extends to the size of uv_timer_t */
};

/* ---- the userdata on top of the stack ---- */

static bool has_class(lua_State *L, const char *name)
{
  if (!lua_getmetatable(L, -1)) return false;
  luaL_getmetatable(L, name);
  bool is_same = lua_rawequal(L, -1, -2);
  lua_pop(L, 2);
  return is_same;
}

/* A request without a callback is synchronous, or ends with its handle. */
static bool is_async_request(lua_State *L)
{
  if (has_class(L, "luv_work_ctx")) return true;
  if (!has_class(L, "uv_req") && !has_class(L, "uv_fs")) return false;
  struct dql_luv_request **request = lua_touserdata(L, -1);
  return *request && (*request)->callback_ref != LUA_NOREF;
}

/* Returns true once the loop no longer refers to the handle. */
static bool close_handle(lua_State *L)
{
  struct dql_uv_handle **handle = lua_touserdata(L, -1);
  if ((*handle)->flags & DQL_UV_CLOSED) return true;
  if ((*handle)->flags & DQL_UV_CLOSING) return false;
  lua_getfield(L, -1, "close");
  lua_pushvalue(L, -2);
  if (lua_pcall(L, 1, 0, 0)) lua_pop(L, 1); /* retried at the next check */
  return false;
}

/* ---- the state ---- */

/* Returns the number of handles and requests that have not ended yet. luv
 * keeps some requests after their end, such as that of fs_scandir, so none
 * counts unless the loop has active requests. */
static int close_handles(lua_State *L, const struct dql_uv_loop *loop)
{
  int pending = 0;
  for (lua_pushnil(L); lua_next(L, LUA_REGISTRYINDEX); lua_pop(L, 1)) {
    if (lua_type(L, -1) != LUA_TUSERDATA) continue;
    if (dql_is_luv_handle(L, lua_gettop(L)))
      pending += !close_handle(L);
    else if (loop->active_requests > 0)
      pending += is_async_request(L);
  }
  return pending;
}

/* Returns true while the locks of running functions are being released. */
static bool release_locks(lua_State *L, bool may_block)
{
  int top = lua_gettop(L);
  bool is_pending = false;
  lua_getfield(L, LUA_REGISTRYINDEX, "_LOADED");
  if (lua_istable(L, -1)) lua_getfield(L, -1, "dqlite.shared.lock_shutdown");
  if (lua_istable(L, -1)) {
    lua_getfield(L, -1, "step");
    lua_pushboolean(L, may_block);
    is_pending = lua_pcall(L, 1, 1, 0) == 0 && lua_toboolean(L, -1);
  }
  lua_settop(L, top);
  return is_pending;
}

static void close_now(lua_State *L, void (*on_closed)(void *), void *data)
{
  lua_close(L);
  if (on_closed) on_closed(data);
}

static void on_timer_closed(struct dql_uv_handle *timer)
{
  struct closing closing = *(struct closing *)timer->data;
  free(timer->data);
  close_now(closing.L, closing.on_closed, closing.data);
}

static void interrupt(lua_State *L, lua_Debug *where)
{
  (void)where;
  luaL_error(L, "the Lua state is being closed");
}

static void on_timer(struct dql_uv_handle *timer)
{
  lua_State *L = ((struct closing *)timer->data)->L;
  lua_Debug frame;
  if (lua_getstack(L, 0, &frame)) { /* the script itself runs the loop */
    lua_sethook(L, interrupt, LUA_MASKCOUNT, 1);
    uv_stop(timer->loop);
    return;
  }
  lua_sethook(L, NULL, 0, 0);
  lua_gc(L, LUA_GCSTOP, 0); /* a finalizer could add to the registry */
  lua_settop(L, 0);
  bool is_releasing = release_locks(L, false);
  if (close_handles(L, timer->loop) == 0 && !is_releasing)
    uv_close(timer, on_timer_closed);
}

DQL_EXPORT int luadqlite_close(lua_State *L, void (*on_closed)(void *),
                               void *data)
{
  if (!lua_checkstack(L, 4)) return -ENOMEM;
  struct dql_luv_context *luv;
  if (!dql_external_luv(L, &luv)) {
    while (release_locks(L, true)) continue;
    close_now(L, on_closed, data);
    return 0;
  }
  if (!luv || !uv_version || uv_version() >> 16 != 1) return -ENOTSUP;
  if (luv->pcall == dql_skip_luv_callback) return -EALREADY;
  struct closing *closing =
      malloc(sizeof *closing + uv_handle_size(DQL_UV_TIMER));
  if (!closing) return -ENOMEM;
  *closing = (struct closing){luv->L, on_closed, data, {.data = closing}};
  luv->pcall = dql_skip_luv_callback;
  uv_timer_init(luv->loop, &closing->timer);
  return uv_timer_start(&closing->timer, on_timer, 0, CHECK_INTERVAL_MS);
}
