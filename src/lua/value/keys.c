/* Classifies the keys of a parameter table as positions, names or the length
 * n. */
#include "lua/value/keys.h"

#include <string.h>

#include "lua/value/bytes.h"

/* The functions below use the key and the value that lua_next has pushed. */

static bool is_position(lua_State *L)
{
  if (lua_type(L, -2) != LUA_TNUMBER) return false;
  lua_Number key = lua_tonumber(L, -2);
  return key >= 1 && key <= INT32_MAX && key == (lua_Number)(int32_t)key;
}

static void add_position(lua_State *L, const struct dql_numbering *numbering,
                         struct dql_keys *keys)
{
  lua_Number key = lua_tonumber(L, -2);
  ++keys->found;
  if (key > keys->highest) keys->highest = key;
  if (!numbering) return;
  if (key > (lua_Number)numbering->count ||
      numbering->name_of[(size_t)key - 1]) {
    keys->surplus = key;
  }
}

static bool is_name(lua_State *L, int names)
{
  lua_pushvalue(L, -2);
  lua_rawget(L, names);
  bool found = !lua_isnil(L, -1);
  lua_pop(L, 1);
  return found;
}

static lua_Number given_count(lua_State *L)
{
  if (lua_type(L, -1) != LUA_TNUMBER) return -2;
  lua_Number n = lua_tonumber(L, -1);
  if (!(n >= 0 && n <= INT32_MAX)) return -2;
  return n == (lua_Number)(int32_t)n ? n : -2;
}

static const char *unknown_key(lua_State *L)
{
  lua_pushfstring(L,
                  "the statement has no parameter named '%s'; for options, "
                  "end the call with dqlite.options { ... }",
                  dql_push_truncated(L, -2));
  return "value";
}

static const char *add_key(lua_State *L, const struct dql_numbering *numbering,
                           int names, struct dql_keys *keys)
{
  if (is_position(L)) {
    add_position(L, numbering, keys);
  } else if (lua_type(L, -2) != LUA_TSTRING) {
    lua_pushliteral(L, "the keys of a table of parameters must be the "
                       "positions 1 to n, or names");
    return "misuse";
  } else if (numbering) {
    if (!is_name(L, names)) return unknown_key(L);
    keys->named = true;
  } else {
    if (!dql_is_n(L, -2)) return unknown_key(L);
    keys->n = given_count(L);
  }
  return NULL;
}

const char *dql_keys_of(lua_State *L, int list,
                        const struct dql_numbering *numbering, int names,
                        struct dql_keys *keys)
{
  memset(keys, 0, sizeof *keys);
  keys->n = -1;
  for (lua_pushnil(L); lua_next(L, list); lua_pop(L, 1)) {
    const char *kind = add_key(L, numbering, names, keys);
    if (kind) return kind;
  }
  return NULL;
}

#define MAX_SEQUENCE 32

int dql_push_sequence(lua_State *L, int list)
{
  int n = 0;
  size_t length = (size_t)lua_rawlen(L, list); /* at least the final n */
  if (length == 0 || length > MAX_SEQUENCE) return 0;
  dql_checkstack(L, MAX_SEQUENCE + LUA_MINSTACK);
  for (lua_pushnil(L); lua_next(L, list); lua_insert(L, -2)) {
    n++;
    if (lua_type(L, -2) != LUA_TNUMBER || lua_tonumber(L, -2) != n) {
      lua_pop(L, n + 1);
      return 0;
    }
  }
  return n;
}
