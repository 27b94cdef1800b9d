/* uv_host SCRIPT RUNS: runs a script on this program's libuv loop. When the
 * script calls reload(), its Lua state is closed, even with calls in flight,
 * and the script starts again in a new one, up to RUNS times in all. */
#define _XOPEN_SOURCE 700 /* uv.h */

#include <lauxlib.h>
#include <luadqlite.h>
#include <lualib.h>
#include <luv/luv.h>
#include <stdio.h>
#include <stdlib.h>

static uv_loop_t loop;
static const char *script;
static int runs, closed, failed;

static void start_script(void);

static void on_closed(void *data)
{
  (void)data;
  if (++closed < runs && !failed) start_script();
}

static int reload(lua_State *L)
{
  luadqlite_close(L, on_closed, NULL); /* returns at once */
  return 0;
}

static void start_script(void)
{
  lua_State *L = luaL_newstate();
  luaL_openlibs(L);
  luadqlite_preload(L);
  luadqlite_preload_tls(L);
  luv_set_loop(L, &loop); /* coroutines wait in this loop */
  luaL_requiref(L, "luv", luaopen_luv, 0);
  lua_register(L, "reload", reload);
  failed = luaL_dofile(L, script);
  if (failed) {
    fprintf(stderr, "%s\n", luaL_tolstring(L, -1, NULL));
    luadqlite_close(L, on_closed, NULL);
  }
}

int main(int argc, char **argv)
{
  if (argc != 3) {
    fputs("usage: uv_host SCRIPT RUNS\n", stderr);
    return 2;
  }
  script = argv[1];
  runs = atoi(argv[2]);
  if (uv_loop_init(&loop)) return 1;
  start_script();
  uv_run(&loop, UV_RUN_DEFAULT);
  printf("closed %d Lua states\n", closed);
  return uv_loop_close(&loop) || failed;
}
