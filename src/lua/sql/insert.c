/* Lua binding for the parser of INSERT statements (core/insert.h). */
#include "lua/module.h"

#include "core/insert.h"
#include "lua/value/bytes.h"

/* Sets a field to an SQL identifier, removing its quotes and unescaping
 * doubled quotes. */
static void set_name(lua_State *L, const char *field, struct dqc_bytes name)
{
  luaL_Buffer buffer;
  size_t i = 0, end = name.len;
  uint8_t quote = name.len ? name.ptr[0] : 0;
  if (name.len == 0) return;
  if (quote == '[') quote = ']';
  if (quote == '"' || quote == '`' || quote == ']' || quote == '\'') {
    i++;
    end--;
  } else {
    quote = 0;
  }
  luaL_buffinit(L, &buffer);
  for (; i < end; i++) {
    luaL_addchar(&buffer, (char)name.ptr[i]);
    if (quote && name.ptr[i] == quote) i++;
  }
  luaL_pushresult(&buffer);
  lua_setfield(L, -2, field);
}

/* scan_insert(sql) -> a table with the names `table` and `schema` and the
 * flags `updates` and `replaces`. If all inserted values are plain parameters,
 * it also has `params` (their number), `head` (the SQL up to VALUES) and
 * `tail` (the SQL from ON CONFLICT on). */
static int scan_insert(lua_State *L)
{
  struct dqc_insert found;
  struct dqc_bytes text = dql_check_bytes(L, 1);
  dqc_insert_scan(&found, text);
  lua_newtable(L);
  set_name(L, "table", found.table);
  set_name(L, "schema", found.schema);
  dql_setflag(L, "updates", found.updates);
  dql_setflag(L, "replaces", found.replaces);
  if (found.params == 0) return 1;
  if (found.tail == 0) found.tail = text.len;
  lua_pushlstring(L, (const char *)text.ptr, found.head);
  lua_setfield(L, -2, "head");
  lua_pushlstring(L, (const char *)text.ptr + found.tail,
                  text.len - found.tail);
  lua_setfield(L, -2, "tail");
  lua_pushinteger(L, (lua_Integer)found.params);
  lua_setfield(L, -2, "params");
  return 1;
}

void dql_register_insert(lua_State *L)
{
  lua_pushcfunction(L, scan_insert);
  lua_setfield(L, -2, "scan_insert");
}
