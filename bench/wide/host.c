/* host COUNT CODE: runs Lua code in that many new states, with the static
 * library. */
#include <lauxlib.h>
#include <luadqlite.h>
#include <lualib.h>
#include <stdlib.h>

int main(int argc, char **argv)
{
  if (argc != 3) return 2;
  for (long count = strtol(argv[1], NULL, 10); count > 0; count--) {
    lua_State *L = luaL_newstate();
    luaL_openlibs(L);
    luadqlite_preload(L);
    if (luaL_dostring(L, argv[2])) {
      puts(lua_tostring(L, -1));
      return 1;
    }
    lua_close(L);
  }
  return 0;
}
