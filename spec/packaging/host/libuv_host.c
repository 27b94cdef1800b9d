/* libuv_host SCRIPT...: runs each script, given as text, in a Lua state of its
 * own, all on one libuv loop. See libuv_spec.lua. Fails unless every state was
 * closed, and the host's own timer is the only handle left. */
#define _XOPEN_SOURCE 700 /* uv.h */

#include <lauxlib.h>
#include <lualib.h>
#include <stdio.h>
#include <stdlib.h>
#include <uv.h>

#include "host/luadqlite.h"

/* Debian has no luv.h for LuaJIT. */
void luv_set_loop(lua_State *L, uv_loop_t *loop);
int luaopen_luv(lua_State *L);

#define MAX_STATES 64

static uv_loop_t loop;
static lua_State *states[MAX_STATES]; /* NULL once it is being closed */
static int open_states;

static void on_closed(void *data)
{
  --*(int *)data;
}

/* shutdown() -> the result of luadqlite_close */
static int shut_down(lua_State *L)
{
  states[lua_tointeger(L, lua_upvalueindex(1))] = NULL;
  lua_pushinteger(L, luadqlite_close(L, on_closed, &open_states));
  return 1;
}

/* open_states() -> their number */
static int count_open_states(lua_State *L)
{
  lua_pushinteger(L, open_states);
  return 1;
}

/* If the code returns true, its state is closed with plain lua_close, and if
 * it returns a string, with luadqlite_close. */
static void run(int i, const char *code)
{
  lua_State *L = states[i];
  lua_settop(L, 0);
  if (luaL_dostring(L, code)) {
    lua_setglobal(L, "failure");
    if (!luaL_dostring(L, "print(failure)")) exit(1);
    puts("interrupted");
  } else if (lua_type(L, 1) == LUA_TSTRING) {
    states[i] = NULL;
    luadqlite_close(L, on_closed, &open_states);
  } else if (lua_toboolean(L, 1)) {
    lua_close(L);
    states[i] = NULL;
    open_states--;
  }
}

static void open_state(int i)
{
  lua_State *L = states[i] = luaL_newstate();
  luaL_openlibs(L);
  luadqlite_preload(L);
  luadqlite_preload_node(L);
  luadqlite_preload_tls(L);
  luv_set_loop(L, &loop);
  lua_register(L, "open_luv", luaopen_luv);
  lua_register(L, "open_states", count_open_states);
  lua_pushinteger(L, i);
  lua_pushcclosure(L, shut_down, 1);
  lua_setglobal(L, "shutdown");
  run(i, "package.preload.luv = open_luv");
}

static void on_tick(uv_timer_t *timer)
{
  for (int i = 0; i < MAX_STATES; i++) {
    if (states[i]) run(i, "return on_tick and on_tick()");
  }
  if (open_states == 0) uv_close((uv_handle_t *)timer, NULL);
}

int main(int argc, char **argv)
{
  uv_timer_t timer;
  if (argc > MAX_STATES || uv_loop_init(&loop)) return 2;
  open_states = argc - 1;
  uv_timer_init(&loop, &timer);
  for (int i = 1; i < argc; i++) {
    open_state(i);
    run(i, argv[i]);
  }
  uv_timer_start(&timer, on_tick, 1, 1);
  uv_run(&loop, UV_RUN_DEFAULT);
  return open_states != 0 || uv_loop_close(&loop) != 0;
}
