/* Converts arguments and results (values.h). Runs in the Lua thread. */
#define _DEFAULT_SOURCE /* strerror_r */

#include "node/lua/values.h"

#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>

int dqn_push_os_error(lua_State *L, const char *what, int error)
{
  char text[128]; /* strerror is not safe with threads */
  if (strerror_r(error, text, sizeof text) != 0) *text = '\0';
  lua_pushnil(L);
  lua_pushfstring(L, "%s: %s", what, text);
  return 2;
}

struct dqt_endpoint *dqn_opt_endpoint(lua_State *L, int index)
{
  return lua_isnoneornil(L, index) ? NULL
                                   : luaL_checkudata(L, index, DQT_ENDPOINT);
}

const char *dqn_list_text(lua_State *L, int list, size_t i)
{
  const char *text;
  lua_rawgeti(L, list, (int)i);
  luaL_argcheck(L, lua_type(L, -1) == LUA_TSTRING, list, "strings expected");
  text = lua_tostring(L, -1);
  lua_pop(L, 1);
  return text;
}

int dqn_milliseconds(double seconds)
{
  if (!(seconds > 0)) return 0;
  return seconds < INT_MAX / 1000 ? (int)(seconds * 1000 + 0.999) : INT_MAX;
}

int dqn_push_word(lua_State *L, uint64_t word)
{
  char digits[24];
  snprintf(digits, sizeof digits, "%" PRIu64, word);
  lua_pushstring(L, digits);
  return 1;
}
