/* Registers the client's embedded modules in a Lua state (luadqlite.h). */
#include <string.h>

#include "host/embedded.h"
#include "host/luadqlite.h"

static int load(lua_State *L)
{
  return dqh_load(L, dqh_client);
}

/* A searcher that finds nothing, and only adds a line to the error message of
 * `require`. It cannot be in Lua, since no module may have been loaded yet. */
static int name_missing_call(lua_State *L)
{
  const char *name = luaL_checkstring(L, 1);
  if (strcmp(name, "dqlite.app") && strcmp(name, "dqlite.node")) return 0;
  lua_pushfstring(L, "%sthe C program must call luadqlite_preload_node",
                  LUA_VERSION_NUM < 504 ? "\n\t" : "");
  return 1;
}

DQL_EXPORT int luadqlite_preload(lua_State *L)
{
  dqh_preload(L, dqh_client, load, "dqlite.core", luaopen_dqlite_core);
  dqh_add_searcher(L, name_missing_call);
  return 0;
}
