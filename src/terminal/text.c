/* The loops over the values and bytes that the command prints. In Lua, they take
 * ten times as long as fetching the rows. */
#define _XOPEN_SOURCE 700

#include <inttypes.h>
#include <math.h>
#include <stdlib.h>

#include "core/decimal.h"
#include "terminal/terminal.h"

/* ---- numbers ---- */

/* Before Lua 5.3, a whole number up to 2^53 counts as an integer. */
static bool to_integer(lua_State *L, int index, int64_t *integer)
{
#if DQL_INTEGERS
  if (!lua_isinteger(L, index)) return false;
  *integer = lua_tointeger(L, index);
  return true;
#else
  double number = lua_tonumber(L, index);
  if (!(fabs(number) <= 9007199254740992.0)) return false;
  *integer = (int64_t)number;
  return (double)*integer == number;
#endif
}

/* Writes a number so that it reads back exactly, and returns true if it is an
 * integer. Infinity becomes 9e999, which SQLite accepts. */
static bool format_number(lua_State *L, int index, dqc_decimal_text text)
{
  const size_t size = sizeof(dqc_decimal_text);
  int64_t integer;
  if (to_integer(L, index, &integer))
    return snprintf(text, size, "%" PRId64, integer) > 0;
  double real = lua_tonumber(L, index);
  snprintf(text, size, "%.15g", real);
  if (strtod(text, NULL) != real) snprintf(text, size, "%.17g", real);
  if (!strpbrk(dqc_use_decimal_point(text), ".e")) strcat(text, ".0");
  if (isinf(real)) strcpy(text, real > 0 ? "9e999" : "-9e999");
  return false;
}

/* number_text(number) -> its text, and whether it is an integer */
static int number_text(lua_State *L)
{
  dqc_decimal_text text;
  luaL_checktype(L, 1, LUA_TNUMBER);
  bool is_integer = format_number(L, 1, text);
  lua_pushstring(L, text);
  lua_pushboolean(L, is_integer);
  return 2;
}

/* ---- strings ---- */

/* Returns a byte's escape sequence, which may be in `own`, or NULL. */
typedef const char *escape_fn(unsigned char byte, char own[8]);

static inline const char *escape_json(unsigned char byte, char own[8])
{
  if (byte == '"') return "\\\"";
  if (byte == '\\') return "\\\\";
  if (byte >= ' ' && byte != 127) return NULL;
  if (byte == '\n') return "\\n";
  if (byte == '\r') return "\\r";
  if (byte == '\t') return "\\t";
  snprintf(own, 8, "\\u%04x", byte);
  return own;
}

static inline const char *escape_csv(unsigned char byte, char own[8])
{
  (void)own;
  return byte == '"' ? "\"\"" : NULL;
}

static inline void add_quoted(luaL_Buffer *out, const char *text, size_t len,
                              escape_fn *escape)
{
  char own[8];
  size_t copied = 0;
  luaL_addchar(out, '"');
  for (size_t i = 0; i < len; i++) {
    const char *sequence = escape((unsigned char)text[i], own);
    if (!sequence) continue;
    luaL_addlstring(out, text + copied, i - copied);
    luaL_addstring(out, sequence);
    copied = i + 1;
  }
  luaL_addlstring(out, text + copied, len - copied);
  luaL_addchar(out, '"');
}

/* json_string(text) -> the text, which must be UTF-8, as a JSON string */
static int json_string(lua_State *L)
{
  size_t len;
  const char *text = luaL_checklstring(L, 1, &len);
  luaL_Buffer out;
  luaL_buffinit(L, &out);
  add_quoted(&out, text, len, escape_json);
  luaL_pushresult(&out);
  return 1;
}

static bool has_only_printable(const char *text, size_t len)
{
  while (len > 0 && text[len - 1] >= ' ' && text[len - 1] <= '~') len--;
  return len == 0;
}

