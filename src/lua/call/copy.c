/* Copies the tables among a call's arguments. The application may change its
 * own while the call waits, and a retry reads the arguments again. The values
 * in them are immutable. Also copies results for dqlite.util.result_copy. */
#include "lua/module.h"

#include "lua/call/want.h"
#include "lua/value/keys.h"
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

/* new_table(keys) -> an empty table with room for that many keys, which spares
 * it from growing several times */
static int new_table(lua_State *L)
{
  lua_Integer keys = luaL_checkinteger(L, 1);
  lua_createtable(L, 0, keys > 0 && keys < MAX_PREALLOCATED ? (int)keys : 0);
  return 1;
}

static int copy_from(lua_State *L, int statement)
{
  int n = lua_gettop(L);
  for (int i = statement + 1; i <= n; i++) {
    if (!lua_istable(L, i)) continue;
    push_copy(L, i);
    lua_replace(L, i);
  }
  return n - statement + 1;
}

/* copy_arguments(statement, ...) -> the same values, with copies in place of
 * the tables among the arguments */
static int copy_arguments(lua_State *L)
{
  return copy_from(L, 1);
}

/* keep_arguments(want, statement, ...) -> statement, ...
 * Like copy_arguments, for a call that C has begun and that returned `want`.
 * If the statement was encoded, its parameters are valid, and a sequence of
 * them is returned as separate values, which spares a table. */
static int keep_arguments(lua_State *L)
{
  luaL_checkany(L, 1);
  lua_Integer want = lua_tointeger(L, 1);
  bool is_encoded = want <= DQL_WANT_WRITE;
  if (is_encoded && lua_gettop(L) == 3 && lua_istable(L, 3)) {
    lua_pushvalue(L, 2);
    int n = dql_push_sequence(L, 3);
    if (n > 0) return n + 1;
    lua_pop(L, 1);
  }
  return copy_from(L, 2);
}

/* ---- results ---- */

/* Returns the length of the list at `index`. */
static int check_length(lua_State *L, int index)
{
  luaL_checktype(L, index, LUA_TTABLE);
  return (int)lua_rawlen(L, index);
}

static void push_by_position(lua_State *L, int from, int length)
{
  lua_createtable(L, length, 0);
  for (int i = 1; i <= length; i++) {
    lua_rawgeti(L, from, i);
    lua_rawseti(L, -2, i);
  }
}

/* Replaces the second argument, a list, with its items, and counts them. */
static int spread_names(lua_State *L)
{
  int count = check_length(L, 2);
  lua_settop(L, 2);
  dql_checkstack(L, count + LUA_MINSTACK);
  for (int i = 1; i <= count; i++) lua_rawgeti(L, 2, i);
  lua_remove(L, 2);
  return count;
}

/* Needs the `count` names that spread_names has left on the stack. */
static void push_by_name(lua_State *L, int from, int count)
{
  lua_createtable(L, 0, count);
  for (int name = 2; name <= count + 1; name++) {
    lua_pushvalue(L, name);
    lua_pushvalue(L, name);
    lua_rawget(L, from);
    lua_rawset(L, -3);
  }
}

/* copy_list(list) -> a copy with the same metatable */
static int copy_list(lua_State *L)
{
  push_by_position(L, 1, check_length(L, 1));
  if (lua_getmetatable(L, 1)) lua_setmetatable(L, -2);
  return 1;
}

/* copy_row(row, names) -> a table with these fields of the row */
static int copy_row(lua_State *L)
{
  luaL_checktype(L, 1, LUA_TTABLE);
  push_by_name(L, 1, spread_names(L));
  return 1;
}

/* copy_rows(rows [, names]) -> like copy_list, but also copies each row: by
 * position if there are no names */
static int copy_rows(lua_State *L)
{
  int length = check_length(L, 1);
  int names = lua_gettop(L) > 1 ? spread_names(L) : 0;
  int list = names + 2, row = list + 1, width = 0;
  lua_createtable(L, length, 0);
  for (int i = 1; i <= length; i++) {
    lua_rawgeti(L, 1, i);
    if (!lua_istable(L, row)) return luaL_argerror(L, 1, "rows expected");
    if (names) {
      push_by_name(L, row, names);
    } else {
      if (i == 1) width = (int)lua_rawlen(L, row); /* the same for all */
      push_by_position(L, row, width);
    }
    lua_rawseti(L, list, i);
    lua_settop(L, list);
  }
  if (lua_getmetatable(L, 1)) lua_setmetatable(L, list);
  return 1;
}

void dql_register_copy(lua_State *L)
{
  static const luaL_Reg functions[] = {
      {"copy", copy},           {"copy_arguments", copy_arguments},
      {"copy_list", copy_list}, {"copy_row", copy_row},
      {"copy_rows", copy_rows}, {"keep_arguments", keep_arguments},
      {"new_table", new_table}, {NULL, NULL}};
  dql_setfuncs(L, functions);
}
