/* Copies the options of a connection, or of one call, from Lua into the
 * session: timeouts, limits and the format of results. */
#include <stdbool.h>

#include "lua/call/enqueue.h"
#include "lua/call/lock_wait.h"
#include "lua/message/session.h"
#include "lua/module.h"

static lua_Number number_field(lua_State *L, const char *name)
{
  lua_getfield(L, 2, name);
  lua_Number value = luaL_checknumber(L, -1);
  lua_pop(L, 1);
  return value;
}

static bool flag_field(lua_State *L, const char *name)
{
  lua_getfield(L, 2, name);
  bool value = lua_toboolean(L, -1);
  lua_pop(L, 1);
  return value;
}

/* True if the field `name` of the settings equals `text`. */
static bool is_field(lua_State *L, const char *name, const char *text)
{
  lua_getfield(L, 2, name);
  lua_pushstring(L, text);
  bool same = lua_rawequal(L, -1, -2);
  lua_pop(L, 2);
  return same;
}

static uint8_t int64_field(lua_State *L)
{
  static const char *const policies[] = {"string",     "cdata", "number",
                                         "string-all", "wrap",  NULL};
  lua_getfield(L, 2, "int64");
  int policy = luaL_checkoption(L, -1, NULL, policies);
  lua_pop(L, 1);
  return (uint8_t)policy;
}

/* Copies settings[name] to index `slot` of the session's user value (the table
 * at stack index 3). Returns false if the setting is nil. */
static bool keep_field(lua_State *L, const char *name, int slot)
{
  lua_getfield(L, 2, name);
  bool is_there = !lua_isnil(L, -1);
  lua_rawseti(L, 3, slot);
  return is_there;
}

/* configure(settings): applies a table of settings from
 * dqlite.config.options. */
static int session_configure(lua_State *L)
{
  struct dql_session *s = dql_idle_session(L);
  luaL_checktype(L, 2, LUA_TTABLE);
  lua_settop(L, 2);
  dql_getuservalue(L, 1);
  lua_Number timeout = number_field(L, "timeout");
  lua_Number rows = number_field(L, "max_rows");
  lua_Number bytes = number_field(L, "max_result_bytes");
  lua_getfield(L, 2, "busy_timeout");
  s->options.busy_timeout = lua_tonumber(L, -1);
  lua_pop(L, 1);
  s->conversion.int64 = int64_field(L);
  s->conversion.wrap_blobs = is_field(L, "blobs", "wrap");
  /* A guarded node sends a NULL date as NULL, so its "" is a real value. */
  s->conversion.raw_dates =
      dqc_session_is_guarded(&s->core) || is_field(L, "dates", "raw");
  s->options.timeout = timeout;
  s->options.max_rows = rows;
  s->options.max_bytes =
      bytes < (lua_Number)SIZE_MAX ? (size_t)bytes : SIZE_MAX;
  s->options.row_types = flag_field(L, "row_types");
  s->options.allows_equal_names = flag_field(L, "allows_equal_names");
  s->options.allows_strings = flag_field(L, "allows_strings");
  s->options.is_linearizable = is_field(L, "consistency", "linearizable");
  keep_field(L, "null_by_name", DQL_NULL_BY_NAME);
  keep_field(L, "null_by_position", DQL_NULL_BY_POSITION);
  s->options.has_array_mt = keep_field(L, "array_mt", DQL_ARRAY_MT);
  lua_rawgeti(L, 3, DQL_ARRAY_MT);
  if (!lua_istable(L, -1)) s->options.has_array_mt = false;
  return 0;
}

/* set_max_deadline(deadline): caps the deadline of all later calls; nil
 * removes the cap. */
static int session_set_max_deadline(lua_State *L)
{
  struct dql_session *s = dql_session_of(L);
  s->options.max_deadline = luaL_optnumber(L, 2, 0);
  return 0;
}

/* set_linearizable(on): changes only that option. Unlike `configure`, it does
 * not affect the responses that are still outstanding. */
static int session_set_linearizable(lua_State *L)
{
  dql_session_of(L)->options.is_linearizable = lua_toboolean(L, 2);
  return 0;
}

const luaL_Reg dql_option_methods[] = {
    {"configure", session_configure},
    {"set_max_deadline", session_set_max_deadline},
    {"set_linearizable", session_set_linearizable},
    {"lock_deadline", dql_lock_deadline},
    {"needs_lock_since", dql_needs_lock_since},
    {"set_list_flags", dql_set_list_flags},
    {"cancel_list", dql_cancel_list},
    {NULL, NULL},
};
