/* What the luv backend cannot do through luv's Lua API. */
#include "lua/os/luv.h"

#include <stdlib.h>
#include <string.h>

#include "lua/module.h"

/* Returns the userdata on top of the stack if it has the expected layout of
 * luv's context, else NULL. In Lua 5.1, a coroutine cannot identify the main
 * thread, so that member is checked only when the main thread is running. */
static struct dql_luv_context *to_context(lua_State *L)
{
  struct dql_luv_context *luv = lua_touserdata(L, -1);
  if (!luv || lua_rawlen(L, -1) < sizeof *luv || !luv->loop) return NULL;
#ifdef LUA_RIDX_MAINTHREAD
  lua_rawgeti(L, LUA_REGISTRYINDEX, LUA_RIDX_MAINTHREAD);
  bool matches = luv->L == lua_tothread(L, -1);
#else
  bool matches = !lua_pushthread(L) || luv->L == L;
#endif
  lua_pop(L, 1);
  return matches ? luv : NULL;
}

/* Returns the handle that the userdata in argument 1 points to, or NULL if the
 * userdata is not just a pointer. */
static void *to_handle(lua_State *L)
{
  void **block = lua_touserdata(L, 1);
  return lua_rawlen(L, 1) == sizeof *block ? *block : NULL;
}

/* ---- socket errors ----
 * libuv passes EBADF to a poll handle for any socket error, such as a
 * connection reset, and luv prints it to standard error before calling Lua. */

static dql_uv_poll_cb *luv_callback;

/* Calls luv's callback with status 0, so that luv prints nothing. An error is
 * passed as an empty event mask instead, which libuv itself never reports. */
static void without_error(struct dql_uv_poll *handle, int status, int events)
{
  dql_uv_poll_cb *callback = __atomic_load_n(&luv_callback, __ATOMIC_RELAXED);
  callback(handle, 0, status < 0 ? 0 : events);
}

/* silence_poll_errors(handle): wraps the callback of a luv poll handle so that
 * luv does not print socket errors to stderr. Must be called after each
 * start(), and only with libuv 1.x. */
static int silence_poll_errors(lua_State *L)
{
  luaL_checkudata(L, 1, "uv_poll");
  struct dql_uv_poll *poll = to_handle(L);
  if (!poll || poll->handle.type != DQL_UV_POLL) return 0;
  dql_uv_poll_cb *known = NULL, *callback = poll->callback;
  if (!callback || callback == without_error) return 0;
  /* luv_callback can hold only one original callback. If a second copy of luv
   * is loaded, its handles are left unwrapped and still print errors. */
  if (__atomic_compare_exchange_n(&luv_callback, &known, callback, 0,
                                  __ATOMIC_RELAXED, __ATOMIC_RELAXED) ||
      known == callback)
    poll->callback = without_error;
  return 0;
}

/* ---- lua_close ---- */

/* True if the handle and its data have the layout in luv.h. */
static bool has_known_layout(lua_State *L, const struct dql_uv_handle *handle)
{
  const struct dql_luv_handle *data = handle->data;
  lua_getfield(L, LUA_REGISTRYINDEX, "luv_context");
  const void *context = lua_touserdata(L, -1);
  lua_pop(L, 1);
  return context && data && data->context == context;
}

/* detach_luv_handle(handle, metatable): makes the loop free a closing handle
 * without using luv, the Lua state or this library, which lua_close may
 * unload. A closed handle is freed at once. The new metatable replaces luv's
 * finalizer, and its methods, which crash after that finalizer (1.48). Only
 * for libuv 1.x. A handle with an unknown layout is left to luv. */
static int detach_luv_handle(lua_State *L)
{
  luaL_checktype(L, 2, LUA_TTABLE);
  lua_settop(L, 2);
  luaL_argcheck(L, dql_is_luv_handle(L, 1), 1, "luv handle expected");
  struct dql_uv_handle *handle = to_handle(L);
  if (!handle || !has_known_layout(L, handle)) return 0;
  if (!(handle->flags & DQL_UV_CLOSING)) return 0;
  free(handle->data);
  handle->data = NULL;
  handle->close_cb = free;
  if (handle->flags & DQL_UV_CLOSED) free(handle);
  lua_setmetatable(L, 1);
  return 0;
}

