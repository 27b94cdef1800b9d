/* host FILE: runs this file in a new Lua state that can only require
 * modules from the archive. With NODE defined, these include the embedded
 * node; with TLS defined, the TLS module. */
#include <stdio.h>

#include <lauxlib.h>
#include <lua.h>
#include <lualib.h>

#include <luadqlite.h>

int main(int argc, char **argv)
{
  lua_State *L = luaL_newstate();
  int failed;
  if (!L || argc != 2) return 2;
  luaL_openlibs(L);
  luadqlite_preload(L);
#ifdef NODE
  luadqlite_preload_node(L);
#endif
#ifdef TLS
  luadqlite_preload_tls(L);
  if (luaL_dostring(L, "require 'dqlite.tls_core'")) return 3;
#endif
  failed = luaL_dofile(L, argv[1]);
  if (failed) fprintf(stderr, "%s\n", lua_tostring(L, -1));
  return luadqlite_close(L, NULL, NULL) || failed;
}
