/* Converts a single Lua value to a typed protocol value (INTEGER, TEXT,
 * ...). */
#include "lua/value/value.h"

#include <string.h>

#include "lua/value/boxed.h"
#include "lua/value/bytes.h"

const char dql_row_class[] = "dqlite.row";
const char dql_misplaced_row[] =
    "a dqlite.row can be used only as INSERT INTO t ? or SET ?";

/* ---- from Lua, inferring the SQL type ---- */

static enum dql_problem string_value(lua_State *L, int index,
                                     struct dqc_value *value,
                                     const char **text)
{
  size_t len;
  value->type = DQC_TEXT;
  value->as.bytes.ptr = (const uint8_t *)lua_tolstring(L, index, &len);
  value->as.bytes.len = len;
  *text = "a string cannot contain a NUL: use dqlite.blob";
  if (memchr(value->as.bytes.ptr, 0, len)) return DQL_UNSENDABLE;
  *text = "a string cannot be larger than 1,000,000,000 bytes";
  return len > DQC_VALUE_MAX ? DQL_UNSENDABLE : DQL_VALUE_OK;
}

static enum dql_problem other_value(lua_State *L, int index,
                                    struct dqc_value *value, const char **text)
{
  if (lua_islightuserdata(L, index) && !lua_touserdata(L, index)) {
    value->type = DQC_NULL;
    return DQL_VALUE_OK;
  }
  if (dql_boxed_value(L, index, value)) {
    if (value->type == DQC_FLOAT) return dql_check_real(value->as.real, text);
    *text = "a dqlite.list is not a single value: tostring returns its JSON";
    if (value->is_list) return DQL_UNSENDABLE;
    *text = "a blob cannot be larger than 1,000,000,000 bytes";
    return value->type == DQC_BLOB && value->as.bytes.len > DQC_VALUE_MAX
               ? DQL_UNSENDABLE
               : DQL_VALUE_OK;
  }
  if (dql_testclass(L, index, dql_row_class)) {
    *text = dql_misplaced_row;
    return DQL_UNSENDABLE;
  }
  return dql_number_of(L, index, value, text);
}

enum dql_problem dql_value_of(lua_State *L, int index, struct dqc_value *value,
                              const char **text)
{
  memset(value, 0, sizeof *value);
  *text = NULL;
  switch (lua_type(L, index)) {
  case LUA_TNONE:
  case LUA_TNIL: value->type = DQC_NULL; return DQL_VALUE_OK;
  case LUA_TBOOLEAN:
    value->type = DQC_BOOLEAN;
    value->as.integer = lua_toboolean(L, index);
    return DQL_VALUE_OK;
  case LUA_TNUMBER: return dql_number_of(L, index, value, text);
  case LUA_TSTRING: return string_value(L, index, value, text);
  default: return other_value(L, index, value, text);
  }
}

/* ---- from Lua, to an SQL type that the caller specifies ---- */

static bool as_word(lua_State *L, int index, struct dqc_value *value)
{
  if (lua_isboolean(L, index)) {
    value->as.integer = lua_toboolean(L, index);
    return true;
  }
  return dql_to_signed(L, index, &value->as.integer);
}

static bool as_real(lua_State *L, int index, struct dqc_value *value)
{
  if (lua_type(L, index) != LUA_TNUMBER) return false;
  value->as.real = lua_tonumber(L, index);
  return true;
}

static bool as_bytes(lua_State *L, int index, struct dqc_value *value)
{
  if (lua_type(L, index) != LUA_TSTRING) {
    return dql_boxed_value(L, index, value) && value->type == DQC_BLOB;
  }
  value->as.bytes.ptr =
      (const uint8_t *)lua_tolstring(L, index, &value->as.bytes.len);
  return true;
}

enum dql_problem dql_value_as(lua_State *L, int index, uint8_t type,
                              struct dqc_value *value, const char **text)
{
  bool ok = false;
  memset(value, 0, sizeof *value);
  switch (type) {
  case DQC_INTEGER:
  case DQC_UNIXTIME:
  case DQC_BOOLEAN: ok = as_word(L, index, value); break;
  case DQC_FLOAT: ok = as_real(L, index, value); break;
  case DQC_TEXT:
  case DQC_ISO8601:
  case DQC_BLOB: ok = as_bytes(L, index, value); break;
  case DQC_NULL: ok = true; break;
  default: break;
  }
  value->type = type;
  *text = luaL_typename(L, index);
  return ok ? DQL_VALUE_OK : DQL_MISUSE;
}

void dql_push_large_result(lua_State *L, int64_t integer, uint8_t policy)
{
  const int64_t max_exact = INT64_C(1) << 53;
  if (!DQL_INTEGERS && policy == DQL_INT64_WRAP &&
      (integer > max_exact || integer < -max_exact)) {
    dql_push_int64(L, integer);
  } else {
    dql_push_large(L, integer, policy);
  }
}

void dql_register_values(lua_State *L)
{
  lua_pushlightuserdata(L, NULL);
  lua_setfield(L, -2, "null");
  dql_register_numbers(L);
  dql_register_boxed(L);
}
