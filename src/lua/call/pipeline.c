/* Validates the list of statements passed to `pipeline` or `atomic`.
 * Each entry has the form { sql, params... }. */
#include "lua/module.h"

#include <stdbool.h>

#include "core/value.h"
#include "lua/value/bytes.h"

#define LIST 1
#define TEXTS 2
#define COUNTS 3
#define ENTRY 4

/* Returns the length of the list, or -1 if it has a hole. */
static int list_length(lua_State *L, bool *has_fields)
{
  lua_Number highest = 0;
  int found = 0;
  for (lua_pushnil(L); lua_next(L, LIST); lua_pop(L, 1)) {
    if (lua_type(L, -2) != LUA_TNUMBER) {
      *has_fields = true;
      continue;
    }
    lua_Number key = lua_tonumber(L, -2);
    if (key > highest) highest = key;
    found++;
  }
  return highest == (lua_Number)found ? found : -1;
}

/* Returns the number of parameters in the entry, or -1 if that is not a valid
 * count. The field `n` takes precedence, so that trailing nils can be
 * counted. */
static int param_count(lua_State *L, bool *has_fields)
{
  lua_Number highest = 1, n = -1;
  bool has_n = false;
  for (lua_pushnil(L); lua_next(L, ENTRY); lua_pop(L, 1)) {
    if (lua_type(L, -2) == LUA_TNUMBER) {
      lua_Number key = lua_tonumber(L, -2);
      if (key > highest) highest = key;
    } else if (dql_is_n(L, -2)) {
      has_n = true;
      if (lua_type(L, -1) == LUA_TNUMBER) n = lua_tonumber(L, -1);
    } else {
      *has_fields = true;
    }
  }
  if (!has_n) n = highest - 1;
  if (!(n >= 0 && n <= (lua_Number)DQC_PARAMS_MAX)) return -1;
  return n == (lua_Number)(int)n ? (int)n : -1;
}

/* Stores the SQL and the parameter count of entry i, or false where one is
 * invalid. Returns false if the entry has no SQL. */
static bool read_entry(lua_State *L, int i, bool *has_fields)
{
  lua_settop(L, COUNTS);
  lua_rawgeti(L, LIST, i);
  if (lua_istable(L, ENTRY)) lua_rawgeti(L, ENTRY, 1);
  bool has_text = lua_type(L, -1) == LUA_TSTRING && lua_gettop(L) > ENTRY;
  if (!has_text) lua_pushboolean(L, 0);
  lua_rawseti(L, TEXTS, i);
  if (!has_text) return false;
  int n = param_count(L, has_fields);
  if (n < 0)
    lua_pushboolean(L, 0);
  else
    lua_pushinteger(L, n);
  lua_rawseti(L, COUNTS, i);
  return true;
}

/* read_pipeline(list, texts, counts) -> the length of the list, and whether it
 * has a named field, or an entry one other than `n` | nothing if it has a hole.
 * Stores each entry's SQL in `texts` and its parameter count in
 * `counts`, or false where one is invalid. Stops at the first entry without
 * SQL. */
static int read_pipeline(lua_State *L)
{
  for (int i = LIST; i <= COUNTS; i++) luaL_checktype(L, i, LUA_TTABLE);
  lua_settop(L, COUNTS);
  bool has_fields = false;
  int n = list_length(L, &has_fields);
  if (n < 0) return 0;
  for (int i = 1; i <= n && read_entry(L, i, &has_fields);) i++;
  lua_pushinteger(L, n);
  lua_pushboolean(L, has_fields);
  return 2;
}

void dql_register_pipeline(lua_State *L)
{
  lua_pushcfunction(L, read_pipeline);
  lua_setfield(L, -2, "read_pipeline");
}
