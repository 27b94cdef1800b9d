/* Copies the tables among a call's arguments. The application may change its
 * own while the call waits, and a retry reads the arguments again. The values
 * in them are immutable. */
#include "lua/module.h"

#include "lua/value/params.h"

/* A sparse table can report any length. */
#define MAX_PREALLOCATED 1024

/* Calls no metamethods. Only the result of dqlite.options keeps its
 * metatable. */
static void push_copy(lua_State *L, int index)
{
  size_t length = (size_t)lua_rawlen(L, index);
  lua_createtable(L, length < MAX_PREALLOCATED ? (int)length : 0, 0);
  for (lua_pushnil(L); lua_next(L, index);) {
    lua_pushvalue(L, -2);
    lua_insert(L, -2);
    lua_rawset(L, -4);
  }
  if (dql_is_options(L, index) && lua_getmetatable(L, index))
    lua_setmetatable(L, -2);
}

/* copy(value) -> a copy of a table, or any other value itself */
static int copy(lua_State *L)
{
  lua_settop(L, 1);
  if (lua_istable(L, 1)) push_copy(L, 1);
  return 1;
}

/* copy_arguments(statement, ...) -> the same values, with copies in place of
 * the tables among the arguments */
static int copy_arguments(lua_State *L)
{
  int n = lua_gettop(L);
  for (int i = 2; i <= n; i++) {
    if (!lua_istable(L, i)) continue;
    push_copy(L, i);
    lua_replace(L, i);
  }
  return n;
}

void dql_register_copy(lua_State *L)
{
  static const luaL_Reg functions[] = {
      {"copy", copy}, {"copy_arguments", copy_arguments}, {NULL, NULL}};
  dql_setfuncs(L, functions);
}
