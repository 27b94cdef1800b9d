/* The loops over the values and bytes that the command prints. In Lua, they
 * take ten times as long as fetching the rows. */
#define _XOPEN_SOURCE 700

#include <math.h>

#include "terminal/number.h"
#include "terminal/terminal.h"

/* number_text(number) -> its text, and whether it is an integer */
static int number_text(lua_State *L)
{
  dqc_decimal_text text;
  luaL_checktype(L, 1, LUA_TNUMBER);
  bool is_integer = dql_format_number(L, 1, text);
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

static lua_Integer count(const char *text, size_t len)
{
  lua_Integer characters = 0;
  for (size_t i = 0; i < len; i++) characters += (text[i] & 0xC0) != 0x80;
  return characters;
}

/* count_characters(text) -> the number of its UTF-8 characters */
static int count_characters(lua_State *L)
{
  size_t len;
  const char *text = luaL_checklstring(L, 1, &len);
  lua_pushinteger(L, count(text, len));
  return 1;
}

/* ---- rows ---- */

/* The arguments of the functions for rows, and a place for the current value.
 * FORMAT returns the text of a value that is not formatted here. */
enum { ROW = 1, COLUMNS, FORMAT, OPTION, VALUE };

/* Returns the length of COLUMNS. */
static int begin_row(lua_State *L, luaL_Buffer *out)
{
  luaL_checktype(L, ROW, LUA_TTABLE);
  luaL_checktype(L, COLUMNS, LUA_TTABLE);
  lua_settop(L, VALUE);
  luaL_buffinit(L, out);
  return (int)lua_rawlen(L, COLUMNS);
}

/* Moves a value of the row to VALUE, and returns its type. A number is written
 * to `number`. NaN counts as nil. */
static int select_value(lua_State *L, int column, dqc_decimal_text number)
{
  lua_rawgeti(L, ROW, column);
  lua_replace(L, VALUE);
  int type = lua_type(L, VALUE);
  if (type != LUA_TNUMBER) return type;
  if (isnan(lua_tonumber(L, VALUE))) return LUA_TNIL;
  dql_format_number(L, VALUE, number);
  return type;
}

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
    call_with_value(L, OPTION);
    is_quoted = lua_toboolean(L, -1);
    lua_pop(L, 1);
  }
  if (is_quoted) add_quoted(out, text, len, escape_csv);
  if (!is_quoted) luaL_addlstring(out, text, len);
  return true;
}

/* add_string returns false to leave a string to FORMAT. */
static int join(lua_State *L, bool add_string(lua_State *, luaL_Buffer *))
{
  luaL_Buffer out;
  dqc_decimal_text number;
  for (int i = 1, n = begin_row(L, &out); i <= n; i++) {
    lua_rawgeti(L, COLUMNS, i);
    luaL_addvalue(&out);
    if (i == n) break;
    int type = select_value(L, i, number);
    if (type == LUA_TNUMBER) {
      luaL_addstring(&out, number);
    } else if (type != LUA_TSTRING || !add_string(L, &out)) {
      call_with_value(L, FORMAT);
      luaL_addvalue(&out);
    }
  }
  luaL_pushresult(&out);
  return 1;
}

/* csv_row(row, separators, format, needs_quotes) -> the values between the
 * separators, of which there is one more. needs_quotes(text) is asked if a
 * text might be read as another type. */
static int csv_row(lua_State *L)
{
  return join(L, add_csv);
}

/* json_row(row, separators, format) -> likewise */
static int json_row(lua_State *L)
{
  return join(L, add_json);
}

/* Adds a value as it is shown in a table, and returns its characters. */
static lua_Integer add_cell(lua_State *L, luaL_Buffer *out, int column)
{
  dqc_decimal_text number;
  size_t len = 0;
  int type = select_value(L, column, number);
  const char *text = type == LUA_TSTRING ? lua_tolstring(L, VALUE, &len) : "";
  if (type == LUA_TNUMBER) {
    text = number;
    len = strlen(number);
  } else if (type != LUA_TSTRING || !has_only_printable(text, len)) {
    call_with_value(L, FORMAT);
    lua_replace(L, VALUE);
    text = luaL_checklstring(L, VALUE, &len);
  }
  luaL_addlstring(out, text, len);
  return count(text, len);
}

/* table_row(row, widths, format, gap) -> the values, of which all but the last
 * are padded to their width in characters, and followed by `gap` */
static int table_row(lua_State *L)
{
  luaL_Buffer out;
  const char *gap = luaL_checkstring(L, OPTION);
  for (int i = 1, n = begin_row(L, &out); i <= n; i++) {
    lua_rawgeti(L, COLUMNS, i);
    lua_Integer padding = lua_tointeger(L, -1);
    lua_pop(L, 1);
    padding -= add_cell(L, &out, i);
    if (i == n) break;
    while (padding-- > 0) luaL_addchar(&out, ' ');
    luaL_addstring(&out, gap);
  }
  luaL_pushresult(&out);
  return 1;
}

void dql_register_text(lua_State *L)
{
  static const luaL_Reg functions[] = {{"count_characters", count_characters},
                                       {"csv_row", csv_row},
                                       {"json_row", json_row},
                                       {"json_string", json_string},
                                       {"number_text", number_text},
                                       {"table_row", table_row},
                                       {NULL, NULL}};
  dql_setfuncs(L, functions);
}