/* is_printable(text) -> true if it has only the characters from " " to "~" */
static int is_printable(lua_State *L)
{
  size_t len;
  const char *text = luaL_checklstring(L, 1, &len);
  lua_pushboolean(L, has_only_printable(text, len));
  return 1;
}

/* count_characters(text) -> the number of its UTF-8 characters */
static int count_characters(lua_State *L)
{
  size_t len;
  const char *text = luaL_checklstring(L, 1, &len);
  lua_Integer count = 0;
  for (size_t i = 0; i < len; i++) count += (text[i] & 0xC0) != 0x80;
  lua_pushinteger(L, count);
  return 1;
}

/* ---- rows ---- */

enum { ROW = 1, PREFIXES, FORMAT, NEEDS_QUOTES, VALUE };

static void call_with_value(lua_State *L, int function)
{
  lua_pushvalue(L, function);
  lua_pushvalue(L, VALUE);
  lua_call(L, 1, 1);
}

static bool add_json(lua_State *L, luaL_Buffer *out)
{
  size_t len;
  const char *text = lua_tolstring(L, VALUE, &len);
  if (!has_only_printable(text, len)) return false;
  add_quoted(out, text, len, escape_json);
  return true;
}

static bool add_csv(lua_State *L, luaL_Buffer *out)
{
  size_t len;
  const char *text = lua_tolstring(L, VALUE, &len);
  bool is_quoted = strcspn(text, "\",\r\n") < len;
  bool may_be_boolean = !strcmp(text, "true") || !strcmp(text, "false");
  /* strchr also finds the NUL of an empty text. */
  if (!is_quoted && (strchr("-0123456789x", *text) || may_be_boolean)) {
    call_with_value(L, NEEDS_QUOTES);
    is_quoted = lua_toboolean(L, -1);
    lua_pop(L, 1);
  }
  if (is_quoted) add_quoted(out, text, len, escape_csv);
  if (!is_quoted) luaL_addlstring(out, text, len);
  return true;
}

/* add_string returns false to leave a string to the function at FORMAT. */
static int join(lua_State *L, bool add_string(lua_State *, luaL_Buffer *))
{
  luaL_Buffer out;
  dqc_decimal_text number;
  luaL_checktype(L, ROW, LUA_TTABLE);
  luaL_checktype(L, PREFIXES, LUA_TTABLE);
  lua_settop(L, VALUE);
  luaL_buffinit(L, &out);
  for (int i = 1, n = (int)lua_rawlen(L, PREFIXES); i <= n; i++) {
    lua_rawgeti(L, PREFIXES, i);
    luaL_addvalue(&out);
    lua_rawgeti(L, ROW, i);
    lua_replace(L, VALUE);
    int type = lua_type(L, VALUE);
    if (type == LUA_TNUMBER && !isnan(lua_tonumber(L, VALUE))) {
      format_number(L, VALUE, number);
      luaL_addstring(&out, number);
    } else if (type != LUA_TSTRING || !add_string(L, &out)) {
      call_with_value(L, FORMAT);
      luaL_addvalue(&out);
    }
  }
  luaL_pushresult(&out);
  return 1;
}

/* csv_row(row, prefixes, format, needs_quotes) -> the values, each after its
 * prefix. format(value) returns the text of one that is no number or string.
 * needs_quotes(text) is asked if a text might be read as another type. */
static int csv_row(lua_State *L)
{
  return join(L, add_csv);
}

/* json_row(row, prefixes, format): the same, but `format` also gets the strings
 * that may not be UTF-8. */
static int json_row(lua_State *L)
{
  return join(L, add_json);
}

void dql_register_text(lua_State *L)
{
  static const luaL_Reg functions[] = {{"count_characters", count_characters},
                                       {"csv_row", csv_row},
                                       {"is_printable", is_printable},
                                       {"json_row", json_row},
                                       {"json_string", json_string},
                                       {"number_text", number_text},
                                       {NULL, NULL}};
  dql_setfuncs(L, functions);
}
