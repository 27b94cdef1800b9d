/* Converts between struct dqc_bytes and Lua strings. */
#ifndef DQL_BYTES_H
#define DQL_BYTES_H

#include <stdbool.h>

#include "core/buf.h"
#include "lua/compat.h"

static inline void dql_push_bytes(lua_State *L, struct dqc_bytes bytes)
{
  lua_pushlstring(L, bytes.len ? (const char *)bytes.ptr : "", bytes.len);
}

/* Returns the bytes of the string at `index`, valid while the string stays on
 * the stack. Raises an error like luaL_checklstring. */
static inline struct dqc_bytes dql_check_bytes(lua_State *L, int index)
{
  struct dqc_bytes bytes;
  bytes.ptr = (const uint8_t *)luaL_checklstring(L, index, &bytes.len);
  return bytes;
}

/* True if the value at `index` is the string "n", the key under which a list
 * with trailing nils stores its length. */
static inline bool dql_is_n(lua_State *L, int index)
{
  return lua_type(L, index) == LUA_TSTRING && lua_rawlen(L, index) == 1 &&
         *lua_tostring(L, index) == 'n';
}

#endif