/* The registry's "uv_handle" is the set of the metatables of luv's handles. */
bool dql_is_luv_handle(lua_State *L, int index)
{
  int top = lua_gettop(L);
  bool is_member = false;
  lua_getfield(L, LUA_REGISTRYINDEX, "uv_handle");
  if (lua_istable(L, -1) && lua_isuserdata(L, index) &&
      lua_getmetatable(L, index)) {
    lua_rawget(L, -2);
    is_member = lua_toboolean(L, -1);
  }
  lua_settop(L, top);
  return is_member;
}

int dql_skip_luv_callback(lua_State *L, int nargs, int nresults, int flags)
{
  (void)nresults;
  (void)flags;
  lua_pop(L, nargs + 1);
  return 0;
}

/* ---- a loop that belongs to the program ---- */

/* Scans the registry, since lua_getfield could run out of memory. luv creates
 * "uv_loop.meta" only along with a loop of its own. */
bool dql_external_luv(lua_State *L, struct dql_luv_context **luv)
{
  bool has_context = false, has_own_loop = false;
  *luv = NULL;
  for (lua_pushnil(L); lua_next(L, LUA_REGISTRYINDEX); lua_pop(L, 1)) {
    if (lua_type(L, -2) != LUA_TSTRING) continue;
    const char *key = lua_tostring(L, -2);
    if (strcmp(key, "uv_loop.meta") == 0) has_own_loop = true;
    if (strcmp(key, "luv_context") != 0) continue;
    has_context = true;
    *luv = to_context(L);
  }
  return has_context && !has_own_loop;
}

/* has_external_luv_loop() -> true if the program has called luv_set_loop */
static int has_external_luv_loop(lua_State *L)
{
  struct dql_luv_context *luv;
  lua_pushboolean(L, dql_external_luv(L, &luv));
  return 1;
}

/* A userdata in the registry that counts the luv callbacks in progress. */
struct tracker {
  struct dql_luv_context *luv;
  dql_luv_pcall *pcall; /* the function that tracked_pcall has replaced */
  int depth;
};

static const char TRACKER[] = "dqlite.luv_tracker";

static struct tracker *tracker_of(lua_State *L)
{
  lua_rawgetp(L, LUA_REGISTRYINDEX, TRACKER);
  struct tracker *tracker = lua_touserdata(L, -1);
  lua_pop(L, 1);
  return tracker;
}

static int tracked_pcall(lua_State *L, int nargs, int nresults, int flags)
{
  struct tracker *tracker = tracker_of(L);
  tracker->depth++;
  int rc = tracker->pcall(L, nargs, nresults, flags);
  tracker->depth--;
  return rc;
}

/* The tracker's finalizer. It runs before lua_close unloads this library. */
static int stop_tracking(lua_State *L)
{
  struct tracker *self = lua_touserdata(L, 1);
  if (self->luv->pcall == tracked_pcall) self->luv->pcall = self->pcall;
  return 0;
}

static void start_tracking(lua_State *L)
{
  struct dql_luv_context *luv;
  if (!dql_external_luv(L, &luv) || !luv) return;
  if (!luv->pcall || luv->pcall == dql_skip_luv_callback) return;
  struct tracker *tracker = dql_newuserdata(L, sizeof *tracker, 0);
  *tracker = (struct tracker){luv, luv->pcall, 0};
  lua_newtable(L);
  lua_pushcfunction(L, stop_tracking);
  lua_setfield(L, -2, "__gc");
  lua_setmetatable(L, -2);
  lua_rawsetp(L, LUA_REGISTRYINDEX, TRACKER);
  luv->pcall = tracked_pcall;
}

/* track_luv_callbacks() -> true if the program's loop is in a luv callback.
 * Only callbacks that begin after the first call are noticed. */
static int track_luv_callbacks(lua_State *L)
{
  const struct tracker *tracker = tracker_of(L);
  if (!tracker) start_tracking(L);
  lua_pushboolean(L, tracker && tracker->depth > 0);
  return 1;
}

void dql_register_luv(lua_State *L)
{
  static const luaL_Reg functions[] = {
      {"silence_poll_errors", silence_poll_errors},
      {"detach_luv_handle", detach_luv_handle},
      {"has_external_luv_loop", has_external_luv_loop},
      {"track_luv_callbacks", track_luv_callbacks},
      {NULL, NULL},
  };
  dql_setfuncs(L, functions);
}
