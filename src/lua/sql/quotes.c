/* Converts between names in double quotes and marked names in backticks. */
#include "lua/sql/quotes.h"

#include <string.h>

#include "core/token.h"
#include "lua/module.h"
#include "lua/value/bytes.h"

static void add_char(void *buffer, char c)
{
  luaL_addchar((luaL_Buffer *)buffer, c);
}

/* Directly after a backtick, the two names would merge. The second is an alias
 * or a type, so it cannot be taken for a string. */
static bool needs_backticks(struct dqc_token token, const uint8_t *begin)
{
  const uint8_t *first = token.bytes.ptr;
  return token.kind == DQC_TOKEN_QUOTED && *first == '"' &&
         (first == begin || first[-1] != '`');
}

static void push_with_backticks(lua_State *L, struct dqc_bytes text)
{
  const uint8_t *copied = text.ptr, *end = text.ptr + text.len;
  luaL_Buffer out;
  luaL_buffinit(L, &out);
  for (const uint8_t *at = text.ptr; at < end;) {
    struct dqc_token token =
        dqc_token_first((struct dqc_bytes){at, (size_t)(end - at)});
    at += token.bytes.len;
    if (!needs_backticks(token, text.ptr)) continue;
    luaL_addlstring(&out, (const char *)copied,
                    (size_t)(token.bytes.ptr - copied));
    dqc_token_requote(token, '`', add_char, &out);
    luaL_addstring(&out, DQC_QUOTE_MARK);
    copied = at;
  }
  luaL_addlstring(&out, (const char *)copied, (size_t)(end - copied));
  luaL_pushresult(&out);
}

void dql_use_backticks(lua_State *L)
{
  struct dqc_bytes text = dql_check_bytes(L, -1);
  if (!memchr(text.ptr, '"', text.len)) return;
  push_with_backticks(L, text);
  lua_replace(L, -2);
}

void dql_push_as_written(lua_State *L, struct dqc_bytes name)
{
  luaL_Buffer out;
  luaL_buffinit(L, &out);
  dqc_token_unmark_all(name, add_char, &out);
  luaL_pushresult(&out);
}

/* with_backticks(sql) -> the result of dql_use_backticks */
static int with_backticks(lua_State *L)
{
  lua_settop(L, 1);
  dql_use_backticks(L);
  return 1;
}

void dql_register_quotes(lua_State *L)
{
  lua_pushcfunction(L, with_backticks);
  lua_setfield(L, -2, "with_backticks");
}
